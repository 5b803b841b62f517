//! `varve console`, by plain requests. `tests/console` uses its pages in a browser.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

use crate::support::{DEADLINE, Process, Server};

/// A console, and the cookie of its user.
pub(crate) struct Console {
    _process: Process,
    address: String,
    cookie: String,
}

impl Console {
    pub(crate) fn start(server: &Server) -> Self {
        let mut command = server.varve(&["console", "--no-open", "--listen", "127.0.0.1:0"]);
        let mut process = Process::spawn(command.stdout(Stdio::piped()));
        let line = process.stdout().recv_timeout(DEADLINE).unwrap();
        let url = String::from_utf8(line).unwrap();
        let (address, login) = url.trim().strip_prefix("http://").unwrap().split_once('/').unwrap();
        let console = Self { _process: process, address: address.to_owned(), cookie: String::new() };
        let answer = console.get(&format!("/{login}"));
        let cookie = answer.lines().find_map(|line| line.strip_prefix("set-cookie: ")).unwrap();
        Self { cookie: cookie.split(';').next().unwrap().to_owned(), ..console }
    }

    /// The whole answer. It is empty if the console has panicked.
    pub(crate) fn get(&self, path: &str) -> String {
        let mut connection = TcpStream::connect(&self.address).unwrap();
        connection.set_read_timeout(Some(DEADLINE)).unwrap();
        let host = &self.address;
        let cookie = &self.cookie;
        let request =
            format!("GET {path} HTTP/1.1\r\nhost: {host}\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n");
        connection.write_all(request.as_bytes()).unwrap();
        let mut answer = Vec::new();
        connection.read_to_end(&mut answer).unwrap();
        String::from_utf8_lossy(&answer).into_owned()
    }
}

#[test]
fn any_address_gets_an_answer() {
    let server = Server::temporary();
    server.produce(&["t"], b"a\n");
    server.run(&["consume", "t", "--group", "billing ", "--from", "start", "-n", "1"]).ok();
    let console = Console::start(&server);
    for (path, status) in [
        ("/topics/t/partitions?start=18446744073709551615", 200),
        ("/topics/t?before=0:18446744073709551615", 200),
        ("/topics/t?after=0:18446744073709551615", 200),
        ("/topics/t?since=0:18446744073709551615&follow=1", 200),
        ("/topics/t?from=18446744073709551615", 200),
        ("/topics/t?partition=%00", 404),
        ("/topics/t?key=%ff&text=%00", 200),
        ("/topics/t/0/18446744073709551615", 404),
        ("/topics/t%0d%0ax:1", 422),
        ("/latency?trace=-1", 200),
        // The space is part of the name.
        ("/group?name=billing+", 200),
        ("/group?name=billing", 404),
    ] {
        let answer = console.get(path);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{path}: {answer}");
    }
}

/// librdkafka sends a key to another partition than Java's clients do.
#[test]
fn a_key_is_found_in_any_partition() {
    let server = Server::temporary();
    server.run(&["topic", "create", "t", "--partitions", "3"]).ok();
    for partition in ["0", "1", "2"] {
        server.produce(&["t", "--partition", partition, "-K", ":"], b"k:a\nother:b\n");
    }
    let console = Console::start(&server);
    let mut answer = console.get("/topics/t?key=k");
    // On a slow machine, the search takes several steps.
    while let Some((_, rest)) = answer.split_once("data-search=\"") {
        answer = console.get(&rest.split('"').next().unwrap().replace("&amp;", "&"));
    }
    assert!(answer.contains("3 records found.") && answer.contains("--key k"), "{answer}");
}

#[test]
fn forms_keep_invalid_input() {
    let server = Server::temporary();
    server.produce(&["t"], b"a\n");
    let console = Console::start(&server);
    for path in ["/topics/t?from=soon&key=kept", "/group/reset?name=g&topic=a+b&to=kept"] {
        let answer = console.get(path);
        assert!(answer.starts_with("HTTP/1.1 422 ") && answer.contains("value=\"kept\""), "{path}: {answer}");
    }
}

#[test]
fn charts_show_what_happened_before_the_console_started() {
    let server = Server::temporary();
    // One batch, so that the records are in the same interval.
    server.produce(&["t", "--linger", "1h"], &b"a\n".repeat(70));
    let console = Console::start(&server);
    // The average of an interval of ten seconds.
    crate::support::wait_until("the chart has the records", || console.get("/").contains(">7.0</td>"));
}

#[test]
fn a_stopped_cluster_is_explained() {
    let mut server = Server::temporary();
    let console = Console::start(&server);
    assert!(console.get("/").starts_with("HTTP/1.1 200 "));
    server.process.kill();
    let answer = console.get("/");
    assert!(answer.starts_with("HTTP/1.1 502 ") && answer.contains("Start the servers"), "{answer}");
}

#[test]
#[cfg(target_os = "linux")]
fn ctrl_c_does_not_reach_the_browser() {
    use std::os::unix::fs::PermissionsExt;

    let programs = tempfile::tempdir().unwrap();
    // A process that leads its own group does not get the signals of the terminal.
    let script = "#!/bin/sh\n\
        read -r _ _ _ _ group _ </proc/self/stat\n\
        if [ \"$group\" = $$ ]; then echo \"alone $1\"; else echo \"with others $1\"; fi >\"$0.new\"\n\
        mv \"$0.new\" \"$0.report\"\n";
    let browser = programs.path().join("xdg-open");
    std::fs::write(&browser, script).unwrap();
    std::fs::set_permissions(&browser, std::fs::Permissions::from_mode(0o755)).unwrap();
    let server = Server::temporary();
    let path = format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap());
    let mut command = server.varve(&["console", "--listen", "127.0.0.1:0"]);
    command.env("DISPLAY", ":0").env("PATH", path).stdout(Stdio::piped());
    let mut process = Process::spawn(&mut command);
    let url = String::from_utf8(process.stdout().recv_timeout(DEADLINE).unwrap()).unwrap();
    let report = programs.path().join("xdg-open.report");
    crate::support::wait_until("the browser is open", || report.exists());
    assert_eq!(std::fs::read_to_string(report).unwrap(), format!("alone {url}"));
}
