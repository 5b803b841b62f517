//! Use in shells: pipes, colors, completion, versions.

use std::ffi::OsStr;
use std::net::TcpListener;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::{Process, Server, run, varve, wait_until, write_file};

#[test]
fn a_closed_pipe_is_success() {
    let server = Server::temporary();
    // More than the buffer of a pipe.
    let text: String = (0..200_000).map(|line| format!("line {line}\n")).collect();
    server.produce(&["events"], text.as_bytes());
    let mut consume = server.varve(&["consume", "events"]);
    let mut consume = Process::spawn(consume.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let stderr = consume.stderr();
    let two_lines = {
        // Dropping the command closes its end of the pipe.
        let mut head = Command::new("head");
        run(head.args(["-n", "2"]).stdin(consume.take_stdout()))
    };
    assert_eq!(two_lines.ok().text(), "line 0\nline 1\n");
    assert_eq!(consume.wait().code(), Some(0));
    assert_eq!(stderr.iter().count(), 0);
}

/// For example `varve consume events --follow | grep -m1 done`.
#[test]
fn a_command_that_waits_for_records_ends_when_its_output_is_closed() {
    let server = Server::temporary();
    server.produce(&["events"], b"1\n2\n");
    for args in [&["--follow"][..], &["--group", "readers"]] {
        let mut consume = server.varve(&["consume", "events"]);
        let mut consume = Process::spawn(consume.args(args).stdout(Stdio::piped()).stderr(Stdio::null()));
        let lines = {
            // Dropping the command closes its end of the pipe.
            let mut head = Command::new("head");
            run(head.args(["-n", "2"]).stdin(consume.take_stdout()))
        };
        assert_eq!(lines.ok().text(), "1\n2\n");
        assert_eq!(consume.wait().code(), Some(0), "{args:?}");
    }
    let group = server.run(&["group", "describe", "readers", "-o", "json"]).ok().json();
    assert_eq!(group["members"], serde_json::json!([]));
}

#[test]
fn a_closed_pipe_does_not_hide_that_records_were_not_appended() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("v"));
    let file = write_file(dir.path(), "records", "rubbish\n");
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut produce = server.varve(&["produce", "events", "--format", "json", "-o", "json", &file]);
    let mut produce = Process::spawn(produce.stdout(writer).stderr(Stdio::null()));
    assert_eq!(produce.wait().code(), Some(1));
}

#[test]
fn a_group_member_commits_and_leaves_when_its_output_is_closed() {
    let server = Server::temporary();
    let text: String = (0..200_000).map(|line| format!("line {line}\n")).collect();
    // Many batches, so that some are printed completely.
    server.produce(&["events", "--batch-bytes", "64KiB"], text.as_bytes());
    let mut consume = server.varve(&["consume", "events", "--group", "readers"]);
    let mut consume = Process::spawn(consume.stdout(Stdio::piped()).stderr(Stdio::null()));
    let lines = {
        // Dropping the command closes its end of the pipe.
        let mut head = Command::new("head");
        run(head.args(["-n", "100000"]).stdin(consume.take_stdout()))
    };
    assert_eq!(lines.ok().text().lines().count(), 100_000);
    assert_eq!(consume.wait().code(), Some(0));
    let group = server.run(&["group", "describe", "readers", "-o", "json"]).ok().json();
    assert_eq!(group["members"], serde_json::json!([]));
    assert!(group["partitions"][0]["committed_offset"].as_u64() > Some(0), "{group}");
}

#[test]
fn group_list_shows_the_lag_until_the_offsets_are_deleted() {
    let server = Server::temporary();
    server.produce(&["events"], b"a\nb\nc\n");
    server.run(&["group", "reset", "readers", "--topic", "events", "--to", "1"]).ok();
    let lag = || server.run(&["group", "list", "-o", "json"]).ok().json()[0]["lag_records"].as_u64();
    assert_eq!(lag(), Some(2));
    server.run(&["group", "delete", "readers", "--topic", "events"]).ok();
    assert_eq!(lag(), Some(0));
}

#[test]
fn logs_to_a_closed_pipe_do_not_end_a_command() {
    let server = Server::temporary();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut list = server.varve(&["-vv", "topic", "list"]);
    let mut list = Process::spawn(list.stdout(Stdio::null()).stderr(writer));
    assert_eq!(list.wait().code(), Some(0));
}

#[test]
fn completion_scripts_exist_for_all_shells() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = run(&mut varve(&["completion", shell])).ok();
        assert!(script.text().contains("VARVE_COMPLETE"), "{shell}");
    }
    let script = run(&mut varve(&["completion", "bash"])).ok();
    let mut bash = Command::new("bash");
    let checked = run(bash.args(["-n", "-c", script.text()]));
    assert_eq!(checked.code, Some(0), "{}", checked.stderr);
}

/// Checks the completion of a name. It is empty if the cluster has not answered within a second.
#[track_caller]
fn assert_completes(complete: impl Fn() -> String, expected: &str) {
    let mut completed = String::new();
    wait_until("a name is completed", || {
        completed = complete();
        !completed.is_empty()
    });
    assert_eq!(completed, expected);
}

#[test]
fn commands_and_names_are_completed() {
    let server = Server::temporary();
    server.run(&["topic", "create", "events"]).ok();
    server.run(&["topic", "create", "orders"]).ok();
    // As the script for bash calls the program.
    let complete_os = |words: &[&OsStr]| {
        let mut command = server.varve(&["--", "varve"]);
        command
            .args(words)
            .env("VARVE_COMPLETE", "bash")
            .env("_CLAP_COMPLETE_INDEX", words.len().to_string());
        run(&mut command).ok().text().to_owned()
    };
    let complete = |words: &[&str]| complete_os(&words.iter().map(OsStr::new).collect::<Vec<_>>());
    assert_eq!(complete(&["consu"]), "consume");
    assert_completes(|| complete(&["topic", "describe", "ev"]), "events");
    assert_completes(|| complete(&["bench", "--topic", "o"]), "orders");
    let not_utf8 = ["consume", "--delimiter"].map(OsStr::new);
    let not_utf8 = [&not_utf8[..], &[OsStr::from_bytes(b"\xff"), OsStr::new("ev")]].concat();
    assert_completes(|| complete_os(&not_utf8), "events");
    let elsewhere = complete(&["consume", "--server", "varve://127.0.0.1:1", "ev"]);
    assert_eq!(elsewhere, "", "no names without a cluster, and no error");
}

/// Bash splits words at colons and equals signs.
#[test]
fn bash_completes_after_an_address_and_in_flags_with_values() {
    let server = Server::temporary();
    server.run(&["topic", "create", "events"]).ok();
    let script = run(&mut varve(&["completion", "bash"])).ok();
    // Calls the function of the script as bash does.
    let call = r#"
        COMP_LINE=$1 COMP_POINT=${#1} COMP_TYPE=9
        function_name=$(complete -p varve); function_name=${function_name#*-F }
        "${function_name% *}" varve "$2" ''
        echo "${COMPREPLY[*]}"
    "#;
    let program = Path::new(env!("CARGO_BIN_EXE_varve")).parent().unwrap().to_str().unwrap();
    let path = format!("{program}:{}", std::env::var("PATH").unwrap());
    let complete = |line: &str| {
        let current = line.rsplit([' ', ':', '=']).next().unwrap();
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("{}{call}", script.text()), "bash", line, current]);
        run(bash.env("PATH", &path)).ok().text().trim_end().to_owned()
    };
    let address = format!("varve://127.0.0.1:{}", server.port());
    assert_completes(|| complete(&format!("varve consume --no-context --server {address} ev")), "events");
    assert_completes(|| complete(&format!("varve consume --no-context --server={address} ev")), "events");
    assert_eq!(complete("varve produce events --acks=qu"), "quorum");
}

#[test]
fn a_signal_ends_commands_that_still_connect() {
    for args in [&["consume", "events"][..], &["produce", "events"], &["console", "--no-open"], &["bench"]] {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let mut command = varve(args);
        command.args(["--server", &address, "--timeout", "20s"]).stdout(Stdio::null()).stderr(Stdio::null());
        let mut process = Process::spawn(&mut command);
        let _connection = silent.accept().unwrap();
        process.signal("TERM");
        assert_eq!(process.wait().code(), None, "{args:?} waited for its time limit");
    }
}

#[test]
fn version_is_printed() {
    let version = run(&mut varve(&["version", "-o", "json"])).ok().json();
    assert_eq!(version["version"], env!("CARGO_PKG_VERSION"));
    let text = run(&mut varve(&["--version"])).ok();
    assert_eq!(text.text(), format!("varve {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn colors_are_only_used_on_terminals_without_no_color() {
    // `script` runs the command on a terminal.
    let on_terminal = |setting: (&str, &str)| {
        let mut script = Command::new("script");
        let command = format!("{} health --server varve://127.0.0.1:1", env!("CARGO_BIN_EXE_varve"));
        script.args(["-q", "-e", "-c", &command, "/dev/null"]).env("TERM", "xterm").env(setting.0, setting.1);
        script.stdin(Stdio::null());
        run(&mut script).text().to_owned()
    };
    if Command::new("script").arg("--version").output().is_err() {
        eprintln!("skipped: `script` is not installed");
        return;
    }
    assert!(on_terminal(("NO_COLOR", "")).contains("\u{1b}[1;31merror:"), "no color on a terminal");
    assert!(!on_terminal(("NO_COLOR", "1")).contains('\u{1b}'), "color in spite of NO_COLOR");
    let piped = run(&mut varve(&["health", "--server", "varve://127.0.0.1:1"]));
    assert!(!piped.stderr.contains('\u{1b}'), "color in a pipe");
}

#[test]
fn records_cannot_control_a_terminal() {
    if Command::new("script").arg("--version").output().is_err() {
        eprintln!("NOT RUN: records on a terminal, `script` is not installed");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let text = "\u{1b}[2J\u{9b}2J";
    server.produce(
        &["events", "-K", ":", "-H", &format!("{text}={text}")],
        format!("{text}:{text}").as_bytes(),
    );
    for flags in ["--print-key --print-headers", "-o table", "-o json", "-o jsonl"] {
        let command = format!("{} consume events -s {} {flags}", env!("CARGO_BIN_EXE_varve"), server.address);
        let mut script = Command::new("script");
        script.args(["-q", "-e", "-c", &command, "/dev/null"]).env("XDG_CONFIG_HOME", dir.path());
        let shown = run(script.stdin(Stdio::null())).ok();
        let shown = shown.text();
        assert!(shown.contains(r"\u001b[2J\u009b2J") && !shown.contains(['\u{1b}', '\u{9b}']), "{shown:?}");
    }
    assert_eq!(server.run(&["consume", "events"]).ok().text(), format!("{text}\n"), "a pipe gets the record");
}

#[test]
fn a_server_logs_json_without_a_terminal() {
    let mut server = Server::temporary();
    assert_eq!(server.ready["message"], "ready");
    assert_eq!(server.ready["version"], env!("CARGO_PKG_VERSION"));
    server.process.signal("INT");
    assert_eq!(server.process.wait().code(), Some(0));
}

#[test]
fn bench_deletes_its_topic() {
    let server = Server::temporary();
    let args =
        ["bench", "--records", "500", "--singles", "5", "--size", "100", "--producers", "2", "-o", "json"];
    let figures = server.run(&args).ok().json();
    let counts: Vec<_> =
        figures.as_array().unwrap().iter().map(|row| row["records"].as_u64().unwrap()).collect();
    // The first single record, which opens the stream, is also read.
    assert_eq!(counts, [5, 500, 506]);
    assert_eq!(server.run(&["topic", "list", "-o", "raw"]).ok().text(), "");
}

/// In a container, the process id is often the same.
#[test]
fn bench_does_not_need_the_topic_of_an_earlier_process_with_its_id() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("v"));
    let mut shell = Command::new("sh");
    // `exec` keeps the process id.
    let script = "\"$0\" topic create varve-bench-$$ && exec \"$0\" bench --records 1 --singles 0";
    shell.args(["-c", script, env!("CARGO_BIN_EXE_varve")]).env("XDG_CONFIG_HOME", dir.path());
    run(shell.env("VARVE_SERVER", &server.address)).ok();
}
