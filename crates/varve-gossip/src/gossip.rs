//! Cluster membership by gossip, using serf.

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use memberlist_core::delegate::EventDelegate;
use memberlist_core::error::Error as MemberlistError;
use serf::error::Error as SerfError;
use serf::event::{EventProducer, EventSubscriber};
use serf::net::error::NetTransportError;
use serf::types::SmolStr;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time;

use crate::config::NAME_BYTES_MAX;
use crate::joiner::Joiner;
use crate::key_mismatch::KeyMismatchDetector;
use crate::key_reload::KeyReloader;
use crate::member_table::MemberTable;
use crate::name_conflict::NameConflictDetector;
use crate::serf_options::{self, SerfDelegate, SerfNode, SerfTransport};
use crate::tags::{DEPARTURE_KEY, LEFT, STOPPED};
use crate::{GossipConfig, Member, MemberStatus, Membership, SetTagsError, Tags};

/// Limit of attempts to find a port that is free for TCP and UDP.
const PORT_TRIES_MAX: usize = 16;

/// Limit for announcing a stop: a change of the tags that is in progress, and the announcement itself, each take two
/// seconds at most, unless serf hangs.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Limit for leaving: three broadcasts of at most two seconds, and one second to disseminate them.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(8);

/// Limit for stopping. Tasks that are still running then end with the process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which the member table is compared with serf's state, in addition to its events: serf sends
/// none for a member that is leaving.
const MEMBER_TABLE_INTERVAL: Duration = Duration::from_millis(250);

/// Limit of attempts to publish tags. Memberlist drops new tags but reports success if the node refutes a
/// suspicion at the same moment: the refutation repeats the old tags under a newer incarnation. An attempt that fails
/// in this way returns at once.
const SET_TAGS_TRIES: usize = 10;

/// Limit of queued serf events. A dedicated task drains them, because serf holds locks while it sends.
const EVENTS_QUEUED_MAX: usize = 64;

/// A gossip member. It participates from [`Gossip::start`] until [`Membership::shutdown`], or until it is
/// dropped.
pub struct Gossip {
    /// The local member at its start.
    initial_member: Member,
    serf: SerfNode,
    member_table: Arc<MemberTable>,
    /// Triggers a check of the key file.
    check_keys: Arc<Notify>,
    /// Whether a stop or leave was announced. Another change of the tags would revoke that. The lock is held during
    /// each change of the tags, so that the last one wins.
    departure_announced: tokio::sync::Mutex<bool>,
    stop: watch::Sender<bool>,
    tasks: Mutex<JoinSet<()>>,
    /// The runtime of serf's tasks.
    runtime: Handle,
}

impl Gossip {
    /// Starts the member. Joining continues in the background, so this succeeds even if no other member is
    /// reachable.
    ///
    /// # Errors
    ///
    /// If the name is invalid, or the node cannot listen.
    pub fn start(config: GossipConfig) -> BoxFuture<'static, Result<Self, StartError>> {
        // Boxed, so that the futures of the callers do not contain the deeply nested ones of serf.
        Self::begin(config).boxed()
    }

    async fn begin(config: GossipConfig) -> Result<Self, StartError> {
        if config.name.is_empty() || config.name.len() > NAME_BYTES_MAX {
            return Err(StartError::Name { name: config.name });
        }
        let name_conflicts = Arc::new(NameConflictDetector::new(SmolStr::new(&config.name)));
        let key_mismatches =
            KeyMismatchDetector::new(serf_options::secrets(&config.keys), config.key_file.clone());
        let (serf, events) = start_serf(&config, &name_conflicts, &key_mismatches).await?;
        let addr = *serf.advertise_node().address();
        name_conflicts.set_local_addr(addr);
        tracing::info!(name = %config.name, %addr, "gossip: started");

        let member_table = Arc::new(MemberTable::new());
        refresh(&serf, &member_table).await;
        let stop = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        let refresh_requested = Arc::new(Notify::new());
        tasks.spawn(until_stopped(&stop, drain_events(events, refresh_requested.clone())).boxed());
        let table_updates = maintain_member_table(serf.clone(), member_table.clone(), refresh_requested);
        tasks.spawn(until_stopped(&stop, table_updates).boxed());
        let joiner = Joiner::new(
            &config,
            addr,
            serf.clone(),
            member_table.clone(),
            name_conflicts,
            key_mismatches.clone(),
        );
        tasks.spawn(until_stopped(&stop, joiner.run()).boxed());
        let check_keys = Arc::new(Notify::new());
        if let Some(file) = config.key_file.clone() {
            let serf = serf.clone();
            let detector = key_mismatches;
            let check_requested = check_keys.clone();
            let reloader = KeyReloader { file, in_use: config.keys.clone(), serf, detector, check_requested };
            tasks.spawn(until_stopped(&stop, reloader.run()).boxed());
        }
        Ok(Self {
            initial_member: Member {
                name: config.name,
                gossip_addr: addr,
                tags: config.tags,
                status: MemberStatus::Alive,
                status_since: time::Instant::now(),
            },
            serf,
            member_table,
            check_keys,
            departure_announced: tokio::sync::Mutex::new(false),
            stop,
            tasks: Mutex::new(tasks),
            runtime: Handle::current(),
        })
    }

    /// The advertised gossip address, with the bound port.
    pub fn addr(&self) -> SocketAddr {
        self.initial_member.gossip_addr
    }

    /// Publishes the tags of this member, and retries until the member table has them. `departure` is [`STOPPED`] or
    /// [`LEFT`] if the member stops or leaves. The caller must hold the lock of `departure_announced`.
    async fn publish_tags(&self, tags: &Tags, departure: Option<&str>) -> Result<(), SetTagsError> {
        for _ in 0..SET_TAGS_TRIES {
            let internal = departure.map(|value| (DEPARTURE_KEY, value));
            let is_sent = match self.serf.set_tags(tags.iter().chain(internal).collect()).await {
                Ok(()) => true,
                Err(SerfError::Memberlist(MemberlistError::NotRunning)) => {
                    return Err(SetTagsError::Stopped);
                }
                Err(error) => {
                    tracing::debug!(%error, "gossip: disseminating new tags is delayed");
                    false
                }
            };
            refresh(&self.serf, &self.member_table).await;
            if !is_sent {
                // The tags are set, but no member has received them in time. The next state exchange disseminates them.
                return Ok(());
            }
            let local = self.local();
            if local.tags == *tags && (departure.is_none() || !local.is_alive()) {
                return Ok(());
            }
            tracing::debug!("gossip: new tags were lost, retrying");
        }
        tracing::error!("gossip: cannot set new tags, other members still see the old ones");
        Ok(())
    }

    /// Announces that this member stops or leaves. Later calls of [`Membership::set_tags`] fail.
    async fn announce(&self, departure_announced: &mut bool, departure: &str) {
        *departure_announced = true;
        let tags = self.local().tags;
        if let Err(error) = self.publish_tags(&tags, Some(departure)).await {
            tracing::debug!(%error, "gossip: cannot announce that this node stops");
        }
    }

    async fn broadcast_leave(&self) {
        let mut departure_announced = self.departure_announced.lock().await;
        self.announce(&mut departure_announced, LEFT).await;
        drop(departure_announced);
        if let Err(error) = self.serf.leave().await {
            tracing::warn!(%error, "gossip: cannot announce that this node leaves");
        }
    }

    fn take_tasks(&self) -> JoinSet<()> {
        std::mem::take(&mut *self.tasks.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Membership for Gossip {
    fn local(&self) -> Member {
        // A day after a member has left, serf forgets it, even if it is the local member.
        let left = || Member { status: MemberStatus::Left, ..self.initial_member.clone() };
        self.member_table.member(&self.initial_member.name).unwrap_or_else(left)
    }

    fn members(&self) -> Vec<Member> {
        self.member_table.members()
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.member_table.changes()
    }

    fn set_tags(&self, tags: Tags) -> BoxFuture<'_, Result<(), SetTagsError>> {
        async move {
            let departure_announced = self.departure_announced.lock().await;
            if *departure_announced {
                return Err(SetTagsError::Stopped);
            }
            self.publish_tags(&tags, None).await
        }
        .boxed()
    }

    fn reload_keys(&self) {
        self.check_keys.notify_one();
    }

    fn announce_stop(&self) -> BoxFuture<'_, ()> {
        async move {
            let announced = async {
                // Checked under the lock, so that a stop never replaces the announcement of a leave in progress.
                let mut departure_announced = self.departure_announced.lock().await;
                if self.local().is_alive() {
                    self.announce(&mut departure_announced, STOPPED).await;
                }
            };
            if time::timeout(ANNOUNCE_TIMEOUT, announced).await.is_err() {
                tracing::warn!("gossip: announcing the stop timed out, other members may report a failure");
            }
        }
        .boxed()
    }

    fn leave(&self) -> BoxFuture<'_, ()> {
        async move {
            if time::timeout(LEAVE_TIMEOUT, self.broadcast_leave()).await.is_err() {
                tracing::warn!("gossip: leaving timed out, other members may report a failure");
            }
            refresh(&self.serf, &self.member_table).await;
        }
        .boxed()
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        async move {
            let mut tasks = self.take_tasks();
            let stopping = async {
                if let Err(error) = self.serf.shutdown().await {
                    tracing::warn!(%error, "gossip: shutdown failed");
                }
                self.stop.send_replace(true);
                while tasks.join_next().await.is_some() {}
            };
            if time::timeout(SHUTDOWN_TIMEOUT, stopping).await.is_err() {
                tracing::warn!("gossip: shutdown timed out");
            }
        }
        .boxed()
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        // Serf's tasks keep each other and the sockets alive until they are stopped. Our tasks must drain its
        // events until then.
        let serf = self.serf.clone();
        let tasks = self.take_tasks();
        self.runtime.spawn(async move {
            serf.shutdown().await.ok();
            drop(tasks);
        });
    }
}

impl fmt::Debug for Gossip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gossip")
            .field("name", &self.initial_member.name)
            .field("addr", &self.addr())
            .finish_non_exhaustive()
    }
}

/// Gossip cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The name is empty or too long.
    #[error("node name `{name}` must have 1 to {NAME_BYTES_MAX} bytes")]
    Name {
        /// The name.
        name: String,
    },
    /// The node cannot listen.
    #[error("gossip cannot listen on {addr} in TCP and UDP: {source}")]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// No address to advertise was found.
    #[error(
        "gossip listens on all addresses and finds no private one to advertise; set the advertised address"
    )]
    NoAddress,
    /// Another error in serf.
    #[error("gossip cannot start: {reason}")]
    Other {
        /// The error of serf.
        reason: String,
    },
}

type Events = EventSubscriber<SerfTransport, SerfDelegate>;

async fn start_serf(
    config: &GossipConfig,
    name_conflicts: &Arc<NameConflictDetector>,
    key_mismatches: &Arc<KeyMismatchDetector>,
) -> Result<(SerfNode, Events), StartError> {
    let any_port = config.bind_addr.port() == 0;
    let mut tries_left = if any_port { PORT_TRIES_MAX } else { 1 };
    loop {
        tries_left -= 1;
        match try_start_serf(config, name_conflicts, key_mismatches).await {
            // Another process took the port after it was found free.
            Err(StartError::Bind { .. }) if tries_left > 0 => {}
            result => return result,
        }
    }
}

async fn try_start_serf(
    config: &GossipConfig,
    name_conflicts: &Arc<NameConflictDetector>,
    key_mismatches: &Arc<KeyMismatchDetector>,
) -> Result<(SerfNode, Events), StartError> {
    let bind_addr = with_free_port(config.bind_addr)?;
    let advertise_addr = config.advertise_addr.map(|mut addr| {
        if addr.port() == 0 {
            addr.set_port(bind_addr.port());
        }
        addr
    });
    let transport = serf_options::transport(&config.name, bind_addr, advertise_addr, key_mismatches.clone());
    let (producer, events) = EventProducer::bounded(EVENTS_QUEUED_MAX);
    let delegate = serf_options::delegate(name_conflicts.clone());
    let started =
        SerfNode::with_event_producer_and_delegate(transport, serf_options::serf(config), producer, delegate)
            .await;
    let serf = started.map_err(start_error)?;
    add_early_members(&serf).await;
    Ok((serf, events))
}

/// Informs serf of members that memberlist met before serf subscribed to it. Memberlist answers peers
/// earlier, and does not report them again.
async fn add_early_members(serf: &SerfNode) {
    let memberlist = serf.memberlist();
    let Some(delegate) = memberlist.delegate() else { return };
    let known = serf.members().await;
    for met in memberlist.online_members().await {
        if known.iter().all(|member| member.node().id() != met.id()) {
            tracing::debug!(name = %met.id(), "gossip: a member joined during the start");
            delegate.notify_join(met).await;
        }
    }
}

/// Replaces port 0 by a port that is currently free for TCP and UDP. Gossip uses the same port for both, and
/// the advertised address is fixed before serf binds.
fn with_free_port(addr: SocketAddr) -> Result<SocketAddr, StartError> {
    if addr.port() != 0 {
        return Ok(addr);
    }
    let failed = |source| StartError::Bind { addr, source };
    let tcp = TcpListener::bind(addr).map_err(failed)?;
    let free = tcp.local_addr().map_err(failed)?;
    UdpSocket::bind(free).map_err(failed)?;
    Ok(free)
}

fn start_error(error: SerfError<SerfTransport, SerfDelegate>) -> StartError {
    use NetTransportError::{ListenPacket, ListenPromised, NoPrivateIP};
    match error {
        SerfError::Memberlist(MemberlistError::Transport(
            ListenPacket(addr, source) | ListenPromised(addr, source),
        )) => StartError::Bind { addr, source },
        SerfError::Memberlist(MemberlistError::Transport(NoPrivateIP)) => StartError::NoAddress,
        other => StartError::Other { reason: other.to_string() },
    }
}

/// Runs a task until it ends or is stopped.
fn until_stopped<T>(stop: &watch::Sender<bool>, task: T) -> impl Future<Output = ()> + use<T>
where
    T: Future<Output = ()>,
{
    let mut stop = stop.subscribe();
    async move {
        tokio::select! {
            () = task => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
    }
}

/// Drains serf's events, and triggers updates of the member table.
async fn drain_events(events: Events, refresh_requested: Arc<Notify>) {
    while events.recv().await.is_ok() {
        refresh_requested.notify_one();
    }
}

/// Keeps the member table up to date with serf's state.
async fn maintain_member_table(
    serf: SerfNode,
    member_table: Arc<MemberTable>,
    refresh_requested: Arc<Notify>,
) {
    let mut ticks = time::interval(MEMBER_TABLE_INTERVAL);
    ticks.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = refresh_requested.notified() => {}
            _ = ticks.tick() => {}
        }
        refresh(&serf, &member_table).await;
    }
}

async fn refresh(serf: &SerfNode, member_table: &MemberTable) {
    member_table.refresh_from(async { serf.members().await.iter().map(member).collect() }).await;
}

fn member(seen: &serf::types::Member<SmolStr, SocketAddr>) -> Member {
    let departure = seen.tags().get(DEPARTURE_KEY).map(|value| value.as_str());
    Member {
        name: seen.node().id().to_string(),
        gossip_addr: *seen.node().address(),
        tags: Tags::from_peer(seen.tags().iter().map(|(key, value)| (key.as_str(), value.as_str()))),
        status: member_status(*seen.status(), departure),
        status_since: time::Instant::now(),
    }
}

/// The status of a member, from its status in serf and its value of [`DEPARTURE_KEY`].
///
/// Serf only decides whether the member answers; the tag decides whether it stops or leaves. Serf's own record of a
/// leave can be about an earlier run: a state exchange reports it with a time that can be later than that of the next
/// join. Serf then shows the member as leaving while it runs, and as left when it fails.
fn member_status(in_serf: serf::types::MemberStatus, departure: Option<&str>) -> MemberStatus {
    use serf::types::MemberStatus as SerfStatus;
    let answers = matches!(in_serf, SerfStatus::Alive | SerfStatus::Leaving);
    match departure {
        None if answers => MemberStatus::Alive,
        None => MemberStatus::Failed,
        Some(STOPPED) => MemberStatus::Stopped,
        Some(_) if answers => MemberStatus::Leaving,
        Some(_) => MemberStatus::Left,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::GossipKey;

    #[tokio::test]
    async fn a_change_of_tags_that_hangs_does_not_block_a_stop() {
        let key = GossipKey::from_bytes(&[7; 32]).unwrap();
        let config = GossipConfig::new("a", "127.0.0.1:0".parse().unwrap(), key);
        let gossip = Gossip::start(config).await.unwrap();
        let _change_in_progress = gossip.departure_announced.lock().await;
        // From now on, time only passes while all tasks wait.
        time::pause();
        time::timeout(Duration::from_secs(60), gossip.announce_stop()).await.unwrap();
    }

    /// Otherwise, a node that was decommissioned and added again could stay out of its cluster, or fail unreported.
    #[test]
    fn a_leave_of_an_earlier_run_does_not_change_the_status() {
        use serf::types::MemberStatus as SerfStatus;
        let cases = [
            (SerfStatus::Leaving, None, MemberStatus::Alive),
            (SerfStatus::Leaving, Some(LEFT), MemberStatus::Leaving),
            (SerfStatus::Leaving, Some(STOPPED), MemberStatus::Stopped),
            (SerfStatus::Alive, Some(LEFT), MemberStatus::Leaving),
            (SerfStatus::Left, None, MemberStatus::Failed),
            (SerfStatus::Left, Some(STOPPED), MemberStatus::Stopped),
            (SerfStatus::Left, Some(LEFT), MemberStatus::Left),
            (SerfStatus::Failed, Some(LEFT), MemberStatus::Left),
            (SerfStatus::Failed, None, MemberStatus::Failed),
        ];
        for (in_serf, departure, expected) in cases {
            assert_eq!(member_status(in_serf, departure), expected, "{in_serf} {departure:?}");
        }
    }
}
