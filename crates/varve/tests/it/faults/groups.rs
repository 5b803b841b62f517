//! Members of a consumer group, and the servers that coordinate it, fail. Every record is processed, and exactly once
//! if no member fails.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use tokio::runtime::Runtime;
use tokio::time::timeout;
use varve_client::{Client, ProducerRecord};

use super::fleet::Fleet;
use super::network::on_network;
use crate::support::{DEADLINE, Process, wait_until};

const ORDERS: &str = "orders";
const GROUP: &str = "billing";
const PARTITIONS: u32 = 6;
/// Records that are produced between two faults.
const BATCH: u64 = 600;

/// Processes that read as members of a group, each into a file.
struct Members<'a> {
    fleet: &'a mut Fleet,
    processes: Vec<Process>,
    produced: u64,
}

impl<'a> Members<'a> {
    fn start(fleet: &'a mut Fleet, count: usize) -> Self {
        fleet.run(&["topic", "create", ORDERS, "--partitions", &PARTITIONS.to_string()]).ok();
        let mut members = Self { fleet, processes: Vec::new(), produced: 0 };
        (0..count).for_each(|_| members.add());
        members.wait_until_stable(count);
        members
    }

    fn add(&mut self) {
        let number = self.processes.len();
        let [out, log] = ["out", "log"].map(|kind| self.fleet.path(&format!("member-{number}.{kind}")));
        let mut command = self.fleet.varve(&["consume", ORDERS, "--group", GROUP]);
        command.stdout(File::create(out).unwrap()).stderr(File::create(log).unwrap()).stdin(Stdio::null());
        self.processes.push(Process::spawn(&mut command));
    }

    /// Waits until the group has this many members, and each has its partitions.
    fn wait_until_stable(&self, members: usize) {
        wait_until("the group is stable", || {
            let described = self.fleet.run(&["group", "describe", GROUP, "-o", "json"]);
            let group: Option<serde_json::Value> = serde_json::from_slice(&described.stdout).ok();
            group.is_some_and(|group| {
                group["state"] == "stable" && group["members"].as_array().map(Vec::len) == Some(members)
            })
        });
    }

    /// Produces the next numbers, and waits until the members have read them.
    fn process_batch(&mut self) {
        let numbers = self.produced..self.produced + BATCH;
        self.produced = numbers.end;
        for partition in 0..PARTITIONS {
            let of_partition =
                numbers.clone().filter(|number| number % u64::from(PARTITIONS) == u64::from(partition));
            let lines: String = of_partition.map(|number| format!("{number}\n")).collect();
            let file = self.fleet.path("batch");
            std::fs::write(&file, lines).unwrap();
            let partition = partition.to_string();
            self.fleet.run(&["produce", ORDERS, "-P", &partition, file.to_str().unwrap()]).ok();
        }
        wait_until("the members have read all records", || {
            let read = self.read();
            (0..self.produced).all(|number| read.contains_key(&number))
        });
    }

    /// How often each number was read.
    fn read(&self) -> BTreeMap<u64, u32> {
        let mut read = BTreeMap::new();
        for number in 0..self.processes.len() {
            let text = std::fs::read_to_string(self.fleet.path(&format!("member-{number}.out"))).unwrap();
            // The last line may be half written.
            let complete = text.rfind('\n').map_or("", |end| &text[..end]);
            complete.lines().for_each(|line| *read.entry(line.parse().unwrap()).or_default() += 1);
        }
        read
    }

    fn repeated(&self) -> u64 {
        self.read().values().map(|times| u64::from(*times) - 1).sum()
    }

    /// How often the members have lost or released partitions.
    fn revocations(&self) -> usize {
        let log = |number| std::fs::read_to_string(self.fleet.path(&format!("member-{number}.log"))).unwrap();
        (0..self.processes.len()).map(|number| log(number).matches("stopped reading partition").count()).sum()
    }
}

#[test]
fn server_restarts_cause_no_rebalance() {
    let mut fleet = Fleet::with_topic("events");
    let mut members = Members::start(&mut fleet, 3);
    members.process_batch();
    let revocations = members.revocations();
    for name in ["n1", "n2", "n3"] {
        members.fleet.stop(name);
        members.process_batch();
        members.fleet.start(name);
        members.fleet.wait_until_healthy();
    }
    for name in ["n1", "n2", "n3"] {
        members.fleet.kill(&[name]);
        members.process_batch();
        members.fleet.start(name);
        members.fleet.wait_until_healthy();
    }
    members.process_batch();
    assert_eq!((members.repeated(), members.revocations()), (0, revocations));
}

#[test]
fn other_members_take_over_from_those_that_fail() {
    let mut fleet = Fleet::with_topic("events");
    let mut members = Members::start(&mut fleet, 3);
    members.process_batch();
    members.processes[0].kill();
    members.process_batch();
    members.add();
    members.wait_until_stable(3);
    members.process_batch();
    // Longer than its session, so that others read its partitions when it continues.
    members.processes[1].signal("STOP");
    members.process_batch();
    members.wait_until_stable(2);
    members.processes[1].signal("CONT");
    members.wait_until_stable(3);
    members.process_batch();
    // A graceful stop repeats nothing.
    let repeated = members.repeated();
    members.processes[2].signal("INT");
    assert_eq!(members.processes[2].wait().code(), Some(130));
    members.wait_until_stable(2);
    members.process_batch();
    assert_eq!(members.repeated(), repeated);
    // Failed members repeat what they had not committed, and no more.
    assert!(repeated <= 3 * BATCH, "{repeated} records were read again");
}

#[test]
fn a_group_continues_while_a_server_is_cut_off() {
    on_network(&["n1", "n2", "n3"], |network| {
        let mut fleet = Fleet::on_network(network, "events");
        let mut members = Members::start(&mut fleet, 3);
        members.process_batch();
        for name in ["n1", "n2", "n3"] {
            members.fleet.isolate(name);
            members.process_batch();
            members.fleet.heal();
            members.fleet.wait_until_healthy();
        }
        members.process_batch();
        members.wait_until_stable(3);
    });
}

/// Many members in this process, with a producer.
struct MemberTasks {
    client: Client,
    produced: u64,
    read: Arc<Mutex<BTreeSet<u64>>>,
    /// Last field: dropping it stops the members.
    runtime: Runtime,
}

impl MemberTasks {
    fn start(fleet: &Fleet, members: usize) -> Self {
        let runtime = Runtime::new().unwrap();
        let client =
            runtime.block_on(Client::builder().call_timeout(DEADLINE).connect(&fleet.address())).unwrap();
        let read = Arc::new(Mutex::new(BTreeSet::new()));
        for _ in 0..members {
            let client = client.clone();
            let read = Arc::clone(&read);
            runtime.spawn(async move {
                let mut consumer = client.group(GROUP).topics([ORDERS]).join().await.unwrap();
                loop {
                    // After an error, the next call reads again.
                    if let Ok(record) = consumer.next().await {
                        let number = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                        read.lock().unwrap().insert(number.parse().unwrap());
                    }
                }
            });
        }
        Self { client, produced: 0, read, runtime }
    }

    /// Appends the next numbers to all partitions, and waits until the members have read them.
    fn process_batch(&mut self) {
        let numbers = self.produced..self.produced + BATCH;
        self.produced = numbers.end;
        let produce = async {
            let producer = self.client.producer(ORDERS).build().await.unwrap();
            let mut deliveries = Vec::new();
            for number in numbers {
                let record = ProducerRecord::new(number.to_string()).key(number.to_string());
                deliveries.push(producer.send(record).await.unwrap());
            }
            for delivery in deliveries {
                delivery.await.unwrap();
            }
        };
        self.runtime
            .block_on(async { timeout(DEADLINE, produce).await })
            .expect("the records are acknowledged");
        wait_until("the members have read all records", || {
            self.read.lock().unwrap().len() as u64 == self.produced
        });
    }
}

#[test]
fn fifty_members_continue_while_servers_are_killed_and_the_topic_changes() {
    let mut fleet = Fleet::with_topic("events");
    fleet.run(&["topic", "create", ORDERS, "--partitions", "50"]).ok();
    let mut members = MemberTasks::start(&fleet, 50);
    members.process_batch();
    // Each of them coordinates the group at some time.
    for name in ["n1", "n2", "n3"] {
        fleet.kill(&[name]);
        members.process_batch();
        fleet.start(name);
        fleet.wait_until_healthy();
    }
    fleet.run(&["topic", "alter", ORDERS, "--partitions", "60"]).ok();
    members.process_batch();
    fleet.run(&["topic", "delete", ORDERS, "--yes"]).ok();
    fleet.run(&["topic", "create", ORDERS, "--partitions", "10"]).ok();
    members.process_batch();
}
