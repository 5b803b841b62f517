//! What the commands and the console say about records of transactions, and about those that wait for one.

use std::process::Stdio;
use std::time::Duration;

use varve_client::{Client, ProducerRecord};

use crate::console::Console;
use crate::support::{DEADLINE, Process, Server, wait_until};

const NOTE: &str = "transaction \"payments\" has been open for ";

#[test]
fn an_open_transaction_is_named_and_hides_no_lag_and_no_value() {
    let server = Server::temporary();
    server.run(&["topic", "create", "orders"]).ok();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect(&format!("varve://127.0.0.1:{}", server.port()))).unwrap();
    let producer = client.transactional_producer("payments").timeout(Duration::from_secs(600));
    let mut producer = runtime.block_on(producer.build()).unwrap();
    let record = |value: &'static str| ProducerRecord::new(value).key("a");
    let lag =
        || server.run(&["group", "describe", "billing", "-o", "json"]).ok().json()["lag_records"].clone();

    let commit = producer.run(async |transaction| transaction.send("orders", record("committed")).await);
    runtime.block_on(commit).unwrap();
    wait_until("the marker is written", || server.end_offset("orders") == 2);
    assert_eq!(server.run(&["consume", "orders", "--from", "-1"]).ok().text(), "committed\n");
    server.run(&["consume", "orders", "--group", "billing", "-n", "1"]).ok();
    let mut aborted = runtime.block_on(producer.begin()).unwrap();
    runtime.block_on(aborted.send("orders", record("aborted"))).unwrap();
    wait_until("the record is written", || server.end_offset("orders") == 3);
    runtime.block_on(aborted.abort()).unwrap();
    wait_until("the marker is written", || server.end_offset("orders") == 4);
    assert_eq!(lag(), 0);

    let mut open = runtime.block_on(producer.begin()).unwrap();
    runtime.block_on(open.send("orders", record("open"))).unwrap();
    wait_until("the record is written", || server.end_offset("orders") == 5);
    server.produce(&["orders", "-K", ":"], b"a:behind\n");
    assert!(lag().as_u64() >= Some(2), "{}", lag());
    let group = server.run(&["group", "describe", "billing"]).ok();
    assert!(group.text().contains(NOTE), "{}", group.text());
    for (args, expected) in
        [(&["get", "orders", "a"][..], "behind\n"), (&["consume", "orders", "--from", "-1"], "committed\n")]
    {
        let read = server.run(args).ok();
        assert_eq!(read.text(), expected);
        assert!(
            read.stderr.contains(NOTE) && read.stderr.contains("orders/0 from offset 4"),
            "{}",
            read.stderr
        );
    }
    let unaffected = server.run(&["consume", "orders", "--until", "4"]).ok();
    assert!(!unaffected.stderr.contains(NOTE), "{}", unaffected.stderr);

    let mut follow = server.varve(&["consume", "orders", "--follow"]);
    let mut follow = Process::spawn(follow.stdout(Stdio::piped()).stderr(Stdio::piped()));
    let line = String::from_utf8(follow.stderr().recv_timeout(DEADLINE).unwrap()).unwrap();
    assert!(line.contains(NOTE), "{line}");
    let console = Console::start(&server);
    for path in ["/group?name=billing", "/topics/orders"] {
        wait_until("the console names the transaction", || console.get(path).contains("payments"));
    }
    runtime.block_on(open.abort()).unwrap();
}
