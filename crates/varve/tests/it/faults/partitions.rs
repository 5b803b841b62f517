//! Network partitions and other network failures, with each node and the clients on hosts of their own.

use std::time::Duration;

use super::direct::DirectClient;
use super::fleet::{Fleet, wait_for_ready};
use super::load::Load;
use super::network::on_network;
use super::{PHASE_APPENDS, TOPIC, check_history, print_gap};

const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
/// Number of reads, and of appends, that are sent to a node that must not serve them.
const CALLS: u64 = 8;
/// Time limit for these requests: longer than the lease of a leader without a majority.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of elections caused by one failure.
const TERMS_MAX: u64 = 3;
/// Number of disconnects.
const FLAPS: u32 = 10;

#[test]
fn an_isolated_leader_acknowledges_nothing() {
    on_network(&HOSTS, |network| {
        let mut fleet = Fleet::on_network(network, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        let mut direct = DirectClient::new(&load);
        load.wait_for_appends(PHASE_APPENDS);
        for _ in 0..2 {
            let leader = fleet.leader_of(TOPIC);
            let server = direct.connect(&fleet.rpc_addr(&leader));
            fleet.isolate(&leader);
            let before = direct.send(&server, CALLS, REQUEST_TIMEOUT);
            load.wait_for_appends(PHASE_APPENDS);
            print_gap(&load, "the leader is isolated");
            assert_ne!(fleet.leader_of(TOPIC), leader);
            let after = direct.send(&server, CALLS, REQUEST_TIMEOUT);
            load.wait_for_appends(PHASE_APPENDS);
            assert_eq!(
                direct.count_successes(before) + direct.count_successes(after),
                0,
                "without a majority"
            );
            fleet.heal();
            fleet.wait_until_healthy();
            load.wait_for_appends(PHASE_APPENDS);
        }
        check_history(load, &fleet, 2, 7 * PHASE_APPENDS);
    });
}

#[test]
fn appends_need_a_majority() {
    on_network(&HOSTS, |network| {
        let mut fleet = Fleet::on_network(network, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        let mut direct = DirectClient::new(&load);
        load.wait_for_appends(PHASE_APPENDS);
        let servers = HOSTS.map(|name| direct.connect(&fleet.rpc_addr(name)));
        HOSTS.iter().for_each(|name| fleet.isolate(name));
        // Acknowledgements from before the partition can still arrive. After a complete round of refusals, there are
        // none.
        let round = |direct: &mut DirectClient<'_>| {
            let calls = servers.each_ref().map(|server| direct.send(server, CALLS, REQUEST_TIMEOUT));
            calls.into_iter().map(|calls| direct.count_successes(calls)).sum::<usize>()
        };
        assert_eq!(round(&mut direct), 0, "without a majority");
        let acknowledged = load.acknowledged();
        assert_eq!(round(&mut direct), 0, "without a majority");
        assert_eq!(load.acknowledged(), acknowledged);
        fleet.heal();
        load.wait_for_appends(PHASE_APPENDS);
        fleet.wait_until_healthy();
        check_history(load, &fleet, 3, 2 * PHASE_APPENDS);
    });
}

#[test]
fn two_disconnected_nodes_do_not_alternate_as_leaders() {
    on_network(&HOSTS, |network| {
        let mut fleet = Fleet::on_network(network, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        load.wait_for_appends(PHASE_APPENDS);
        let leader = fleet.leader_of(TOPIC);
        let follower = fleet.followers_of(TOPIC).remove(0);
        let before = fleet.term_of(TOPIC);
        fleet.network().partition(&leader, &follower);
        for _ in 0..8 {
            load.wait_for_appends(PHASE_APPENDS);
        }
        let terms = fleet.term_of(TOPIC) - before;
        assert!(terms <= TERMS_MAX, "{terms} elections, although two nodes can reach a majority");
        fleet.heal();
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
        check_history(load, &fleet, 1, 10 * PHASE_APPENDS);
    });
}

#[test]
fn one_way_partitions_lose_nothing() {
    on_network(&HOSTS, |network| {
        let mut fleet = Fleet::on_network(network, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        load.wait_for_appends(PHASE_APPENDS);
        // Frames from the leader are lost; it receives all others.
        let leader = fleet.leader_of(TOPIC);
        for follower in fleet.followers_of(TOPIC) {
            fleet.network().drop_one_way(&leader, &follower);
        }
        load.wait_for_appends(PHASE_APPENDS);
        print_gap(&load, "frames from the leader are lost");
        fleet.heal();
        fleet.wait_until_healthy();
        // Frames to the leader are lost; all others receive its frames.
        let leader = fleet.leader_of(TOPIC);
        for follower in fleet.followers_of(TOPIC) {
            fleet.network().drop_one_way(&follower, &leader);
        }
        load.wait_for_appends(PHASE_APPENDS);
        print_gap(&load, "frames to the leader are lost");
        fleet.heal();
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
        check_history(load, &fleet, 4, 4 * PHASE_APPENDS);
    });
}

#[test]
fn a_node_without_incoming_connections_keeps_its_open_ones() {
    on_network(&HOSTS, |network| {
        let mut fleet = Fleet::on_network(network, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        load.wait_for_appends(PHASE_APPENDS);
        let blocked = fleet.followers_of(TOPIC).remove(0);
        for other in HOSTS.into_iter().filter(|other| *other != blocked) {
            fleet.network().block_new_connections(other, &blocked);
        }
        load.wait_for_appends(4 * PHASE_APPENDS);
        // The restart closes all connections, and others cannot open new ones to this node.
        fleet.kill(&[&blocked]);
        let ready = fleet.spawn(&blocked);
        load.wait_for_appends(2 * PHASE_APPENDS);
        fleet.heal();
        wait_for_ready(&ready);
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
        check_history(load, &fleet, 3, 8 * PHASE_APPENDS);
    });
}

#[test]
fn a_flapping_network_loses_nothing() {
    on_network(&HOSTS, |network| {
        let mut fleet = Fleet::on_network(network, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        load.wait_for_appends(PHASE_APPENDS);
        let follower = fleet.followers_of(TOPIC).remove(0);
        let leader = fleet.leader_of(TOPIC);
        for name in [follower, leader] {
            fleet.network().flap(&name, FLAPS, Duration::from_millis(300), Duration::from_millis(200));
            load.wait_for_appends(PHASE_APPENDS);
            print_gap(&load, "a node was disconnected repeatedly");
        }
        fleet.wait_until_healthy();
        check_history(load, &fleet, 2 * FLAPS, 3 * PHASE_APPENDS);
    });
}

#[test]
fn a_slow_and_lossy_network_loses_no_record() {
    on_network(&HOSTS, |network| {
        let mut fleet = Fleet::on_network(network, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        load.wait_for_appends(PHASE_APPENDS);
        fleet.network().lossy(20);
        load.wait_for_appends(PHASE_APPENDS);
        print_gap(&load, "20% of all frames are lost");
        fleet.heal();
        let slow = fleet.followers_of(TOPIC).remove(0);
        fleet.network().slow(&slow, 1000);
        load.wait_for_appends(2 * PHASE_APPENDS);
        print_gap(&load, "a follower has 1 Mbit/s");
        fleet.heal();
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
        check_history(load, &fleet, 2, 5 * PHASE_APPENDS);
    });
}
