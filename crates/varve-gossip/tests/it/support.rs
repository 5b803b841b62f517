//! Nodes on loopback, and functions that wait for what they see.

use std::fmt::{Debug, Write};
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};
use varve_gossip::{Gossip, GossipConfig, GossipKey, GossipTiming, Member, MemberStatus, Membership};

/// Limit for all expected events. Generous, for busy machines.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// A key for tests.
pub(crate) fn key() -> GossipKey {
    GossipKey::from_bytes(&[7; 32]).unwrap()
}

/// Port 0 on a loopback address that no other node has. After the node stops, no other socket takes its port: a test
/// can bind it again, and messages for the stopped node do not reach a node of another test. Outside of Linux there is
/// only 127.0.0.1.
fn own_addr() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    if !cfg!(target_os = "linux") {
        return SocketAddr::from(([127, 0, 0, 1], 0));
    }
    let [high, low] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let process = u8::try_from(1 + std::process::id() % 254).unwrap();
    SocketAddr::from(([127, process, high, low], 0))
}

/// A node with its own address and these seeds.
pub(crate) fn config(name: &str, join: &[SocketAddr]) -> GossipConfig {
    let mut config = GossipConfig::new(name, own_addr(), key());
    config.start_join_addrs = join.iter().map(SocketAddr::to_string).collect();
    config.timing = GossipTiming {
        exchange_interval: Duration::from_secs(1),
        rejoin_interval: Duration::from_secs(1),
        ..GossipTiming::default()
    };
    config
}

/// Starts a node.
pub(crate) async fn start(name: &str, join: &[SocketAddr]) -> Gossip {
    Gossip::start(config(name, join)).await.unwrap()
}

/// Waits until a node sees the wanted members.
pub(crate) async fn until(node: &dyn Membership, what: &str, wanted: impl Fn(&[Member]) -> bool) {
    let mut changes = node.changes();
    let seen = async {
        while !wanted(&node.members()) {
            changes.changed().await.unwrap();
        }
    };
    if timeout(DEADLINE, seen).await.is_err() {
        panic!("{} does not see {what}, but {:#?}", node.local().name, node.members());
    }
}

/// Waits until a node sees exactly these members alive.
pub(crate) async fn until_alive(node: &dyn Membership, names: &[&str]) {
    until(node, &format!("{names:?} alive"), |members| {
        members
            .iter()
            .filter(|member| member.is_alive())
            .map(|member| member.name.as_str())
            .eq(names.iter().copied())
    })
    .await;
}

/// Waits until a node sees a member with this status.
pub(crate) async fn until_status(node: &dyn Membership, name: &str, status: MemberStatus) {
    until(node, &format!("{name} {status}"), |members| {
        members.iter().any(|member| member.name == name && member.status == status)
    })
    .await;
}

/// Three nodes that see each other. The first is the seed.
pub(crate) async fn three() -> [Gossip; 3] {
    let a = start("a", &[]).await;
    let b = start("b", &[a.addr()]).await;
    let c = start("c", &[a.addr()]).await;
    for node in [&a, &b, &c] {
        until_alive(node, &["a", "b", "c"]).await;
    }
    [a, b, c]
}

/// Stops all nodes.
pub(crate) async fn stop(nodes: impl IntoIterator<Item = Gossip>) {
    for node in nodes {
        node.shutdown().await;
    }
}

/// The errors and warnings that the nodes of this process have logged, each with its fields.
static ERRORS: LazyLock<watch::Sender<Vec<String>>> = LazyLock::new(watch::Sender::default);

/// Stores errors and warnings in [`ERRORS`].
struct ErrorLog;

impl Subscriber for ErrorLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN && metadata.target().starts_with("varve_gossip")
    }

    fn event(&self, event: &Event<'_>) {
        let mut error = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| write!(error, "{field}={value:?} ").unwrap());
        ERRORS.send_modify(|errors| errors.push(error));
    }

    // Spans are ignored.
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Records the errors and warnings that nodes log from now on, for [`until_logged`].
pub(crate) fn record_errors() {
    // Fails if another test has called it before.
    tracing::subscriber::set_global_default(ErrorLog).ok();
}

/// Waits until a node has logged an error or warning that contains all these texts.
pub(crate) async fn until_logged(texts: &[&str]) {
    let mut errors = ERRORS.subscribe();
    let is_wanted = |error: &String| texts.iter().all(|text| error.contains(text));
    let logged = errors.wait_for(|errors| errors.iter().any(is_wanted));
    if timeout(DEADLINE, logged).await.is_err() {
        panic!("no error or warning contains {texts:?}: {:#?}", *ERRORS.borrow());
    }
}
