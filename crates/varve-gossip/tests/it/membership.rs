//! Joining, changing, failing, leaving and restarting.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;
use varve_gossip::{
    Gossip, GossipConfig, GossipKey, GossipKeyRing, MemberStatus, Membership, SetTagsError, StartError,
    TAG_OVERHEAD_BYTES, TAGS_BYTES_MAX, Tags,
};

use crate::support::{
    DEADLINE, config, key, record_errors, start, stop, three, until, until_alive, until_logged, until_status,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tags_are_disseminated() {
    let a = start("a", &[]).await;
    let mut with_tags = config("b", &[a.addr()]);
    with_tags.tags = Tags::try_from([("rack", "r1"), ("empty", "")]).unwrap();
    let b = Gossip::start(with_tags.clone()).await.unwrap();
    let sees = |tags: Tags| {
        move |members: &[varve_gossip::Member]| members.iter().any(|m| m.name == "b" && m.tags == tags)
    };
    until(&a, "b's first tags", sees(with_tags.tags)).await;

    let largest = "x".repeat(TAGS_BYTES_MAX - TAG_OVERHEAD_BYTES - 1);
    for value in ["other", &largest] {
        let tags = Tags::try_from([("t", value)]).unwrap();
        b.set_tags(tags.clone()).await.unwrap();
        assert_eq!(b.local().tags, tags);
        until(&a, "b's new tags", sees(tags)).await;
    }
    b.set_tags(Tags::new()).await.unwrap();
    until(&a, "b without tags", sees(Tags::new())).await;
    b.shutdown().await;
    assert_eq!(b.set_tags(Tags::new()).await, Err(SetTagsError::Stopped));
    a.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_node_sees_members_that_join_meanwhile() {
    const ROUNDS: usize = 10;
    const NAMES: [&str; 4] = ["a", "b", "c", "d"];
    for _ in 0..ROUNDS {
        let first = start("seed", &[]).await;
        let addr = first.addr();
        first.shutdown().await;
        let mut waiting = Vec::new();
        for name in NAMES {
            let mut config = config(name, &[addr]);
            // They contact the node continuously, so that some do before it has started completely.
            config.timing.join_backoff_min = Duration::from_millis(1);
            config.timing.join_backoff_max = Duration::from_millis(1);
            waiting.push(Gossip::start(config).await.unwrap());
        }
        let mut config = config("seed", &[]);
        config.bind_addr = addr;
        let seed = Gossip::start(config).await.unwrap();
        until_alive(&seed, &[&NAMES[..], &["seed"]].concat()).await;
        stop(waiting).await;
        seed.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crashed_node_is_reported_failed() {
    let [a, b, c] = three().await;
    c.shutdown().await;
    c.shutdown().await;
    for node in [&a, &b] {
        until_status(node, "c", MemberStatus::Failed).await;
        until_alive(node, &["a", "b"]).await;
    }
    stop([a, b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leaving_node_is_reported_left() {
    // State exchanges are as frequent as updates here: one that arrives first must not turn a leave into a
    // failure.
    let mut starting = Vec::new();
    for name in ["a", "b", "c"] {
        let seeds: Vec<_> = starting.iter().map(Gossip::addr).collect();
        let mut config = config(name, &seeds);
        config.timing.exchange_interval = Duration::from_millis(20);
        starting.push(Gossip::start(config).await.unwrap());
    }
    let [a, b, c] = <[Gossip; 3]>::try_from(starting).unwrap();
    for node in [&a, &b, &c] {
        until_alive(node, &["a", "b", "c"]).await;
    }
    timeout(DEADLINE, c.leave()).await.unwrap();
    c.shutdown().await;
    for node in [&a, &b] {
        until_status(node, "c", MemberStatus::Left).await;
    }
    stop([a, b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_announced_stop_is_reported_and_the_node_can_return() {
    let [a, b, c] = three().await;
    c.announce_stop().await;
    let late = Tags::try_from([("late", "1")]).unwrap();
    assert_eq!(c.set_tags(late).await, Err(SetTagsError::Stopped), "it would revoke the announcement");
    for node in [&a, &b, &c] {
        until_status(node, "c", MemberStatus::Stopped).await;
    }
    let mut again = config("c", &[a.addr()]);
    again.bind_addr = c.addr();
    c.shutdown().await;
    for node in [&a, &b] {
        until_status(node, "c", MemberStatus::Stopped).await;
    }
    let c = Gossip::start(again).await.unwrap();
    for node in [&a, &b, &c] {
        until_alive(node, &["a", "b", "c"]).await;
    }
    stop([a, b, c]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_left_can_return() {
    let [a, b, c] = three().await;
    c.leave().await;
    c.shutdown().await;
    for node in [&a, &b] {
        until_status(node, "c", MemberStatus::Left).await;
    }
    let c = start("c", &[a.addr()]).await;
    for node in [&a, &b, &c] {
        until_alive(node, &["a", "b", "c"]).await;
    }
    stop([a, b, c]).await;
}

/// It restarts immediately, while the others still consider the old address alive and reject the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_returns_at_another_address() {
    let [a, b, c] = three().await;
    let before = c.addr();
    c.shutdown().await;
    let c = start("c", &[a.addr()]).await;
    let now = c.addr();
    assert_ne!(now, before);
    for node in [&a, &b] {
        until(node, "c at its new address", |members| {
            members.iter().any(|member| member.name == "c" && member.gossip_addr == now && member.is_alive())
        })
        .await;
    }
    until_alive(&c, &["a", "b", "c"]).await;
    stop([a, b, c]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_returns_at_its_own_port() {
    let [a, b, c] = three().await;
    let mut again = config("c", &[b.addr()]);
    again.bind_addr = c.addr();
    again.tags = Tags::try_from([("run", "2")]).unwrap();
    c.shutdown().await;
    let c = Gossip::start(again).await.expect("a stopped node releases its port");
    for node in [&a, &b] {
        until(node, "c's second run", |members| {
            members
                .iter()
                .any(|member| member.name == "c" && member.is_alive() && member.tags.get("run") == Some("2"))
        })
        .await;
    }
    stop([a, b, c]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_rejoins_by_its_stored_addresses() {
    let [seed, b, c] = three().await;
    let mut again = config("c", &[seed.addr()]);
    again.known_addrs = [&seed, &b].map(|node| node.addr().to_string()).into();
    stop([seed, c]).await;
    until_alive(&b, &["b"]).await;
    let c = Gossip::start(again).await.unwrap();
    for node in [&b, &c] {
        until_alive(node, &["b", "c"]).await;
    }
    stop([b, c]).await;
}

/// Joining is retried until another member is found.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_start_before_its_seed() {
    let mut unused = config("unused", &[]);
    unused.bind_addr = "127.0.0.1:0".parse().unwrap();
    let unused = Gossip::start(unused).await.unwrap();
    let seed_addr = unused.addr();
    unused.shutdown().await;
    let mut early = config("b", &[]);
    early.start_join_addrs = vec![
        "no-such-host.invalid:1".to_owned(),
        "no port".to_owned(),
        format!("localhost:{}", seed_addr.port()),
    ];
    let b = Gossip::start(early).await.unwrap();
    until_alive(&b, &["b"]).await;
    let mut seed = config("seed", &[]);
    seed.bind_addr = seed_addr;
    let seed = Gossip::start(seed).await.unwrap();
    for node in [&seed, &b] {
        until_alive(node, &["b", "seed"]).await;
    }
    stop([seed, b]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_reaches_no_seed_logs_the_reasons() {
    record_errors();
    // The port is reserved, so nothing listens there.
    let mut config = config("b", &["127.0.0.1:1".parse().unwrap()]);
    config.start_join_addrs.push("no port".to_owned());
    config.timing.join_backoff_max = Duration::from_millis(10);
    let node = Gossip::start(config).await.unwrap();
    until_logged(&["no other node answers", "127.0.0.1:1: ", "no port: "]).await;
    stop([node]).await;
}

/// A cluster that was partitioned or started in two parts merges: members keep looking for missing seeds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_parts_of_a_cluster_merge() {
    let unused = start("unused", &[]).await;
    let late_addr = unused.addr();
    unused.shutdown().await;
    let a = start("a", &[]).await;
    let b = start("b", &[a.addr(), late_addr]).await;
    until_alive(&b, &["a", "b"]).await;
    let mut late = config("c", &[]);
    late.bind_addr = late_addr;
    let c = Gossip::start(late).await.unwrap();
    let d = start("d", &[c.addr()]).await;
    for node in [&a, &b, &c, &d] {
        until_alive(node, &["a", "b", "c", "d"]).await;
    }
    stop([a, b, c, d]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_duplicate_name_is_reported_and_does_not_disturb_the_cluster() {
    record_errors();
    let [a, b, c] = three().await;
    let duplicate = start("c", &[a.addr(), b.addr()]).await;
    until_logged(&["another live node has the same name", &format!("conflicting_addr={}", c.addr())]).await;
    until_alive(&duplicate, &["a", "b", "c"]).await;
    // Updates are still disseminated, and the first holder keeps the name.
    let tags = Tags::try_from([("after", "the duplicate")]).unwrap();
    c.set_tags(tags.clone()).await.unwrap();
    for node in [&a, &b] {
        until(node, "the first c, with new tags", |members| {
            members
                .iter()
                .any(|m| m.name == "c" && m.is_alive() && m.gossip_addr == c.addr() && m.tags == tags)
        })
        .await;
    }
    // After the first node is gone, the other one takes the name.
    c.shutdown().await;
    for node in [&a, &b] {
        until(node, "the other c", |members| {
            members.iter().any(|m| m.name == "c" && m.is_alive() && m.gossip_addr == duplicate.addr())
        })
        .await;
    }
    stop([a, b, duplicate]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_another_key_is_excluded_and_logs_the_reason() {
    record_errors();
    let [a, b, c] = three().await;
    let mut config = config("stranger", &[a.addr()]);
    config.keys = GossipKey::from_bytes(&[8; 32]).unwrap().into();
    let stranger = Gossip::start(config).await.unwrap();
    // A node with the right key can join while the other keeps trying, even through the other's address.
    let d = start("d", &[stranger.addr(), c.addr()]).await;
    for node in [&a, &b, &c, &d] {
        until_alive(node, &["a", "b", "c", "d"]).await;
        assert_eq!(node.members().len(), 4);
    }
    until_logged(&["the cluster uses another key", &format!("peer={}", a.addr())]).await;
    assert_eq!(stranger.members().len(), 1);
    stop([a, b, c, d, stranger]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_rotated_by_rings() {
    let old = key();
    let new = GossipKey::from_bytes(&[9; 16]).unwrap();
    let ring = |first: &GossipKey, second: &GossipKey| {
        GossipKeyRing::from(first.clone()).with_secondary(second.clone())
    };
    let a = start("a", &[]).await;
    let mut second = config("b", &[a.addr()]);
    second.keys = ring(&old, &new).unwrap();
    let b = Gossip::start(second).await.unwrap();
    until_alive(&a, &["a", "b"]).await;
    a.shutdown().await;

    let mut third = config("c", &[b.addr()]);
    third.keys = ring(&new, &old).unwrap();
    let c = Gossip::start(third).await.unwrap();
    for node in [&b, &c] {
        until_alive(node, &["b", "c"]).await;
    }
    let tags = Tags::try_from([("by", "datagram")]).unwrap();
    c.set_tags(tags.clone()).await.unwrap();
    until(&b, "c's tags", |members| members.iter().any(|m| m.name == "c" && m.tags == tags)).await;
    stop([b, c]).await;
}

/// Replaces the key file atomically. The first key encrypts.
fn write_keys(path: &Path, keys: &[&GossipKey]) {
    let new = path.with_extension("new");
    let mut ring = GossipKeyRing::from(keys[0].clone());
    for key in &keys[1..] {
        ring = ring.with_secondary((*key).clone()).unwrap();
    }
    ring.write_file(&new).unwrap();
    std::fs::rename(new, path).unwrap();
}

/// Checks that updates are received in both directions.
async fn exchange_tags(a: &Gossip, b: &Gossip, value: &str) {
    for (sender, receiver) in [(a, b), (b, a)] {
        let name = sender.local().name;
        let tags = Tags::try_from([("tag", value)]).unwrap();
        sender.set_tags(tags.clone()).await.unwrap();
        until(receiver, value, |members| members.iter().any(|m| m.name == name && m.tags == tags)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_rotated_while_gossip_runs() {
    let dir = tempfile::tempdir().unwrap();
    let old = key();
    let new = GossipKey::from_bytes(&[9; 32]).unwrap();
    let file = |name: &str| dir.path().join(name);
    let node = |name: &str, join: &[SocketAddr]| {
        write_keys(&file(name), &[&old]);
        let mut config = config(name, join);
        config.key_file = Some(file(name));
        Gossip::start(config)
    };
    let a = node("a", &[]).await.unwrap();
    let b = node("b", &[a.addr()]).await.unwrap();
    until_alive(&a, &["a", "b"]).await;
    let steps: [&[&GossipKey]; 3] = [&[&old, &new], &[&new, &old], &[&new]];
    for (step, keys) in steps.iter().enumerate() {
        for (name, node) in [("a", &a), ("b", &b)] {
            write_keys(&file(name), keys);
            node.reload_keys();
        }
        exchange_tags(&a, &b, &format!("step {step}")).await;
    }
    // An invalid file changes nothing.
    std::fs::write(file("a"), "no key").unwrap();
    a.reload_keys();
    exchange_tags(&a, &b, "still").await;
    // A node with only the old key is now excluded, and one with only the new key can join.
    let mut late = config("late", &[a.addr()]);
    late.keys = old.into();
    let late = Gossip::start(late).await.unwrap();
    let mut newcomer = config("new", &[a.addr()]);
    newcomer.keys = new.into();
    let newcomer = Gossip::start(newcomer).await.unwrap();
    until_alive(&a, &["a", "b", "new"]).await;
    assert_eq!(late.members().len(), 1);
    stop([a, b, late, newcomer]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_configurations_are_rejected() {
    let refused = Gossip::start(config("", &[])).await.unwrap_err();
    assert!(matches!(refused, StartError::Name { .. }), "{refused}");
    let refused = Gossip::start(config(&"n".repeat(129), &[])).await.unwrap_err();
    assert!(matches!(refused, StartError::Name { .. }), "{refused}");

    let a = start("a", &[]).await;
    let taken = GossipConfig::new("b", a.addr(), key());
    let refused = Gossip::start(taken).await.unwrap_err();
    assert!(matches!(refused, StartError::Bind { .. }), "{refused}");
    a.shutdown().await;
}

/// The sockets of a dropped node are closed, and the others see a failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_node_is_reported_failed() {
    let [a, b, c] = three().await;
    drop(c);
    until_status(&a, "c", MemberStatus::Failed).await;
    stop([a, b]).await;
}

/// Other members see the advertised address, with the bound port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advertised_address_is_seen() {
    let a = start("a", &[]).await;
    let mut everywhere = config("b", &[a.addr()]);
    everywhere.bind_addr = "0.0.0.0:0".parse().unwrap();
    everywhere.advertise_addr = Some("127.0.0.1:0".parse().unwrap());
    let b = Gossip::start(everywhere).await.unwrap();
    assert_ne!(b.addr().port(), 0);
    until(&a, "b's address", |members| members.iter().any(|m| m.name == "b" && m.gossip_addr == b.addr()))
        .await;
    timeout(Duration::from_secs(30), stop([a, b])).await.unwrap();
}
