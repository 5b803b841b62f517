//! Overload: memory stays bounded, other clients are served, and refused requests contain a retry delay.

use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tonic::transport::Endpoint;
use varve_client::types::{ApiError, Reason};
use varve_client::unstable::api::status::from_status;
use varve_client::unstable::api::v1;
use varve_client::unstable::api::v1::log_service_client::LogServiceClient;

use super::fleet::Fleet;
use super::load::Load;
use super::{PHASE_APPENDS, TOPIC, big_log, check_history, print_gap};
use crate::support::DEADLINE;

const MIB: u64 = 1024 * 1024;
/// Number of streams that are not read.
const STALLED_CONSUMERS: usize = 200;
/// Memory limit for these streams:
/// - 64 MiB of records that the server reads ahead for all streams of a client. They take up to three times as much
///   memory, because they are small.
/// - 1 MiB for the buffers of each stream.
const STALLED_CONSUMERS_BYTES_MAX: u64 = (3 * 64 + STALLED_CONSUMERS as u64) * MIB;
/// Number of concurrent appends of 1 MiB each.
const APPENDS: usize = 1500;
/// Memory limit for these appends:
/// - 256 MiB for received batches that are not committed yet,
/// - 256 MiB for the same batches in the cache of the log,
/// - 256 MiB for requests in transfer, and everything else,
/// - 32 MiB for the flow control window of each connection.
const APPENDS_BYTES_MAX: u64 = (3 * 256 + 32 * CONNECTIONS as u64) * MIB;
/// Number of connections for these appends.
const CONNECTIONS: usize = 4;
/// Expected errors of refused appends.
const REFUSALS: [Reason; 5] =
    [Reason::Overloaded, Reason::CommitUnknown, Reason::NotLeader, Reason::NoLeader, Reason::Deadline];
/// Interval between two measurements of memory usage.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Memory limit of a leader for a paused follower.
const SLOW_FOLLOWER_BYTES_MAX: u64 = 128 * MIB;

#[test]
fn stalled_consumers_use_little_memory() {
    let mut fleet = Fleet::with_topic(TOPIC);
    fill_topic(&fleet, "big");
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);
    let leader = fleet.leader_of("big");
    let before = fleet.memory_bytes(&leader);
    let addr = format!("http://{}", fleet.rpc_addr(&leader));
    let opened = load.runtime().block_on(async {
        let mut streams = Vec::new();
        for _ in 0..STALLED_CONSUMERS {
            // A connection per stream, so that each has its own flow control window.
            let channel = Endpoint::from_shared(addr.clone()).unwrap().connect().await.unwrap();
            let read =
                v1::ConsumeRequest { topic: "big".into(), from: Some(from_start()), ..Default::default() };
            let request = v1::ConsumeStreamRequest { read: Some(read), heartbeat_interval: None };
            streams.push(LogServiceClient::new(channel).consume_stream(request).await.unwrap());
        }
        streams
    });
    fleet.count_fault();
    let grown = stable_memory(&fleet, &leader).saturating_sub(before);
    eprintln!("{} stalled consumers: {} MiB", opened.len(), grown / MIB);
    assert!(grown <= STALLED_CONSUMERS_BYTES_MAX, "{} MiB for stalled consumers", grown / MIB);
    load.wait_for_appends(PHASE_APPENDS);
    drop(opened);
    check_history(load, &fleet, 1, 2 * PHASE_APPENDS);
}

#[test]
fn overload_is_refused_with_a_retry_delay() {
    let mut fleet = Fleet::with_topic(TOPIC);
    fleet.create_topic("flooded");
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);
    let leader = fleet.leader_of("flooded");
    let before = fleet.memory_bytes(&leader);
    let addr = format!("http://{}", fleet.rpc_addr(&leader));
    fleet.count_fault();
    let flood = load.runtime().spawn(async move {
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS {
            channels.push(Endpoint::from_shared(addr.clone()).unwrap().connect().await.unwrap());
        }
        let value = bytes::Bytes::from(vec![7; MIB as usize - 1024]);
        let mut calls = JoinSet::new();
        for number in 0..APPENDS {
            let record = v1::ProduceRecord { value: Some(value.clone()), ..Default::default() };
            let request = v1::ProduceRequest {
                topic: "flooded".into(),
                partition: Some(0),
                records: vec![record],
                ..Default::default()
            };
            let mut server = LogServiceClient::new(channels[number % CONNECTIONS].clone());
            calls.spawn(async move { server.produce(request).await });
        }
        calls.join_all().await
    });
    let mut most = 0;
    while !flood.is_finished() {
        // The interval between two samples.
        std::thread::sleep(POLL_INTERVAL);
        most = most.max(fleet.memory_bytes(&leader));
    }
    let answers = load.runtime().block_on(flood).unwrap();
    let acknowledged = answers.iter().filter(|answer| answer.is_ok()).count();
    let errors: Vec<ApiError> =
        answers.iter().filter_map(|answer| answer.as_ref().err()).map(from_status).collect();
    let grown = most.saturating_sub(before) / MIB;
    eprintln!("{APPENDS} appends: {acknowledged} acknowledged, {} refused; {grown} MiB more", errors.len());
    for error in &errors {
        // On a busy machine, followers can start an election.
        assert!(REFUSALS.contains(&error.reason), "{error}");
        assert!(error.reason != Reason::Overloaded || error.retry_after.is_some(), "{error}");
    }
    assert!(errors.iter().any(|error| error.reason == Reason::Overloaded), "the server was not overloaded");
    assert!(acknowledged > 0);
    assert!(grown <= APPENDS_BYTES_MAX / MIB, "{grown} MiB for concurrent appends");
    load.wait_for_appends(PHASE_APPENDS);
    print_gap(&load, "overload");
    check_history(load, &fleet, 1, 2 * PHASE_APPENDS);
}

#[test]
fn a_paused_follower_does_not_block_the_partition() {
    let mut fleet = Fleet::with_topic(TOPIC);
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);
    for follower in fleet.followers_of(TOPIC) {
        let leader = fleet.leader_of(TOPIC);
        fleet.pause(&follower);
        let before = fleet.memory_bytes(&leader);
        load.wait_for_appends(4 * PHASE_APPENDS);
        let grown = fleet.memory_bytes(&leader).saturating_sub(before) / MIB;
        print_gap(&load, "a follower is paused");
        eprintln!("its leader uses {grown} MiB more");
        assert!(grown <= SLOW_FOLLOWER_BYTES_MAX / MIB, "{grown} MiB for a paused follower");
        fleet.resume(&follower);
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
    }
    check_history(load, &fleet, 2, 11 * PHASE_APPENDS);
}

/// Creates a topic that is larger than the read-ahead of a stream, with small batches.
fn fill_topic(fleet: &Fleet, topic: &str) {
    fleet.create_topic(topic);
    let file = fleet.path("big.log");
    std::fs::write(&file, big_log()).unwrap();
    let file = file.to_str().unwrap();
    fleet.run(&["produce", topic, "--batch-bytes", "48KiB", "-z", "none", file]).ok();
}

fn from_start() -> v1::ReadFrom {
    v1::ReadFrom { start: Some(v1::read_from::Start::Offset(0)), ..Default::default() }
}

/// Memory usage of a node after it has stopped growing.
fn stable_memory(fleet: &Fleet, name: &str) -> u64 {
    let mut most = 0;
    let mut same = 0;
    let deadline = Instant::now() + DEADLINE;
    while same < 20 {
        assert!(Instant::now() < deadline, "the memory of {name} does not stop growing: {} MiB", most / MIB);
        // There is no event to wait for. The memory counts as stable after 20 samples without growth.
        std::thread::sleep(2 * POLL_INTERVAL);
        let now = fleet.memory_bytes(name);
        same = if now <= most + MIB { same + 1 } else { 0 };
        most = most.max(now);
    }
    most
}
