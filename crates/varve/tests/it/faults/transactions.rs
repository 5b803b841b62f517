//! A program copies a topic in transactions while it and the servers are killed. The copy equals the original.

use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use varve_client::{Client, ProducerRecord, TransactionError};

use super::fleet::Fleet;
use crate::support::{DEADLINE, run_with_input, wait_until};

const INPUT: &str = "input";
const OUTPUT: &str = "output";
const NAME: &str = "copy";
/// Records that are produced between two faults.
const PHASE_RECORDS: u64 = 15;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Copies one record in each transaction, and reports the number of records that are copied so far.
async fn copy(address: String, copied: watch::Sender<u64>) -> Result<(), TransactionError> {
    let client = Client::connect(&address).await?;
    let mut producer = client.transactional_producer(NAME).build().await?;
    // A static member takes over from its killed predecessor at once.
    let group = client.group(NAME).topics([INPUT]).instance_id(NAME);
    let mut consumer = group.auto_commit(None).join().await?;
    loop {
        let copy = producer.run_with(&mut consumer, async |transaction, consumer| {
            let record = consumer.next().await?;
            let next = record.offset.get() + 1;
            transaction.send(OUTPUT, record.into()).await.map(|()| next)
        });
        copied.send_replace(copy.await?);
    }
}

/// Starts a copier, and returns its runtime after it has copied this many records. Dropping the runtime ends the copier
/// like a kill: it neither aborts its transaction nor leaves its group.
fn copy_until(fleet: &Fleet, records: u64) -> Runtime {
    let runtime = Runtime::new().unwrap();
    let (sender, mut copied) = watch::channel(0);
    let address = fleet.address();
    runtime.spawn(async move {
        // On a busy machine, a call can fail for longer than the client retries it.
        while let Err(error) = copy(address.clone(), sender.clone()).await {
            eprintln!("the copier starts again: {error}");
            sleep(RETRY_PAUSE).await;
        }
    });
    runtime.block_on(async {
        let reached = timeout(DEADLINE, copied.wait_for(|copied| *copied >= records)).await;
        assert!(reached.is_ok_and(|copied| copied.is_ok()), "the copier has not copied {records} records");
    });
    runtime
}

/// Appends the next numbers to [`INPUT`] and to `input`, and returns the first one.
fn produce(fleet: &Fleet, input: &mut String) -> u64 {
    let first = input.lines().count() as u64;
    let lines: String = (first..first + PHASE_RECORDS).map(|number| format!("{number}\n")).collect();
    run_with_input(&mut fleet.varve(&["produce", INPUT, "--timeout", "100s"]), lines.as_bytes()).ok();
    *input += &lines;
    first
}

fn read_output(fleet: &Fleet) -> String {
    fleet.run(&["consume", OUTPUT, "--from", "start"]).text().to_owned()
}

#[test]
fn a_copy_is_exact_although_servers_and_the_copier_are_killed() {
    let mut fleet = Fleet::with_topic(INPUT);
    fleet.create_topic(OUTPUT);
    let mut input = String::new();
    for topic in [OUTPUT, INPUT] {
        let leader = fleet.leader_of(topic);
        // The first instance is killed at an arbitrary point of a transaction, and the second one loses a server. Each
        // gets new records, because the one before may have copied all.
        let first = produce(&fleet, &mut input);
        drop(copy_until(&fleet, first + 5));
        let second = produce(&fleet, &mut input);
        let copier = copy_until(&fleet, second + 1);
        fleet.kill(&[&leader]);
        produce(&fleet, &mut input);
        wait_until("the copy is complete", || read_output(&fleet).len() >= input.len());
        drop(copier);
        fleet.start(&leader);
        fleet.wait_until_healthy();
    }

    // A producer dies in a transaction, and does not return.
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let client = Client::connect(&fleet.address()).await.unwrap();
        let builder = client.transactional_producer("stuck").timeout(Duration::from_secs(600));
        let build = async {
            loop {
                match builder.clone().build().await {
                    Ok(producer) => return producer,
                    Err(error) => eprintln!("the producer starts again: {error}"),
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        let mut producer = timeout(DEADLINE, build).await.unwrap();
        let mut transaction = producer.begin().await.unwrap();
        transaction.send(OUTPUT, ProducerRecord::new("never committed")).await.unwrap();
        // Like a crash, this sends no abort.
        std::mem::forget(transaction);
    });
    wait_until("the transaction is listed", || {
        fleet.run(&["transaction", "list", "-o", "raw"]).text().contains("stuck\n")
    });
    assert_eq!(fleet.json(&["transaction", "describe", "stuck"])["partitions"][0]["topic"], OUTPUT);
    wait_until("the transaction is aborted", || {
        fleet.run(&["transaction", "abort", "stuck"]);
        fleet.run(&["transaction", "describe", "stuck"]).text().starts_with("transaction stuck (aborted)")
    });
    fleet.run(&["transaction", "abort", "stuck"]).fails(6, "no open transaction");
    // A follower may lag.
    let mut output = String::new();
    wait_until("the copy is read", || {
        output = read_output(&fleet);
        output.len() >= input.len()
    });
    assert_eq!(output, input);
}
