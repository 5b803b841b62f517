//! Backups, restores, branches and remote storage: with a directory, and with a real S3 server.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use varve_client::{Client, ClientError, ProducerRecord};
use varve_console::display::time::{format_time, now_ms};

use crate::support::{Finished, Process, Server, free_port, random, run, unused_loopback, varve, wait_until};

/// Runs a command with JSON output.
#[track_caller]
fn json_of(mut command: Command) -> Value {
    run(command.args(["-o", "json"])).ok().json()
}

/// Whether the output of `cluster archive` says that no topic needs a backup any more.
fn is_copied(status: &Value) -> bool {
    status["restoring_bytes"] == 0 && status["problems"] == json!([])
}

/// A time after all records so far, and before all later ones.
fn time_between_records() -> String {
    let time = now_ms();
    wait_until("the clock has advanced", || now_ms() > time);
    format_time(time)
}

#[test]
fn a_lost_server_is_restored_from_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backups");
    fs::create_dir(&path).unwrap();
    let store = path.to_str().unwrap();
    let server = Server::temporary();
    server.run(&["topic", "create", "orders", "--retention-age", "30d"]).ok();
    server.produce(&["orders"], b"a\nb\n");
    let noon = time_between_records();
    server.produce(&["orders"], b"c\n");
    server.run(&["consume", "orders", "--group", "billing", "-n", "2"]).ok();

    server.run(&["backup", "verify", store]).fails(5, "BACKUP_NOT_FOUND");
    for word in ["verfy", "company-backups"] {
        run(server.varve(&["backup", word]).current_dir(dir.path())).fails(2, word);
        assert!(!dir.path().join(word).exists());
    }
    let first = run(server.varve(&["backup", "./backups", "-o", "json"]).current_dir(dir.path())).ok().json();
    assert_eq!(first["backup"]["topics"], json!(["orders"]));
    assert_eq!(first["backup"]["groups"], 1);
    assert_eq!(json_of(server.varve(&["backup", store]))["uploaded_bytes"], 0);
    server.produce(&["orders"], b"d\n");
    let last = json_of(server.varve(&["backup", store]));
    assert_ne!(last["uploaded_bytes"], 0);
    assert_eq!(
        json_of(server.varve(&["cluster", "archive"]))["last_backup"]["start_time"],
        last["backup"]["start_time"]
    );

    let list = || server.run(&["backup", "list", store, "-o", "raw"]).ok().text().to_owned();
    server.run(&["backup", "prune", store, "--keep", "1ms", "--dry-run"]).ok();
    server.run(&["backup", "prune", store, "--keep", "30d"]).ok();
    assert_eq!(list().lines().count(), 3);
    wait_until("the older backups have expired", || {
        server.run(&["backup", "prune", store, "--keep", "1ms"]).ok();
        list().lines().count() == 1
    });
    assert_eq!(list().trim_end(), last["backup"]["id"]);
    assert!(server.run(&["backup", "verify", store]).ok().text().contains("is intact"));
    server.run(&["backup", "policy", store]).fails(5, "no policy");
    server.run(&["restore", store]).fails(6, "TOPIC_EXISTS");
    let mut without_cluster = server.varve(&["backup", "list", store]);
    drop(server);
    assert!(run(&mut without_cluster).ok().text().contains("complete"));
    assert!(run(&mut varve(&["backup", "verify", store, "--direct"])).ok().text().contains("is intact"));

    let server = Server::temporary();
    let plan = json_of(server.varve(&["restore", store, "--dry-run"]));
    assert_eq!(
        (&plan["topics"][0]["backup"], &plan["topics"][0]["records"]),
        (&last["backup"]["id"], &json!(4))
    );
    server.run(&["topic", "describe", "orders"]).fails(5, "does not exist");
    let records = |topic: &str| server.run(&["consume", topic]).ok().text().to_owned();
    server.run(&["restore", store, "--topic", "order"]).fails(5, "order");
    server
        .run(&["restore", store, "--backup", first["backup"]["id"].as_str().unwrap()])
        .fails(5, "BACKUP_NOT_FOUND");
    let restored = server.run(&["restore", store]).ok();
    assert!(restored.stderr.contains("keep the backup until"), "{}", restored.stderr);
    assert_eq!(records("orders"), "a\nb\nc\nd\n");
    assert_eq!(server.run(&["consume", "orders", "--group", "billing", "-n", "2"]).ok().text(), "c\nd\n");
    assert_eq!(json_of(server.varve(&["restore", store]))["topics"][0]["existed"], true);
    let orders = json_of(server.varve(&["topic", "describe", "orders"]));
    assert_eq!(orders["origin"]["backup"], last["backup"]["id"]);
    assert_eq!(orders["settings"]["retention_ms"], 30 * 24 * 3_600_000_u64);
    server.run(&["restore", store, "--topic", "orders", "--as", "noon", "--at", &noon]).ok();
    assert_eq!(records("noon"), "a\nb\n");

    // From here on, the cluster does not need the backup.
    wait_until("all records are copied", || is_copied(&json_of(server.varve(&["cluster", "archive"]))));
    for file in fs::read_dir(path.join("files")).unwrap() {
        fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    server.run(&["backup", "verify", store, "--direct"]).fails(9, "is damaged");
    assert!(!path.join("damaged").exists(), "only servers write to the store");
    server.run(&["backup", "verify", store]).fails(9, "is damaged");
    let partial = server.run(&["backup", store, "--topic", "noon", "--topic", "gone"]).fails(5, "topic gone");
    assert!(partial.text().contains("partial: 1 topic excluded"), "{}", partial.text());

    server.run(&["topic", "branch", "order", "test"]).fails(5, "topic order does not exist");
    server.run(&["topic", "branch", "orders", "noon"]).fails(6, "TOPIC_EXISTS");
    server.run(&["topic", "branch", "orders", "yesterday", "--at", "-1d"]).ok();
    assert_eq!(records("yesterday"), "");
    server.run(&["topic", "branch", "orders", "test", "--retention", "forever"]).ok();
    server.produce(&["test"], b"e\n");
    assert_eq!(records("orders"), "a\nb\nc\nd\n");
    assert_eq!(
        json_of(server.varve(&["topic", "describe", "orders"]))["branches"],
        json!(["test", "yesterday"])
    );
    wait_until("the branch reports its shared files", || {
        json_of(server.varve(&["topic", "describe", "test"]))["shared_bytes"].as_u64() > Some(0)
    });
    assert!(server.run(&["topic", "list"]).ok().text().contains("branch of orders"));
    server.run(&["topic", "delete", "orders", "--yes"]).ok();
    assert_eq!(records("test"), "a\nb\nc\nd\ne\n");
}

/// The topics of the test with S3. The second one has remote storage.
const TOPICS: [&str; 2] = ["orders", "tiered"];
/// With this many records, a backup and the copy after a restore take seconds at the lowest `archive-rate`.
const FIRST_RECORDS: u64 = 3000;

/// Three servers, which keep their addresses if they start again.
struct Cluster {
    servers: BTreeMap<usize, Process>,
    gossip_addrs: Vec<String>,
    rpc_addrs: Vec<String>,
    /// After `servers`, so that it is removed after they are killed.
    dir: TempDir,
}

impl Cluster {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        run(varve(&["gossip", "keygen"]).arg(dir.path().join("gossip.key"))).ok();
        let host = unused_loopback();
        let mut ports = BTreeSet::new();
        while ports.len() < 6 {
            ports.insert(free_port(host));
        }
        let mut gossip_addrs: Vec<String> = ports.iter().map(|port| format!("{host}:{port}")).collect();
        let rpc_addrs = gossip_addrs.split_off(3);
        let mut cluster = Self { servers: BTreeMap::new(), gossip_addrs, rpc_addrs, dir };
        (0..3).for_each(|index| cluster.restart(index));
        cluster.repeat(&["cluster", "init", "--if-missing", "--server", &cluster.rpc_addrs[0]]);
        wait_until("all servers have joined", || {
            cluster.repeat(&["cluster", "members", "-o", "raw"]).text().lines().count() == 3
        });
        cluster.wait_until_healthy();
        cluster
    }

    /// Kills a server (SIGKILL) if it runs, and starts it. Its name is its index.
    fn restart(&mut self, index: usize) {
        self.servers.remove(&index);
        let port = self.rpc_addrs[index].rsplit(':').next().unwrap();
        let mut command = varve(&["server", "--rpc-port", port, "--archive-rate", "1MiB"]);
        command.args(["--node-name", &format!("s{index}"), "--bind-addr", &self.gossip_addrs[index]]);
        command.args(["--start-join-addrs", &self.gossip_addrs.join(",")]);
        command.arg("--data-dir").arg(self.dir.path().join(format!("s{index}")));
        command.arg("--gossip-key-file").arg(self.dir.path().join("gossip.key"));
        self.servers.insert(index, Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null())));
    }

    /// Kills and starts the server that leads the first partition of a topic.
    fn restart_leader(&mut self, topic: &str) {
        let mut leader = Value::Null;
        wait_until("the partition has a leader", || {
            leader = self.json(&["topic", "describe", topic])["partitions"][0]["leader"].clone();
            !leader.is_null()
        });
        let members = self.json(&["cluster", "members"]);
        let member = members.as_array().unwrap().iter().find(|member| member["id"] == leader).unwrap();
        self.restart((0..3).find(|index| member["name"] == format!("s{index}")).unwrap());
    }

    fn address(&self) -> String {
        format!("varve://{}", self.rpc_addrs.join(","))
    }

    fn varve(&self, args: &[&str]) -> Command {
        let mut command = varve(args);
        command.env("VARVE_SERVER", self.address());
        command
    }

    /// Runs a command until it succeeds, as long as it fails because a server or a leader is missing.
    #[track_caller]
    fn repeat(&self, args: &[&str]) -> Finished {
        let mut last = None;
        wait_until("the cluster is available", || {
            let finished = run(&mut self.varve(args));
            eprint!("{}", finished.stderr);
            let is_temporary =
                matches!(finished.code, Some(3 | 8)) || finished.stderr.contains("COMMIT_UNKNOWN");
            last = Some(finished);
            !is_temporary
        });
        last.unwrap().ok()
    }

    #[track_caller]
    fn json(&self, args: &[&str]) -> Value {
        self.repeat(&[args, &["-o", "json"]].concat()).json()
    }

    fn wait_until_healthy(&self) {
        wait_until("the cluster is healthy", || {
            run(&mut self.varve(&["cluster", "health", "--wait"])).code == Some(0)
        });
    }

    /// The committed offsets of a group, by partition.
    fn offsets(&self, group: &str) -> BTreeMap<u64, u64> {
        let group = self.json(&["group", "describe", group]);
        let positions = group["partitions"].as_array().unwrap().iter();
        positions
            .filter_map(|position| {
                Some((position["partition"].as_u64()?, position["committed_offset"].as_u64()?))
            })
            .collect()
    }

    /// Reads all records, and checks that each of them was sent to its topic, once.
    fn records(&self, sent: u64) -> Records {
        let mut records = Records::new();
        for topic in TOPICS {
            for line in self.repeat(&["consume", topic, "-o", "jsonl"]).text().lines() {
                let record: Value = serde_json::from_str(line).unwrap();
                let number: u64 =
                    record["value"].as_str().unwrap().split(' ').next().unwrap().parse().unwrap();
                assert!(
                    number < sent && topic == topic_of(number) && record["value"] == value_of(number),
                    "{line}"
                );
                let position = (record["partition"].as_u64().unwrap(), record["offset"].as_u64().unwrap());
                assert_eq!(records.insert(number, position), None, "record {number} is repeated");
            }
        }
        records
    }
}

/// The partition and offset of records, by their number.
type Records = BTreeMap<u64, (u64, u64)>;

fn topic_of(number: u64) -> &'static str {
    TOPICS[usize::from(number.is_multiple_of(4))]
}

fn value_of(number: u64) -> String {
    format!("{number} ").repeat(300)
}

/// Produces numbered records until it is dropped: [`FIRST_RECORDS`] as fast as possible, and then a few at a time.
struct Load {
    state: Arc<LoadState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct LoadState {
    sent: AtomicU64,
    acknowledged: Mutex<Records>,
    is_stopped: AtomicBool,
}

impl Load {
    fn start(address: String) -> Self {
        let state = Arc::new(LoadState::default());
        let shared = Arc::clone(&state);
        let thread = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            while let Err(error) = runtime.block_on(shared.produce(&address)) {
                eprintln!("the load starts again: {error}");
            }
        });
        Self { state, thread: Some(thread) }
    }

    fn acknowledged(&self) -> Records {
        self.state.acknowledged.lock().unwrap().clone()
    }

    /// Returns the number of records that were sent.
    fn stop(self) -> u64 {
        let state = Arc::clone(&self.state);
        drop(self);
        state.sent.load(Ordering::SeqCst)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::SeqCst);
        drop(self.thread.take().unwrap().join());
    }
}

impl LoadState {
    async fn produce(&self, address: &str) -> Result<(), ClientError> {
        let mut producers = BTreeMap::new();
        while !self.is_stopped.load(Ordering::SeqCst) {
            if producers.is_empty() {
                let client = Client::connect(address).await?;
                for topic in TOPICS {
                    producers.insert(topic, client.producer(topic).build().await?);
                }
            }
            let count = if self.sent.load(Ordering::SeqCst) < FIRST_RECORDS { 500 } else { 4 };
            let first = self.sent.fetch_add(count, Ordering::SeqCst);
            let mut deliveries = Vec::new();
            for number in first..first + count {
                let record = ProducerRecord::new(value_of(number)).key(number.to_string());
                deliveries.push((number, producers[topic_of(number)].send(record).await?));
            }
            for (number, delivery) in deliveries {
                let delivered = delivery.await?;
                if let Some(offset) = delivered.offset {
                    self.acknowledged
                        .lock()
                        .unwrap()
                        .insert(number, (delivered.partition.into(), offset.get()));
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

#[track_caller]
fn assert_contains(found: &Records, acknowledged: &Records) {
    for (number, position) in acknowledged {
        assert_eq!(found.get(number), Some(position), "the partition and offset of record {number}");
    }
}

/// `VARVE_TEST_S3` is the address of a bucket. The servers inherit the credentials.
#[test]
fn a_wiped_cluster_is_restored_from_s3_although_servers_are_killed() {
    let Ok(bucket) = std::env::var("VARVE_TEST_S3") else {
        // `eprintln` would be captured.
        writeln!(std::io::stderr(), "NOT RUN: backup and restore with S3, VARVE_TEST_S3 is not set").unwrap();
        return;
    };
    let prefix = bucket.parse::<varve_env::store::StoreUrl>().unwrap().join(&format!("test-{:x}", random()));
    let backups = prefix.join("backups").to_string();
    let archive = prefix.join("archive").to_string();

    let mut cluster = Cluster::start();
    cluster.repeat(&["cluster", "archive", &archive]);
    for create in [
        "topic create orders --partitions 3 --replication-factor 3",
        "topic create tiered --replication-factor 3 --remote-storage --local-retention 1s --segment-age 1s",
    ] {
        let words: Vec<&str> = create.split(' ').collect();
        // An attempt whose answer was lost may have created the topic.
        wait_until("the topic exists", || {
            let created = run(&mut cluster.varve(&words));
            assert_ne!(created.code, Some(2), "{}", created.stderr);
            created.code == Some(0) || created.stderr.contains("TOPIC_EXISTS")
        });
    }
    let load = Load::start(cluster.address());
    wait_until("the first records are acknowledged", || load.acknowledged().len() as u64 >= FIRST_RECORDS);
    cluster.repeat(&["consume", "orders", "--group", "idle", "-n", "100"]);
    cluster.repeat(&["consume", "orders", "--group", "busy", "-n", "100"]);
    let mut consume = cluster.varve(&["consume", "orders", "--group", "busy", "--follow"]);
    let member = Process::spawn(consume.stdout(Stdio::null()).stderr(Stdio::null()));

    // A new leader continues to move records to the store.
    let remote_bytes =
        |cluster: &Cluster| cluster.json(&["cluster", "archive"])["remote_bytes"].as_u64().unwrap();
    let mut moved = 0;
    wait_until("records are in the store", || {
        moved = remote_bytes(&cluster);
        moved > 0
    });
    cluster.restart_leader("tiered");
    wait_until("more records are in the store", || remote_bytes(&cluster) > moved);

    // The server that runs the backup dies. The pause only aims at the middle of the backup: any moment must be safe.
    let mut backup = cluster.varve(&["backup", &backups, "--server", &cluster.rpc_addrs[0]]);
    let mut interrupted = Process::spawn(backup.stdout(Stdio::null()));
    thread::sleep(Duration::from_millis(500));
    cluster.restart(0);
    interrupted.wait();
    let acknowledged = load.acknowledged();
    let idle = cluster.offsets("idle");
    let busy = cluster.offsets("busy");
    assert!(!idle.is_empty() && !busy.is_empty());
    cluster.repeat(&["backup", &backups]);
    let sent = load.stop();
    drop(member);
    cluster.repeat(&["backup", "verify", &backups]);
    drop(cluster);

    let mut cluster = Cluster::start();
    cluster.repeat(&["cluster", "archive", &archive]);
    cluster.repeat(&["restore", &backups]);
    cluster.restart_leader("orders");
    let restored = cluster.records(sent);
    assert_contains(&restored, &acknowledged);
    assert_eq!(cluster.offsets("idle"), idle);
    let restored_busy = cluster.offsets("busy");
    for (partition, offset) in busy {
        let is_here = |(number, position): &(&u64, &(u64, u64))| {
            topic_of(**number) == "orders" && position.0 == partition
        };
        let end = restored.iter().filter(is_here).count() as u64;
        assert!((offset..=end).contains(&restored_busy[&partition]), "{restored_busy:?}: {offset} to {end}");
    }
    wait_until("all records are copied", || is_copied(&cluster.json(&["cluster", "archive"])));
    assert!(cluster.records(sent) == restored, "the copy has changed records");
}
