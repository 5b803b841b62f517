//! Nodes with a full disk.

use std::fs::File;
use std::io::Write;

use varve_env::Env;

use super::fleet::Fleet;
use super::load::Load;
use super::small_disk::on_small_disks;
use super::{PHASE_APPENDS, TOPIC, check_history};
use crate::support::wait_until;

/// The file that fills a disk.
const BALLAST: &str = "ballast";

#[test]
fn a_full_follower_disk_does_not_stop_the_partition() {
    on_small_disks(|disks| {
        let mut fleet = Fleet::on_disks(disks, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        load.wait_for_appends(PHASE_APPENDS);
        let full = fleet.followers_of(TOPIC).remove(0);
        fill(&mut fleet, &full);
        load.wait_for_appends(4 * PHASE_APPENDS);
        assert!(fleet.runs(&full), "a full disk does not stop the node");
        free(&fleet, &full);
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
        check_history(load, &fleet, 1, 6 * PHASE_APPENDS);
    });
}

#[test]
fn a_leader_with_a_full_disk_lets_another_server_lead() {
    on_small_disks(|disks| {
        let mut fleet = Fleet::on_disks(disks, TOPIC);
        let load = Load::start(&fleet, TOPIC);
        load.wait_for_appends(PHASE_APPENDS);
        let full = fleet.leader_of(TOPIC);
        fill(&mut fleet, &full);
        wait_until("another server leads", || fleet.leader_of(TOPIC) != full);
        load.wait_for_appends(4 * PHASE_APPENDS);
        assert!(fleet.runs(&full), "a full disk does not stop the node");
        free(&fleet, &full);
        fleet.wait_until_healthy();
        load.wait_for_appends(PHASE_APPENDS);
        check_history(load, &fleet, 1, 6 * PHASE_APPENDS);
    });
}

/// Fills the disk of a node until less than half of its reserve of 3.2 MiB is free.
fn fill(fleet: &mut Fleet, name: &str) {
    const MIB: u64 = 1024 * 1024;
    fleet.count_fault();
    let dir = fleet.path(name);
    let disk = Env::real().disk;
    let mut ballast = File::create(dir.join(BALLAST)).unwrap();
    let mut leave_free = |bytes| {
        while disk.space(&dir).unwrap().available_bytes > bytes {
            ballast.write_all(&[7; 16 * 1024]).unwrap();
        }
    };
    // In two steps: until the node has measured the free space, it can use up what is left, and would stop.
    wait_until("the node reports its full disk", || {
        leave_free(3 * MIB);
        let health = fleet.run(&["cluster", "health"]);
        String::from_utf8_lossy(&health.stdout).contains(&format!("({name}) is full"))
    });
    leave_free(3 * MIB / 2);
}

fn free(fleet: &Fleet, name: &str) {
    std::fs::remove_file(fleet.path(name).join(BALLAST)).unwrap();
}
