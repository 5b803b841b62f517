use futures::FutureExt;
use varve_api::v1::{self, Server, ServerState};

use super::channels::CALLS_PER_CONNECTION_MAX;
use super::*;
use crate::metadata::MetadataCache;

fn resolver(address: &str) -> Resolver {
    Resolver::new(&address.parse().expect("a valid address"), ClientBuilder::new())
}

/// Servers with ids from 0. `!` marks a dead server, `-` a draining one.
fn servers(addrs: &[&str]) -> GetServersResponse {
    let server = |(id, addr): (usize, &&str)| {
        let mut server = Server { id: id as u64, alive: !addr.starts_with('!'), ..Server::default() };
        let is_draining = addr.starts_with('-');
        server.set_state(if is_draining { ServerState::Draining } else { ServerState::Active });
        server.rpc_addr = addr.trim_start_matches(['!', '-']).into();
        server
    };
    let servers = addrs.iter().enumerate().map(server).collect();
    GetServersResponse { servers, cluster_id: "ours".into(), ..Default::default() }
}

/// A resolver that knows these servers.
fn knowing(addrs: &[&str]) -> Resolver {
    let resolver = resolver("seed:9");
    resolver.update(&servers(addrs), "seed:9");
    resolver
}

/// A partition with `replicas` replicas on the first servers, led by the first.
fn placement(replicas: u64) -> Placement {
    let name = varve_types::TopicName::new("events").expect("a valid name");
    let partition =
        v1::Partition { leader: Some(0), replicas: (0..replicas).collect(), ..v1::Partition::default() };
    let topic = v1::Topic { partitions: vec![partition], ..v1::Topic::default() };
    MetadataCache::default().insert(&name, &topic).partitions[0].clone()
}

fn text(servers: &PartitionServers) -> (Option<&str>, Vec<&str>) {
    let followers = servers.followers.iter().map(|follower| &*follower.addr).collect();
    (servers.leader.as_ref().map(|leader| &*leader.addr), followers)
}

fn unreachable() -> ApiError {
    ApiError::new(Reason::Unreachable, "injected fault")
}

/// Fails one server after the other, and returns their order.
async fn selected(resolver: &Resolver, times: usize) -> Vec<String> {
    let mut addrs = Vec::new();
    for _ in 0..times {
        let addr = resolver.any_server().await;
        addrs.push(addr.to_string());
        resolver.switch_from(&addr);
    }
    addrs
}

#[tokio::test]
async fn keeps_the_same_server_until_it_fails() {
    let resolver = resolver("127.0.0.1:1,127.0.0.1:2");
    assert_eq!(&*resolver.any_server().await, "127.0.0.1:1");
    resolver.switch_from(&"127.0.0.1:2".into());
    assert_eq!(&*resolver.any_server().await, "127.0.0.1:1");
    assert_eq!(selected(&resolver, 3).await, ["127.0.0.1:1", "127.0.0.1:1", "127.0.0.1:2"]);
}

#[tokio::test]
async fn members_in_service_come_first_and_seeds_last() {
    let resolver = resolver("127.0.0.1:9");
    resolver.update(&servers(&["a:1", "!b:1", "-c:1", "d:1"]), "127.0.0.1:9");
    let mut addrs = selected(&resolver, 5).await;
    addrs[..2].sort();
    addrs[2..4].sort();
    assert_eq!(addrs, ["a:1", "d:1", "b:1", "c:1", "127.0.0.1:9"]);
    assert!(["a:1", "d:1"].contains(&&*resolver.any_server().await), "the rotation restarts");
}

#[tokio::test]
async fn switch_from_reports_untried_servers() {
    let resolver = resolver("127.0.0.1:1,127.0.0.1:2");
    let first = resolver.any_server().await;
    assert!(resolver.switch_from(&first));
    let second = resolver.any_server().await;
    assert!(!resolver.switch_from(&second));
    resolver.continue_with(&second);
    assert!(resolver.switch_from(&second), "the first may work again");
}

#[tokio::test]
async fn drops_the_channels_of_removed_servers() {
    let resolver = knowing(&["a:1", "b:1"]);
    let a: Arc<str> = "a:1".into();
    let b: Arc<str> = "b:1".into();
    let (_, _call_of_a) = resolver.begin_call(&a).expect("a valid address");
    let (_, _call_of_b) = resolver.begin_call(&b).expect("a valid address");
    resolver.update(&servers(&["a:1", "c:1"]), "a:1");
    let open_channels: Vec<_> = resolver.state().channels.keys().cloned().collect();
    assert_eq!(open_channels, [a]);
}

#[tokio::test]
async fn each_consumer_reads_on_its_own_connections() {
    let resolver = knowing(&["a:1"]);
    let a: Arc<str> = "a:1".into();
    let begin = |consumer: &Arc<ReadAhead>| resolver.begin_read(&a, consumer).expect("a valid address").1;
    let connections = || resolver.state().channels[&a].counts().1;
    let first = Arc::default();
    let second = Arc::default();
    drop((begin(&first), begin(&first)));
    assert_eq!(connections(), 1);
    drop(begin(&second));
    assert_eq!(connections(), 2);
    let calls: Vec<_> = (0..=CALLS_PER_CONNECTION_MAX).map(|_| begin(&first)).collect();
    assert_eq!(connections(), 3, "a server limits the calls on a connection");
    drop((calls, first, second));
    drop(begin(&Arc::default()));
    assert!(connections() < 3, "it takes over the connections of one consumer, and closes the others");
}

#[tokio::test]
async fn counts_outstanding_calls() {
    let resolver = knowing(&["a:1", "b:1"]);
    let outstanding = || resolver.servers_of(&placement(2), &[]).followers[0].outstanding;
    let (_, first) = resolver.begin_call(&"b:1".into()).expect("a valid address");
    let (_, second) = resolver.begin_call(&"b:1".into()).expect("a valid address");
    assert_eq!(outstanding(), 2);
    drop(first);
    assert_eq!(outstanding(), 1);
    drop(second);
    assert_eq!(outstanding(), 0);
}

#[tokio::test]
async fn opens_another_connection_while_the_first_has_many_calls() {
    let resolver = knowing(&["a:1"]);
    let addr: Arc<str> = "a:1".into();
    let begin = || resolver.begin_call(&addr).expect("a valid address").1;
    let connections = || resolver.state().channels[&addr].counts().0;
    let mut calls: Vec<_> = (0..CALLS_PER_CONNECTION_MAX).map(|_| begin()).collect();
    assert_eq!(connections(), 1);
    calls.push(begin());
    assert_eq!(connections(), 2);
    assert_eq!(resolver.state().channels[&addr].outstanding(), calls.len());
    drop(calls);
    drop(begin());
    assert_eq!(connections(), 2, "the connections are used again");
}

#[tokio::test]
async fn offers_available_replicas_or_else_all() {
    let offered = |addrs: &[&str], avoided: &[&str]| {
        let avoided: Vec<_> = avoided.iter().map(|addr| (*addr).into()).collect();
        let servers = knowing(addrs).servers_of(&placement(3), &avoided);
        let (leader, followers) = text(&servers);
        format!("{}|{}", leader.unwrap_or_default(), followers.join(" "))
    };
    assert_eq!(offered(&["a:1", "b:1", "c:1"], &[]), "a:1|b:1 c:1");
    assert_eq!(offered(&["a:1", "!b:1", "c:1"], &[]), "a:1|c:1");
    assert_eq!(offered(&["!a:1", "b:1", "-c:1"], &[]), "|b:1");
    assert_eq!(offered(&["!a:1", "!b:1", "-c:1"], &["c:1"]), "a:1|b:1", "the report may be wrong");
    assert_eq!(offered(&["a:1", "b:1", "c:1"], &["b:1", "c:1"]), "a:1|");
    assert_eq!(offered(&["a:1", "b:1", "c:1"], &["a:1", "b:1", "c:1"]), "a:1|b:1 c:1");
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_server_is_not_read_for_a_while() {
    let resolver = knowing(&["a:1", "b:1", "c:1"]);
    let followers = || text(&resolver.servers_of(&placement(3), &[])).1.len();
    resolver.begin_call(&"b:1".into()).expect("a valid address");
    resolver.record_result("b:1", Some(&ApiError::new(Reason::OffsetTrimmed, "not a connection error")));
    assert_eq!(followers(), 2);
    resolver.record_result("b:1", Some(&unreachable()));
    assert_eq!(followers(), 1);
    resolver.record_result("b:1", None);
    assert_eq!(followers(), 2);
    resolver.record_result("b:1", Some(&unreachable()));
    tokio::time::advance(std::time::Duration::from_secs(10)).await;
    assert_eq!(followers(), 2);
}

#[tokio::test]
async fn follows_an_address_change() {
    let resolver = knowing(&["a:1", "b:1"]);
    let leader = || resolver.leader_of(&placement(2));
    assert_eq!(leader().as_deref(), Some("a:1"));
    resolver.update(&servers(&["a:2", "b:1"]), "b:1");
    assert_eq!(leader().as_deref(), Some("a:2"));
}

#[tokio::test]
async fn a_single_server_is_called_at_the_address_that_was_connected_to() {
    let single = knowing(&["a:1"]);
    assert_eq!(&*single.connected_addr("a:1"), "seed:9");
    assert_eq!(&*single.connected_addr("lost:1"), "lost:1", "another server");
    assert_eq!(&*knowing(&["a:1", "b:1"]).connected_addr("a:1"), "a:1");
}

#[tokio::test]
async fn other_responses_only_add_servers_while_watching() {
    let resolver = knowing(&["a:2", "b:1"]);
    resolver.state().is_watched = true;
    resolver.update(&servers(&["a:1", "b:1", "c:1"]), "b:1");
    let servers = resolver.servers_of(&placement(3), &[]);
    assert_eq!(text(&servers), (Some("a:2"), vec!["b:1", "c:1"]));
}

#[tokio::test]
async fn server_down_resolves_for_servers_that_were_alive() {
    let resolver = knowing(&["a:1", "b:1", "!c:1"]);
    let down = |addr: &str| resolver.server_down(&addr.into());
    let a = down("a:1");
    let b = down("b:1");
    let c = down("c:1");
    let leaves = resolver.server_leaving(&"b:1".into());
    tokio::pin!(a, b, c, leaves);
    resolver.update(&servers(&["!a:1", "-b:1", "!c:1"]), "b:1");
    assert!(a.as_mut().now_or_never().is_some());
    assert!(b.as_mut().now_or_never().is_none());
    assert!(leaves.as_mut().now_or_never().is_some());
    assert!(c.as_mut().now_or_never().is_none(), "it was already reported dead");
}

#[tokio::test]
async fn ignores_a_server_of_another_cluster() {
    let resolver = resolver("127.0.0.1:9");
    drop(resolver.any_server().await);
    resolver.update(&servers(&["a:1", "b:1"]), "127.0.0.1:9");
    let theirs = GetServersResponse { cluster_id: "theirs".into(), ..servers(&["x:1", "y:1"]) };
    resolver.update(&theirs, "a:1");
    let watched = resolver.apply(&theirs, "a:1", ListSource::Watch);
    watched.expect_err("another server is watched next");
    assert!(!resolver.is_watched());
    assert_eq!(resolver.leader_of(&placement(2)).as_deref(), Some("a:1"));
    resolver.update(&theirs, "127.0.0.1:9");
    assert_eq!(resolver.leader_of(&placement(2)).as_deref(), Some("x:1"), "seeds are trusted");
}

#[tokio::test]
async fn follows_a_seed_to_a_new_cluster_after_an_outage() {
    let seed = "127.0.0.1:9";
    let resolver = resolver(seed);
    drop(resolver.any_server().await);
    resolver.update(&servers(&[seed]), seed);
    assert_eq!(selected(&resolver, 2).await, [seed, seed]);
    let server = resolver.any_server().await;
    let created = GetServersResponse { cluster_id: "new".into(), ..servers(&[seed]) };
    resolver.apply(&created, &server, ListSource::Watch).expect("the user has named this server");
    assert_eq!(resolver.members().cluster_id, "new");
}
