//! `varve topic`.

use crate::pki::{NEW, Pki};
use crate::support::{Server, run, varve};
use crate::verify::damage;

#[test]
fn topics_are_created_altered_and_deleted() {
    let server = Server::temporary();
    assert_eq!(server.run(&["topic", "list", "-o", "raw"]).ok().text(), "");
    assert_eq!(server.run(&["topic", "list"]).ok().stderr, "there are no topics\n");
    let created = server.run(&["topic", "create", "b", "--partitions", "3", "--retention-age", "7d"]).ok();
    assert_eq!(created.stderr, "created topic b (3 partitions)\n");
    assert!(created.stdout.is_empty());
    server.run(&["-q", "topic", "create", "a"]).ok();
    assert_eq!(server.run(&["topic", "list", "-o", "raw"]).ok().text(), "a\nb\n");
    let list = server.run(&["topic", "list"]).ok();
    assert_eq!(
        list.text(),
        "TOPIC  PARTITIONS  REPLICAS\na               1         3\nb               3         3\n"
    );

    server.run(&["topic", "alter", "b", "--retention-bytes", "1GiB", "--partitions", "4"]).ok();
    let described = server.run(&["topic", "describe", "b", "-o", "json"]).ok().json();
    assert_eq!(described["settings"]["retention_ms"], 7 * 86_400_000_u64);
    assert_eq!(described["settings"]["retention_bytes"], 1_u64 << 30);
    assert_eq!(described["settings"]["record_bytes_max"], serde_json::Value::Null);
    assert_eq!(described["effective_settings"]["record_bytes_max"], 1_u64 << 20);
    assert_eq!(described["effective_settings"]["retention_ms"], 7 * 86_400_000_u64);
    assert_eq!(described["partitions"].as_array().unwrap().len(), 4);
    let altered = server.run(&["topic", "alter", "b", "--replicas", "5"]).ok();
    assert!(altered.stderr.contains("`varve cluster health --watch` shows"), "{}", altered.stderr);
    server.run(&["topic", "alter", "b", "--retention-age", "default"]).ok();
    let described = server.run(&["topic", "describe", "b", "-o", "json"]).ok().json();
    assert_eq!(described["replication_factor"], 5);
    assert_eq!(described["settings"]["retention_ms"], serde_json::Value::Null, "{described}");
    assert_eq!(described["settings"]["retention_bytes"], 1_u64 << 30);
    let text = server.run(&["topic", "describe", "b"]).ok();
    assert!(text.text().starts_with("topic b (4 partitions, 0 records)\n"), "{}", text.text());

    server.run(&["topic", "delete", "b", "--yes"]).ok();
    let replicated = server.run(&["topic", "create", "b", "--replication-factor", "3"]).ok();
    assert!(replicated.stderr.contains("each partition has 1 replica until"), "{}", replicated.stderr);
    server.run(&["topic", "delete", "b", "--yes"]).ok();
    assert_eq!(server.run(&["topic", "list", "-o", "jsonl"]).ok().text().lines().count(), 1);
}

#[test]
fn compacted_topic_shows_its_settings_and_its_archive() {
    let server = Server::temporary();
    server
        .run(&["topic", "create", "users", "--cleanup-policy", "compact", "--min-compaction-lag", "1h"])
        .ok();
    server.run(&["topic", "alter", "users", "--min-cleanable-dirty-ratio", "0.3"]).ok();
    let refused = server.run(&["topic", "alter", "users", "--max-compaction-lag", "1m"]);
    assert!(refused.stderr.contains("at least the minimum compaction lag"), "{}", refused.stderr);
    let described = server.run(&["topic", "describe", "users", "-o", "json"]).ok().json();
    assert_eq!(described["settings"]["min_cleanable_dirty_ratio"], 0.3);
    assert_eq!(described["effective_settings"]["delete_retention_ms"], 86_400_000);
    assert_eq!(described["partitions"][0]["archive"]["size_bytes"], 0);
    assert!(server.run(&["topic", "describe", "users"]).ok().text().contains("UNCOMPACTED"));

    server.run(&["topic", "alter", "users", "--cleanup-policy", "default"]).ok();
    assert!(!server.run(&["topic", "describe", "users"]).ok().text().contains("UNCOMPACTED"));
}

#[test]
fn wide_list_shows_sizes_and_states() {
    let server = Server::temporary();
    server.run(&["topic", "create", "events", "--partitions", "2"]).ok();
    server.produce(&["events", "-P", "1"], b"a\nb\n");
    server.run(&["cluster", "health", "--wait"]).ok();
    let topics = server.run(&["topic", "list", "--wide", "-o", "json"]).ok().json();
    assert_eq!((&topics[0]["partitions"], &topics[0]["records"]), (&2.into(), &2.into()), "{topics}");
    assert!(topics[0]["size_bytes"].as_u64() > Some(0), "{topics}");
    assert_eq!(topics[0]["state"], "ok");
    let table = server.run(&["topic", "list", "--wide"]).ok();
    let lines: Vec<&str> = table.text().lines().collect();
    assert!(lines[0].ends_with("  STATE") && lines[1].ends_with("  ok"), "{lines:?}");
    let narrow = server.run(&["topic", "list", "-o", "json"]).ok().json();
    assert_eq!(narrow[0].get("state"), None, "{narrow}");
}

#[test]
fn delete_requires_a_confirmation() {
    let server = Server::temporary();
    server.run(&["topic", "create", "a"]).ok();
    server.run(&["topic", "delete", "a"]).fails(2, "requires a confirmation");
    assert_eq!(server.run(&["topic", "list", "-o", "raw"]).ok().text(), "a\n");
    server.run(&["topic", "trim", "a", "--before", "0"]).fails(2, "requires a confirmation");
}

#[test]
fn old_records_of_all_partitions_are_deleted() {
    let server = Server::temporary();
    server.run(&["topic", "create", "events", "--partitions", "2"]).ok();
    for partition in ["0", "1"] {
        server.produce(&["events", "-P", partition], b"old\n");
    }
    server.produce(&["events", "-P", "1"], b"new\n");
    let trim = |args: &[&str]| server.run(&[&["topic", "trim", "events", "--yes"], args].concat());
    let ambiguous = trim(&["--before", "1"]).fails(2, "topic events has 2 partitions");
    assert!(ambiguous.stderr.contains("hint: add --partition N"), "{}", ambiguous.stderr);

    let newest = server.run(&["consume", "events", "-P", "1", "--from=-1", "-o", "json"]).ok().json();
    let time = newest[0]["append_time"].as_str().unwrap();
    let trimmed = trim(&["--before", &format!("@{time}")]).ok();
    let starts =
        "topic events partition 0 now starts at offset 1\ntopic events partition 1 now starts at offset 1\n";
    assert_eq!(trimmed.stderr, starts);
    assert_eq!(server.run(&["consume", "events"]).ok().text(), "new\n");
    trim(&["--before", "end"]).ok();
    assert_eq!(server.run(&["consume", "events"]).ok().text(), "");
}

#[test]
fn damaged_partitions_do_not_keep_the_others_from_being_trimmed() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    server.run(&["topic", "create", "events", "--partitions", "3"]).ok();
    for partition in ["0", "1", "2"] {
        server.produce(&["events", "-P", partition], b"old\n");
    }
    server.produce(&["events", "-P", "1"], b"new\n");
    let newest = server.run(&["consume", "events", "-P", "1", "--from=-1", "-o", "json"]).ok().json();
    for partition in ["0", "2"] {
        // `damage` looks for this record. It is the first one in its partition that the command would keep.
        server.produce(&["events", "-P", partition, "-z", "none"], b"record 500 \n");
        server.produce(&["events", "-P", partition], b"new\n");
    }
    server.stop();
    for _ in 0..2 {
        // Each call damages another partition. A search by time only reads the header of the record's frame.
        let (segment, place) = damage(dir.path());
        let mut bytes = std::fs::read(&segment).unwrap();
        let header = bytes[..place].windows(4).rposition(|magic| magic == b"VRVF").unwrap();
        bytes[header + 12] ^= 1;
        std::fs::write(&segment, bytes).unwrap();
    }

    let server = Server::start(dir.path());
    let before = format!("@{}", newest[0]["append_time"].as_str().unwrap());
    let trimmed = server.run(&["topic", "trim", "events", "--yes", "--before", &before]);
    let trimmed = trimmed.fails(9, "cannot trim topic events partition 0: ");
    let start = "topic events partition 1 now starts at offset 1\n";
    assert!(trimmed.stderr.starts_with(start), "{}", trimmed.stderr);
    let errors: Vec<&str> = trimmed.stderr.lines().filter(|line| line.starts_with("error: ")).collect();
    assert!(errors.len() == 2 && errors[1].contains(" partition 2: "), "{errors:?}");
}

#[test]
fn a_denied_trim_of_several_partitions_is_one_error() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    pki.issue_client("alice", NEW);
    pki.allow("p, root, *, *\np, alice, events, consume\n");
    let server = Server::start_secured(dir.path(), &pki);
    server.run(&["topic", "create", "events", "--partitions", "3"]).ok();
    let mut trim = varve(&["topic", "trim", "events", "--yes", "--before", "end"]);
    let denied = run(trim.args(["--server", &server.address]).args(pki.flags("alice")));
    let denied = denied.fails(4, "cannot trim topic events partition 0: ");
    assert_eq!(denied.stderr.matches("error: ").count(), 1, "{}", denied.stderr);
}
