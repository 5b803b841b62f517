//! A cluster of three processes under load with failures. No acknowledged record is lost or duplicated, no read returns
//! wrong data, and clients see no errors.
//!
//! [`Fleet`] runs the processes, [`Load`] the clients, and [`Recorder`] records their requests, which `varve_sim::check`
//! checks at the end.

mod cpu_limit;
mod direct;
mod fleet;
mod full_disk;
mod groups;
mod growth;
mod load;
mod lost_majority;
mod network;
mod overload;
mod partitions;
mod paused;
mod recorder;
mod small_disk;
mod transactions;

use std::process::Stdio;

use self::fleet::Fleet;
use self::load::{Load, Total};
use crate::support::{Process, run, wait_until};

const TOPIC: &str = "events";

/// Acknowledged appends between two faults.
const PHASE_APPENDS: u64 = 300;

// More than the records in flight when the fault occurs.
const _: () = assert!(PHASE_APPENDS > load::IN_FLIGHT_MAX);

/// Lines of the produced file, which has about 12 MB.
const LINES: usize = 100_000;
/// Records after which the leader is killed. The first third of the file has more.
const KILL_AFTER_RECORDS: u64 = 10_000;

#[test]
fn produce_survives_leader_kills() {
    let mut fleet = Fleet::with_topic(TOPIC);
    fleet.create_topic("big");
    let text = big_log();
    let (first, rest) = text.split_at(text.len() / 3);
    let (second, third) = rest.split_at(rest.len() / 2);
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);

    let mut produce = fleet.varve(&["produce", "big", "-o", "json", "--timeout", "100s"]);
    // It gets its input in parts, so that it cannot end before the fault.
    let mut produce =
        Process::spawn(produce.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()));
    let stdout = produce.stdout();
    produce.write_stdin(first);
    wait_until("the file is being produced", || end_offset(&fleet, "big") >= KILL_AFTER_RECORDS);
    let leader = fleet.leader_of("big");
    produce.write_stdin(second);
    fleet.kill(&[&leader]);
    produce.write_stdin(third);
    produce.end_stdin();
    load.wait_for_appends(PHASE_APPENDS);
    print_gap(&load, "after the kill of a leader");
    fleet.start(&leader);
    // Kills the leader of the other topic, too, if it is another node.
    let leader = fleet.leader_of(TOPIC);
    fleet.wait_until_healthy();
    fleet.kill(&[&leader]);
    load.wait_for_appends(PHASE_APPENDS);
    print_gap(&load, "after the kill of the topic's leader");

    assert_eq!(produce.wait().code(), Some(0));
    let summary: Vec<u8> = stdout.iter().flatten().collect();
    let summary: serde_json::Value = serde_json::from_slice(&summary).unwrap();
    assert_eq!(summary["records"], LINES);
    assert!(consumed(&fleet, "big") == text, "the stored records differ from the sent ones");
    fleet.start(&leader);
    check_history(load, &fleet, 2, 3 * PHASE_APPENDS);
}

#[test]
fn killed_followers_catch_up() {
    let mut fleet = Fleet::with_topic(TOPIC);
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);
    // One after another, so that acknowledgements depend on the node that was restarted before.
    for follower in fleet.followers_of(TOPIC) {
        fleet.kill(&[&follower]);
        load.wait_for_appends(PHASE_APPENDS);
        fleet.start(&follower);
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
    }
    check_history(load, &fleet, 2, 5 * PHASE_APPENDS);
}

#[test]
fn a_rolling_restart_loses_nothing() {
    let mut fleet = Fleet::with_topic(TOPIC);
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);
    for name in ["n1", "n2", "n3"] {
        fleet.stop(name);
        load.wait_for_appends(PHASE_APPENDS);
        fleet.start(name);
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
    }
    check_history(load, &fleet, 3, 7 * PHASE_APPENDS);
}

#[test]
fn nodes_can_join_and_leave_under_load() {
    let mut fleet = Fleet::with_topic(TOPIC);
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);
    fleet.join("n4");
    load.wait_for_appends(PHASE_APPENDS);
    let leader = fleet.leader_of(TOPIC);
    fleet.run(&["cluster", "decommission", &leader, "--wait=2m"]).ok();
    load.wait_for_appends(PHASE_APPENDS);
    fleet.stop(&leader);
    load.wait_for_appends(PHASE_APPENDS);
    assert!(fleet.replicas_of(TOPIC).contains(&"n4".to_owned()));
    check_history(load, &fleet, 2, 4 * PHASE_APPENDS);
}

#[test]
fn a_node_with_a_lost_disk_joins_as_a_new_one() {
    let mut fleet = Fleet::with_topic(TOPIC);
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);
    let lost = fleet.leader_of(TOPIC);
    let id_before = fleet.id_of(&lost);
    fleet.kill(&[&lost]);
    fleet.wipe(&lost);
    load.wait_for_appends(PHASE_APPENDS);
    fleet.start(&lost);
    fleet.wait_until_healthy();
    let id = fleet.id_of(&lost);
    assert!(id > id_before, "the node still has its id {id_before}");
    wait_until("the new node replaces the old one as a replica", || {
        let replicas = fleet.partition_of(TOPIC)["replicas"].clone();
        let has = |id: u64| replicas.as_array().unwrap().contains(&id.into());
        has(id) && !has(id_before)
    });
    load.wait_for_appends(PHASE_APPENDS);
    check_history(load, &fleet, 2, 3 * PHASE_APPENDS);
}

#[test]
fn killing_all_nodes_loses_nothing() {
    let mut fleet = Fleet::with_topic(TOPIC);
    let load = Load::start(&fleet, TOPIC);
    load.wait_for_appends(PHASE_APPENDS);
    for _ in 0..2 {
        fleet.kill(&["n1", "n2", "n3"]);
        fleet.start_all(&["n1", "n2", "n3"]);
        load.wait_for_appends(PHASE_APPENDS);
    }
    check_history(load, &fleet, 6, 3 * PHASE_APPENDS);
}

/// Stops the load, checks its history against the log of each replica, and requires a minimum of faults and appends.
fn check_history(load: Load, fleet: &Fleet, faults_min: u32, acknowledged_min: u64) {
    check_history_on(load, fleet, 3, faults_min, acknowledged_min);
}

/// Like [`check_history`], with another number of replicas.
fn check_history_on(load: Load, fleet: &Fleet, replica_count: usize, faults_min: u32, acknowledged_min: u64) {
    let faults = fleet.faults();
    assert!(faults >= faults_min, "only {faults} faults were injected");
    fleet.wait_until_healthy();
    let replicas = fleet.replicas_of(TOPIC);
    assert_eq!(replicas.len(), replica_count);
    let Total { acknowledged, followed } = load.finish(fleet, &replicas);
    assert!(acknowledged >= acknowledged_min, "only {acknowledged} appends were acknowledged");
    assert!(followed >= acknowledged, "{followed} records, {acknowledged} acknowledged");
    eprintln!("{faults} faults, {acknowledged} acknowledged appends, {followed} consumed records");
}

/// Prints the longest time without an acknowledged append, and resets it.
fn print_gap(load: &Load, fault: &str) {
    eprintln!("{fault}: no acknowledgement for {:?}", load.recorder().take_gap());
}

fn big_log() -> Vec<u8> {
    let line = |number: usize| format!("{number:09} {}\n", "x".repeat(number % 211));
    (0..LINES).map(line).collect::<String>().into_bytes()
}

/// The end offset of partition 0.
fn end_offset(fleet: &Fleet, topic: &str) -> u64 {
    fleet.partition_of(topic)["high_watermark"].as_u64().unwrap_or(0)
}

fn consumed(fleet: &Fleet, topic: &str) -> Vec<u8> {
    run(&mut fleet.varve(&["consume", topic, "--from", "start"])).ok().stdout
}
