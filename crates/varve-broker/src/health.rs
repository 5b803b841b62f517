//! The health of this node: a few checks, which health services and probes report.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use varve_replica::Partition;

use crate::cluster::{ClusterView, next_change};
use crate::limits::CHECK_INTERVAL;
use crate::local_topics::{LocalTopics, Replica, ReplicaChanges, has_other_voters};

/// How long the node may know no leader before the check fails. Elections take less.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// One check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Its name in probes and metrics.
    pub name: &'static str,
    problem: Option<Arc<str>>,
    /// Whether the node is not ready while the check fails.
    is_required: bool,
}

impl Check {
    /// Whether it has passed.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.problem.is_none()
    }

    /// The description of the problem, if the check has failed.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }
}

/// The results of all checks at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checks([Check; 7]);

/// The node belongs to a cluster, and has started.
const STARTED: usize = 0;
/// The node reaches a leader.
const CONNECTED: usize = 1;
/// Nothing has failed that needs a restart, such as a write to the disk.
const STORAGE: usize = 2;
/// The disk has free space.
const DISK: usize = 3;
/// All replicas are open and undamaged.
const REPLICAS: usize = 4;
/// The replicas have what was committed before the node's start, and those of a lost disk have been replaced.
const CURRENT: usize = 5;
/// The node is not about to stop.
const SERVING: usize = 6;

impl Checks {
    fn starting() -> Self {
        let check = |name, is_required| Check { name, problem: None, is_required };
        let mut checks = [
            check("started", true),
            check("connected", true),
            check("storage", true),
            check("disk", false),
            check("replicas", false),
            check("current", true),
            check("serving", true),
        ];
        let problem = "it is starting: it waits for a cluster or the controller";
        checks[STARTED].problem = Some(problem.into());
        Self(checks)
    }

    /// Every check.
    #[must_use]
    pub fn all(&self) -> &[Check] {
        &self.0
    }

    /// Whether clients should use the node.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.0.iter().all(|check| check.is_ok() || !check.is_required)
    }

    /// Whether the node has started.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.0[STARTED].is_ok()
    }

    /// Whether the node's storage works. If not, only a restart helps.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.0[STORAGE].is_ok()
    }

    /// Whether the node accepts records.
    #[must_use]
    pub fn accepts_records(&self) -> bool {
        self.is_ready() && self.0[DISK].is_ok()
    }

    /// Whether all replicas of the node are open and undamaged.
    #[must_use]
    pub fn has_all_replicas(&self) -> bool {
        self.has_started() && self.0[REPLICAS].is_ok()
    }
}

/// The health of the node. A clone is another handle.
#[derive(Clone, Debug)]
pub struct NodeHealth(Arc<watch::Sender<Checks>>);

impl Default for NodeHealth {
    /// A node that is starting.
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(Checks::starting())))
    }
}

impl NodeHealth {
    /// The checks as they are now.
    #[must_use]
    pub fn now(&self) -> Checks {
        self.0.borrow().clone()
    }

    /// Notifies of changes.
    #[must_use]
    pub fn follow(&self) -> watch::Receiver<Checks> {
        self.0.subscribe()
    }

    /// Marks the node as started.
    pub fn set_started(&self) {
        self.set(STARTED, None);
    }

    /// Sets the number of replicas that lack records which were committed while the node was down. The node is ready
    /// once it is 0.
    pub(crate) fn set_unready_replicas(&self, replicas: usize) {
        let problem = format!(
            "{replicas} replicas lack records that were committed while the node was down: they are catching up, are damaged, or could not be opened"
        );
        self.set(CURRENT, (replicas > 0).then_some(problem.as_str()));
    }

    /// Sets the number of partitions that lack a replica because this node has lost its disk. The node is not ready
    /// until [`Self::set_unready_replicas`] is called.
    pub(crate) fn set_replacing(&self, partitions: usize) {
        let problem = format!(
            "{partitions} partitions lack a replica because this server has lost its disk: do not stop another server"
        );
        self.set(CURRENT, Some(&problem));
    }

    /// Marks the node as about to stop.
    pub fn set_stopping(&self) {
        self.set(SERVING, Some("it is stopping: use another server"));
    }

    /// Marks the node as failed: it cannot continue, for this reason.
    pub fn set_failed(&self, reason: &str) {
        self.set(STORAGE, Some(reason));
    }

    fn set(&self, check: usize, problem: Option<&str>) {
        self.0.send_if_modified(|Checks(checks)| {
            let current = &mut checks[check].problem;
            let is_new = current.as_deref() != problem;
            if is_new {
                *current = problem.map(Arc::from);
            }
            is_new
        });
    }

    /// Keeps the checks of the leaders, disk and replicas of this node up to date. Never returns.
    pub(crate) async fn run(self, view: ClusterView, topics: LocalTopics, changes: ReplicaChanges) {
        tokio::join!(self.check_node(view, topics.clone()), self.check_replicas(topics, changes));
    }

    async fn check_node(&self, view: ClusterView, topics: LocalTopics) {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_led = Instant::now();
        loop {
            ticks.tick().await;
            if knows_leader(&view, &topics) {
                last_led = Instant::now();
            }
            let is_leaderless = last_led.elapsed() >= LEADERLESS_MAX;
            let problem = "it reaches no leader: most servers have failed, or it is cut off from them";
            self.set(CONNECTED, is_leaderless.then_some(problem));
            let problem = "its disk is full: it accepts no records, and serves reads";
            self.set(DISK, view.metadata.is_disk_full().then_some(problem));
        }
    }

    async fn check_replicas(&self, topics: LocalTopics, mut changes: ReplicaChanges) {
        let mut published = topics.follow();
        loop {
            published.borrow_and_update();
            let (unopened, damaged) = count_faulty(&topics);
            let problem = format!(
                "{unopened} replicas could not be opened, {damaged} are damaged: the log of this server names them"
            );
            self.set(REPLICAS, (unopened + damaged > 0).then_some(problem.as_str()));
            tokio::select! {
                () = changes.next() => {}
                () = next_change(&mut published) => {}
            }
        }
    }
}

/// Whether the node knows the leader of the controller, or of a partition that other nodes replicate too. If not, most
/// of the others have failed, or this node is cut off from them, and clients should use another one.
///
/// The leader of the controller alone is not decisive, because partitions continue without it. The check `started`
/// requires it after a restart.
fn knows_leader(view: &ClusterView, topics: &LocalTopics) -> bool {
    let is_led = |replica: &Partition| replica.progress().leader.is_some() && has_other_voters(replica);
    view.controller_leader().is_some()
        || topics.all().values().any(|topic| topic.open_replicas().any(|(_, replica)| is_led(replica)))
}

/// How many replicas could not be opened, and how many are damaged.
fn count_faulty(topics: &LocalTopics) -> (usize, usize) {
    let mut unopened = 0;
    let mut damaged = 0;
    for topic in topics.all().values() {
        for (_, _, replica) in topic.replicas() {
            match replica {
                Replica::Failed(_) => unopened += 1,
                Replica::Open(partition) if partition.damage().is_some() => damaged += 1,
                Replica::Open(_) | Replica::Elsewhere => {}
            }
        }
    }
    (unopened, damaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, until, within};

    #[test]
    fn node_is_ready_from_its_start_until_it_stops() {
        let health = NodeHealth::default();
        assert!(!health.now().is_ready() && !health.now().has_started() && health.now().is_alive());
        health.set_started();
        assert!(health.now().is_ready() && health.now().accepts_records());
        health.set_stopping();
        assert!(!health.now().is_ready() && health.now().has_started());
    }

    #[test]
    fn node_is_ready_after_the_initial_sync_of_its_replicas() {
        let health = NodeHealth::default();
        health.set_unready_replicas(2);
        health.set_started();
        assert!(health.now().has_started() && !health.now().is_ready());
        health.set_unready_replicas(0);
        assert!(health.now().is_ready());
    }

    #[test]
    fn node_with_a_full_disk_serves_reads() {
        let health = NodeHealth::default();
        health.set_started();
        health.set(DISK, Some("full"));
        let checks = health.now();
        assert!(checks.is_ready() && !checks.accepts_records() && checks.has_all_replicas());
        health.set(REPLICAS, Some("1 is damaged"));
        assert!(health.now().is_ready() && !health.now().has_all_replicas());
    }

    #[tokio::test]
    async fn followers_are_notified_of_changes_only() {
        let health = NodeHealth::default();
        let mut changes = health.follow();
        health.set_started();
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        health.set_started();
        assert!(!changes.has_changed().unwrap());
    }

    #[tokio::test]
    async fn node_is_connected_while_any_replicated_partition_has_a_leader() {
        let cluster = TestCluster::start(3).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        within(broker.view.metadata.stop()).await;
        assert_eq!(broker.view.controller_leader(), None);
        let is_connected = || knows_leader(&broker.view, &broker.topics.local);
        until("the partition has a leader", async || is_connected().then_some(())).await;
        cluster.network.isolate(broker.view.this());
        until("the node is cut off", async || (!is_connected()).then_some(())).await;
    }

    #[tokio::test]
    async fn leader_without_followers_can_be_cut_off() {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic("events", 1).await;
        let broker = cluster.any();
        assert!(knows_leader(&broker.view, &broker.topics.local), "it leads the controller");
        within(broker.view.metadata.stop()).await;
        let leads = async || broker.reachable_leaders().contains(&broker.view.this()).then_some(());
        until("the node leads the partition", leads).await;
        assert!(!knows_leader(&broker.view, &broker.topics.local));
    }
}
