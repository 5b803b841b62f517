//! `varve produce` and `varve consume`.

use std::process::Stdio;
use std::sync::mpsc::Receiver;

use crate::support::{
    DEADLINE, Process, Server, run, run_with_input, varve_with_open_files, wait_until, write_file,
};

#[test]
fn produced_records_can_be_consumed() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("v"));
    let file = dir.path().join("log");
    let text: String = (0..100).map(|line| format!("line {line}\n")).collect();
    std::fs::write(&file, &text).unwrap();
    let produced = server.run(&["produce", "events", file.to_str().unwrap()]).ok();
    let expected = "created topic events\n100 records (690 B) acknowledged in ";
    assert!(produced.stderr.starts_with(expected), "{}", produced.stderr);
    assert!(produced.stderr.ends_with("topic events partition 0: offsets 0 to 99\n"), "{}", produced.stderr);
    assert!(produced.stdout.is_empty());

    let five = server.run(&["consume", "events", "--from", "start", "-n", "5"]).ok();
    assert_eq!(five.text(), "line 0\nline 1\nline 2\nline 3\nline 4\n");
    let last = server.run(&["consume", "events", "--from", "-5"]).ok();
    assert_eq!(last.text(), "line 95\nline 96\nline 97\nline 98\nline 99\n");
    assert_eq!(server.run(&["consume", "events"]).ok().text(), text);

    let mut command = server.varve(&["consume", "events", "--follow", "--from", "end"]);
    let mut follow = Process::spawn(command.stdout(Stdio::piped()));
    let lines = follow.stdout();
    // The consumer starts at the end, so records are produced until it receives one.
    let deadline = std::time::Instant::now() + DEADLINE;
    let mut number = 0;
    let seen = loop {
        number += 1;
        server.produce(&["events"], format!("new {number}\n").as_bytes());
        match lines.try_recv() {
            Ok(line) => break line,
            Err(_) => assert!(std::time::Instant::now() < deadline, "the consumer received no record"),
        }
    };
    assert!(seen.starts_with(b"new "));
    follow.signal("INT");
    assert_eq!(follow.wait().code(), Some(130));
}

#[test]
fn records_are_found_by_key() {
    let server = Server::temporary();
    server.run(&["topic", "create", "users", "--partitions", "3"]).ok();
    server.produce(&["users", "-P", "1", "-K", ":"], b"ada:1\nbob:2\nada:3\n\xff:4\n");
    server.produce(&["users", "-P", "1", "--format", "json"], br#"{"key": "bob", "value": null}"#);
    assert_eq!(server.run(&["get", "users", "ada"]).ok().text(), "3\n");
    assert_eq!(server.run(&["get", "users", r"\xff"]).ok().text(), "4\n");
    let json = server.run(&["get", "users", "ada", "-o", "json"]).ok().json();
    assert!(json["partition"] == 1 && json["offset"] == 2 && json["value"] == "3", "{json}");
    server.run(&["get", "users", "bob"]).fails(5, "key bob was deleted from topic users at ");
    server.run(&["get", "users", "eve"]).fails(5, "topic users has no record with key eve");
    server.run(&["get", "users", "ada", "-P", "0"]).fails(5, "partition 0 of topic users has no record");

    assert_eq!(server.run(&["consume", "users", "--key", "ada"]).ok().text(), "1\n3\n");
    assert_eq!(
        server.run(&["consume", "users", "--key", "ada", "--follow", "-n", "2"]).ok().text(),
        "1\n3\n"
    );
    let none = server.run(&["consume", "users", "--key", "eve"]).ok();
    assert_eq!((none.text(), none.stderr.as_str()), ("", "found no record with this key\n"));
}

#[test]
fn unusual_input_is_explained() {
    let server = Server::temporary();
    server.run(&["topic", "create", "events"]).ok();
    let empty = server.produce(&["events"], b"");
    assert_eq!(empty.stderr, "nothing was appended: the input is empty\n");
    let windows = server.produce(&["events"], b"a\r\nb\r\n");
    assert!(windows.stderr.contains(r"--delimiter '\r\n' removes it"), "{}", windows.stderr);
    let split = server.produce(&["events", "--delimiter", r"\r\n"], b"c\r\n");
    assert!(!split.stderr.contains("--delimiter"), "{}", split.stderr);
    assert_eq!(server.run(&["consume", "events"]).ok().text(), "a\r\nb\r\nc\n");
    let text = server.run(&["produce", "events", "hello"]).fails(5, "cannot read hello");
    assert!(text.stderr.contains("hint: text is read from standard input"), "{}", text.stderr);
}

#[test]
fn consume_starts_and_stops_at_the_given_positions() {
    let server = Server::temporary();
    server.produce(&["events"], b"0\n1\n2\n3\n4\n");
    let consumed = |args: &[&str]| {
        let mut command = server.varve(&["consume", "events"]);
        run(command.args(args)).ok().text().replace('\n', "")
    };
    assert_eq!(consumed(&["--from", "3"]), "34");
    assert_eq!(consumed(&["--from=-2"]), "34");
    assert_eq!(consumed(&["--from", "-99"]), "01234");
    assert_eq!(consumed(&["--from", "5"]), "");
    assert_eq!(consumed(&["--from", "end"]), "");
    assert_eq!(consumed(&["--from", "1", "--until", "3"]), "12");
    assert_eq!(consumed(&["--from", "3", "--until", "1"]), "");
    assert_eq!(consumed(&["--from", "@2001-01-01"]), "01234");
    assert_eq!(consumed(&["--from", "@9999-01-01"]), "");
    assert_eq!(consumed(&["--from", "99", "--clamp"]), "");
    assert_eq!(consumed(&["--from", "1h", "-n", "2"]), "01");
    assert_eq!(consumed(&["--until", "end"]), "01234");
    assert_eq!(consumed(&["--from", "@1000000000000"]), "01234", "in milliseconds");
    assert_eq!(consumed(&["--until", "@2001-01-01"]), "");
    assert_eq!(consumed(&["--until", "@9999-01-01"]), "01234");
    assert_eq!(consumed(&["-n", "0"]), "");
    let future = server.run(&["consume", "events", "--from", "@9999-01-01"]).ok();
    assert_eq!(future.stderr, "found no record that was appended at or after 9999-01-01T00:00:00.000Z\n");
    server.run(&["topic", "create", "empty", "-p", "3"]).ok();
    for args in [&["--from", "start"][..], &["--from", "1h"], &["--from=-5"], &["-n", "5"]] {
        let consumed = run(server.varve(&["consume", "empty"]).args(args)).ok();
        assert_eq!(consumed.text(), "", "{args:?}");
        assert!(consumed.stderr.contains("no record"), "{args:?}: {}", consumed.stderr);
    }
}

#[test]
fn follow_continues_with_recreated_topics_and_new_partitions() {
    let server = Server::temporary();
    server.produce(&["events"], b"0\n1\n2\n3\n4\n");
    let mut command = server.varve(&["consume", "events", "--follow"]);
    let mut follow = Process::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let lines = follow.stdout();
    let notes = follow.stderr();
    let next = |from: &Receiver<Vec<u8>>| {
        String::from_utf8(from.recv_timeout(DEADLINE).expect("another line")).unwrap()
    };
    let next_lines = |count: usize| (0..count).map(|_| next(&lines)).collect::<String>();
    assert_eq!(next_lines(5), "0\n1\n2\n3\n4\n");

    server.run(&["topic", "delete", "events", "--yes"]).ok();
    server.produce(&["events"], b"a\nb\nc\nd\ne\nf\ng\n");
    assert_eq!(next_lines(7), "a\nb\nc\nd\ne\nf\ng\n");
    assert!(next(&notes).starts_with("topic events was deleted and created again"));

    server.run(&["topic", "alter", "events", "--partitions", "3"]).ok();
    server.produce(&["events", "-P", "2"], b"added\n");
    assert_eq!(next_lines(1), "added\n");
    follow.signal("INT");
    assert_eq!(follow.wait().code(), Some(130));
}

#[test]
fn a_group_member_without_a_partition_says_that_it_waits() {
    let server = Server::temporary();
    server.produce(&["events"], b"a\n");
    let join = || {
        let mut command = server.varve(&["consume", "events", "--group", "readers"]);
        let mut member = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::piped()));
        let notes = member.stderr();
        (member, notes)
    };
    let next = |notes: &Receiver<Vec<u8>>| {
        String::from_utf8(notes.recv_timeout(DEADLINE).expect("another line")).unwrap()
    };
    let waiting = "the only partition of topic events belongs to another member; waiting for it\n";
    let (mut first, notes) = join();
    let mut note = next(&notes);
    // It says so too if its assignment takes more than a second.
    if note == waiting {
        note = next(&notes);
    }
    assert_eq!(note, "reading partition 0 of topic events\n");
    let (mut second, notes) = join();
    assert_eq!(next(&notes), waiting);
    first.signal("INT");
    assert_eq!(first.wait().code(), Some(130));
    assert_eq!(next(&notes), "reading partition 0 of topic events\n");
    second.signal("INT");
    assert_eq!(second.wait().code(), Some(130));
}

#[test]
fn a_group_member_says_how_many_deleted_records_it_skips() {
    let server = Server::temporary();
    server.produce(&["events"], b"0\n1\n2\n3\n4\n5\n6\n7\n");
    let consume = ["consume", "events", "--group", "readers", "-n"];
    let consumed = |flags: &[&str]| run(server.varve(&consume).args(flags)).ok();
    let trim = |before| drop(server.run(&["topic", "trim", "events", "--yes", "--before", before]).ok());
    let first = consumed(&["2"]);
    assert_eq!(first.text(), "0\n1\n");
    assert!(!first.stderr.contains("warning"), "{}", first.stderr);
    trim("5");
    let later = consumed(&["1"]);
    assert_eq!(later.text(), "5\n");
    let warning = "warning: skipped 3 records of partition 0 of topic events, ";
    assert!(later.stderr.contains(warning), "{}", later.stderr);
    trim("7");
    let quiet = consumed(&["1", "--quiet"]);
    assert_eq!((quiet.text(), &*quiet.stderr), ("7\n", ""));
}

#[test]
fn trimmed_records_of_a_batch_are_not_consumed() {
    let server = Server::temporary();
    server.produce(&["events", "--linger", "1h"], b"a\nb\nc\n");
    server.run(&["topic", "trim", "events", "--before", "2", "--yes"]).ok();
    for from in [&["--from", "start"][..], &["--from", "0", "--clamp"], &["--from=-9"], &["--from", "1h"]] {
        let consumed = run(server.varve(&["consume", "events"]).args(from)).ok();
        assert_eq!(consumed.text(), "c\n", "{from:?}");
    }
}

#[test]
fn keys_and_headers_are_kept_in_all_formats() {
    let server = Server::temporary();
    server.produce(&["events", "-K", ":", "-H", "a=1", "-H", "b=2"], b"k1:v1\nno key\nk2:v:2\n");
    let raw = ["consume", "events", "--print-key", "--print-offset", "--print-headers"];
    assert_eq!(
        server.run(&raw).ok().text(),
        "0\ta=1,b=2\tk1\tv1\n1\ta=1,b=2\t\tno key\n2\ta=1,b=2\tk2\tv:2\n"
    );

    let json = server.run(&["consume", "events", "-o", "json"]).ok().json();
    assert_eq!(json.as_array().unwrap().len(), 3);
    assert_eq!(json[1]["key"], serde_json::Value::Null);
    assert_eq!(json[2]["value"], "v:2");
    assert_eq!(json[0]["headers"][1], serde_json::json!({"name": "b", "value": "2"}));
    assert_eq!(
        server.run(&["consume", "events", "--from", "end", "-o", "json"]).ok().json(),
        serde_json::json!([])
    );

    let table = server.run(&["consume", "events", "-o", "table"]).ok();
    assert_eq!(table.text().lines().count(), 4);
    assert!(table.text().starts_with("PARTITION"), "{}", table.text());

    // Consumed JSON lines can be produced again without changes.
    server.produce(&["binary", "--delimiter", "\\0"], b"\xff\xfe\n\0ok\0");
    let lines = server.run(&["consume", "binary", "-o", "jsonl"]).ok();
    server.produce(&["copy", "--format", "json"], &lines.stdout);
    let copy = server.run(&["consume", "copy", "--delimiter", "\\0"]).ok();
    assert_eq!(copy.stdout, b"\xff\xfe\n\0ok\0");
}

#[test]
fn a_large_record_can_be_restored_from_json() {
    let server = Server::temporary();
    server.run(&["topic", "create", "large", "--record-bytes-max", "8188KiB"]).ok();
    // As JSON, it is larger than any record.
    let value = vec![0xff; 7 * 1024 * 1024];
    server.produce(&["large", "--format", "raw"], &value);
    let lines = server.run(&["consume", "large", "-o", "jsonl"]).ok();
    server.produce(&["large", "--format", "json"], &lines.stdout);
    let restored = server.run(&["consume", "large", "--from", "1", "--delimiter", ""]).ok();
    assert!(restored.stdout == value, "{} bytes", restored.stdout.len());
}

#[test]
fn several_files_are_read_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("v"));
    let file = |name: &str, text: &str| write_file(dir.path(), name, text);
    let a = file("a", "one\ntwo");
    let b = file("b", "three\n");
    let empty = file("empty", "");
    // The key delimiter only applies to lines.
    server.run(&["produce", "raw", "--format", "raw", "--key-delimiter", "n", &a, &b]).ok();
    let raw = server.run(&["consume", "raw", "--delimiter", "|"]).ok();
    assert_eq!(raw.text(), "one\ntwo|three\n|");
    server.run(&["produce", "lines", &a, &empty, &b]).ok();
    assert_eq!(server.run(&["consume", "lines"]).ok().text(), "one\ntwo\nthree\n");
}

#[test]
fn more_files_than_a_process_can_open_are_produced() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("v"));
    let files: Vec<String> =
        (0..200).map(|number| write_file(dir.path(), &number.to_string(), "a\n")).collect();
    let args: Vec<&str> = ["produce", "events"].into_iter().chain(files.iter().map(String::as_str)).collect();
    run(varve_with_open_files(100, &args).env("VARVE_SERVER", &server.address)).ok();
    assert_eq!(server.run(&["consume", "events"]).ok().text(), "a\n".repeat(200));
}

#[test]
fn invalid_records_are_reported_with_their_line_and_file() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("v"));
    let file = |name: &str, text: &str| write_file(dir.path(), name, text);
    // Without a line break at the end.
    let a = file("a", "{\"value\": \"1\"}\n{\"value\": \"2\"}");
    let empty = file("empty", "");
    for (text, line) in [("rubbish", 1), ("{\"value\": \"3\"}\nrubbish", 2)] {
        let b = file("b", text);
        let failed = server.run(&["produce", "events", "--format", "json", &a, &empty, &b]);
        failed.fails(1, &format!("line {line} of {b} is not a valid record"));
    }
}

#[test]
fn all_codecs_and_acks_work() {
    let server = Server::temporary();
    let text: String = (0..1000).map(|line| format!("the same again {line}\n")).collect();
    for codec in ["none", "lz4", "zstd", "snappy", "gzip"] {
        server.produce(&[codec, "-z", codec], text.as_bytes());
        assert_eq!(server.run(&["consume", codec]).ok().text(), text, "{codec}");
    }
    for acks in ["quorum", "leader"] {
        let json = server.produce(&[acks, "--acks", acks, "-o", "json"], text.as_bytes()).json();
        assert_eq!(json["partitions"][0]["last_offset"], 999, "{acks}");
    }
    let json = server.produce(&["none", "--acks", "none", "-o", "json"], text.as_bytes()).json();
    assert_eq!(
        (&json["records"], &json["partitions"][0]["last_offset"]),
        (&1000.into(), &serde_json::Value::Null)
    );
}

#[test]
fn records_can_be_as_large_as_the_limit() {
    const MIB: usize = 1024 * 1024;
    const LARGEST: usize = 8 * MIB - 4096;
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--rpc-port", "0", "--record-bytes-max", "4MiB"]);
    let line = |bytes: usize| {
        // Does not compress well.
        let mut line: Vec<u8> = (0..bytes).map(|at| b'a' + (at * at % 251 % 26) as u8).collect();
        line.push(b'\n');
        line
    };
    let at_limit = [line(4 * MIB), line(1)].concat();
    server.produce(&["events"], &at_limit);
    assert!(server.run(&["consume", "events"]).ok().stdout == at_limit, "the records are returned unchanged");
    // Earlier records of the same batch are appended; later records are not sent.
    let input = [line(3), line(5 * MIB), line(5)].concat();
    let args = ["produce", "mixed", "--batch-bytes", "8MiB", "--linger", "1h", "-o", "json"];
    let mixed = run_with_input(&mut server.varve(&args), &input);
    let mixed = mixed.fails(1, "line 2 of standard input is too large: 5.0 MiB; the limit is 4.0 MiB");
    assert!(mixed.stderr.contains("--record-bytes-max"), "{}", mixed.stderr);
    assert!(server.run(&["consume", "mixed"]).ok().stdout == line(3));

    let largest = LARGEST.to_string();
    server.run(&["topic", "alter", "events", "--record-bytes-max", &largest]).ok();
    let largest = line(LARGEST);
    for codec in ["none", "lz4", "zstd"] {
        server.produce(&["events", "-z", codec], &largest);
        assert!(server.run(&["consume", "events", "--from=-1"]).ok().stdout == largest, "{codec}");
    }
}

#[test]
fn partitions_keep_their_order() {
    let server = Server::temporary();
    server.run(&["topic", "create", "many", "-p", "4"]).ok();
    let text: String = (0..4000).map(|line| format!("{}:{line}\n", line % 10)).collect();
    let summary = server.produce(&["many", "-K", ":", "-o", "json"], text.as_bytes()).json();
    let per_partition =
        summary["partitions"].as_array().unwrap().iter().map(|p| p["records"].as_u64().unwrap());
    assert_eq!(per_partition.sum::<u64>(), 4000);

    let read = server.run(&["consume", "many", "--print-key"]).ok();
    let mut last = [None; 10];
    for line in read.text().lines() {
        let (key, value) = line.split_once('\t').unwrap();
        let key: usize = key.parse().unwrap();
        let value: u32 = value.parse().unwrap();
        assert!(last[key] < Some(value), "key {key}: {value} came after {:?}", last[key]);
        last[key] = Some(value);
    }
    assert_eq!(read.text().lines().count(), 4000);
    server.produce(&["many", "-P", "2"], b"here\n");
    assert_eq!(server.run(&["consume", "many", "-P", "2", "--from", "-1"]).ok().text(), "here\n");
}

#[test]
fn a_failed_produce_reports_the_acknowledged_records() {
    let server = Server::temporary();
    let input = b"{\"value\": \"a\"}\n{\"value\": \"b\"}\nrubbish\n{\"value\": \"c\"}\n";
    let failed = run_with_input(&mut server.varve(&["produce", "events", "--format", "json"]), input);
    let failed = failed.fails(1, "line 3 of standard input");
    assert!(failed.stderr.contains("\n2 records"), "{}", failed.stderr);
    assert_eq!(server.run(&["consume", "events"]).ok().text(), "a\nb\n");
}

#[test]
fn produce_says_why_nothing_is_acknowledged() {
    let mut server = Server::temporary();
    let mut command = server.varve(&["produce", "events", "--timeout", "10m"]);
    let mut producer = Process::spawn(command.stdin(Stdio::piped()).stderr(Stdio::piped()));
    let messages = producer.stderr();
    producer.write_stdin(b"first\n");
    wait_until("the first record is appended", || server.end_offset("events") == 1);
    server.process.kill();
    producer.write_stdin(b"second\n");
    let mut messages = std::iter::from_fn(|| String::from_utf8(messages.recv_timeout(DEADLINE).ok()?).ok());
    let message = messages.find(|line| line.starts_with("still trying after ")).unwrap();
    assert!(message.contains(server.port()), "{message}");
}
