//! Leases in a backup store: they keep a prune from deleting what a backup or a restored topic needs, in any cluster.
//!
//! A request writes its lease, and then lists the others, as restic does with its locks. Of two requests that conflict,
//! at least one therefore sees the other. Three rules make this safe without synchronized clocks:
//!
//! - Expiry is measured with the times that the store gives its objects.
//! - A lease is written once. A renewal writes a second object, and so cannot bring back a deleted lease.
//! - A request deletes an expired lease before it ignores it, and the lease is the [`Identity`] of the store for its owner.
//!   So each later write or deletion of that owner fails, and so does that of a server which sees another store.
//!
//! `docs/backup-format.md` has the format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use varve_env::spawn_task;
use varve_env::store::{StoreKind, StoreUrl};
use varve_replica::Place;
use varve_types::{ApiError, PartitionId, Reason};

use super::repository::Repository;
use crate::archive_requests::LeaderArchive;
use crate::broker::Broker;
use crate::error::store_error;
use crate::local_topics::{PublishedTopics, Topic, TopicPartition};
use crate::remote::StoreAccess;
use crate::stores::{IdentifiedUrl, Identity, StoreTask, decode_json, encode_json};

/// The directory of leases.
const LEASES: &str = "leases";

/// The end of the key of a renewal. It begins with the key of its lease.
const RENEWED: &str = ".renewed";

/// Limit of a lease, in bytes. That is enough for 40,000 ids of backups.
const LEASE_BYTES_MAX: u64 = 1024 * 1024;

/// How often a request renews its lease within the lease's duration.
const RENEWALS: u32 = 5;

/// The longest pause between two listings while a request waits for a prune.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// What a lease is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A running backup. It holds all objects.
    Backup,
    /// A running restore. It holds all objects.
    Restore,
    /// Restored topics that have not copied all their files. It holds the backups that it names.
    Copy,
    /// A running prune. It excludes all other requests.
    Prune,
}

impl Purpose {
    const ALL: [Self; 4] = [Self::Backup, Self::Restore, Self::Copy, Self::Prune];

    fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Copy => "copy",
            Self::Prune => "prune",
        }
    }

    /// A new key. It has all that decides a conflict, so that a listing is enough.
    fn new_key(self, broker: &Broker, duration: Duration) -> String {
        format!("{LEASES}/{}-{}-{:016x}", self.name(), duration.as_millis(), broker.env.entropy.next_u64())
    }
}

/// The content of a lease.
#[derive(Debug, Serialize, Deserialize)]
struct Owner {
    cluster: String,
    /// The name of the server that got the request.
    server: String,
    /// The address under which the owner knows the store.
    address: String,
    /// The ids of the backups that [`Purpose::Copy`] holds.
    backups: BTreeSet<String>,
}

impl Owner {
    fn new(broker: &Broker, url: &StoreUrl, backups: BTreeSet<String>) -> Self {
        let identity = &broker.view.identity;
        Self {
            cluster: identity.cluster_id.clone(),
            server: identity.name.clone(),
            address: url.to_string(),
            backups,
        }
    }
}

/// A lease as a listing shows it.
#[derive(Debug)]
struct ListedLease {
    key: String,
    purpose: Purpose,
    /// When it was written or last renewed, by the store's clock.
    renewed_ms: i64,
    duration_ms: i64,
}

impl ListedLease {
    /// The leases in a store. Keys of another form are left out.
    async fn all(repository: &Repository) -> Result<Vec<Self>, ApiError> {
        let mut renewed = BTreeMap::new();
        for (key, listed) in repository.list(LEASES, |key| Some(key.to_owned())).await? {
            let time_ms =
                renewed.entry(key.strip_suffix(RENEWED).unwrap_or(&key).to_owned()).or_insert(i64::MIN);
            *time_ms = listed.modified_ms.max(*time_ms);
        }
        Ok(renewed.into_iter().filter_map(|(key, renewed_ms)| Self::parse(key, renewed_ms)).collect())
    }

    fn parse(key: String, renewed_ms: i64) -> Option<Self> {
        let (name, rest) = key.strip_prefix(LEASES)?.strip_prefix('/')?.split_once('-')?;
        let purpose = Purpose::ALL.into_iter().find(|purpose| purpose.name() == name)?;
        let duration_ms = rest.split_once('-')?.0.parse().ok()?;
        Some(Self { key, purpose, renewed_ms, duration_ms })
    }

    fn is_live(&self, now_ms: i64) -> bool {
        now_ms < self.renewed_ms.saturating_add(self.duration_ms)
    }

    /// Returns `None` if the lease has been released.
    async fn owner(&self, repository: &Repository) -> Result<Option<Owner>, ApiError> {
        repository.read(&self.key, LEASE_BYTES_MAX, |bytes| decode_json(&bytes)).await
    }

    /// The error of a request that conflicts with this lease.
    async fn refusal(&self, repository: &Repository) -> ApiError {
        let owner = match self.owner(repository).await {
            Ok(Some(Owner { cluster, server, .. })) => format!("server {server} of cluster {cluster}"),
            Ok(None) | Err(_) => "another server".to_owned(),
        };
        let message = format!(
            "a {} on {owner} uses {}: try again when it has ended, or {} s after that server has stopped",
            self.purpose.name(),
            repository.url(),
            self.duration_ms / 1000
        );
        ApiError::new(Reason::ChangeRefused, message)
    }
}

async fn renew(repository: &Repository, key: &str) -> Result<(), ApiError> {
    repository.put(&format!("{key}{RENEWED}"), Bytes::new()).await
}

async fn delete(repository: &Repository, key: &str) -> Result<(), ApiError> {
    repository.delete(key.to_owned()).await?;
    repository.delete(format!("{key}{RENEWED}")).await
}

/// The lease of a running request. It is renewed until it is released or dropped.
#[derive(Debug)]
pub(super) struct Lease {
    store: IdentifiedUrl,
    repository: Repository,
    /// For how long the lease stays after its request. The task ends it when this is dropped.
    linger: watch::Sender<Duration>,
    task: JoinHandle<()>,
}

impl Lease {
    /// Tries the store from all servers, and takes the lease of a backup. Waits for a running prune.
    ///
    /// # Errors
    /// `STORE_REJECTED`; `STORE_UNAVAILABLE`.
    pub(super) async fn for_backup(broker: &Broker, url: &StoreUrl) -> Result<Self, ApiError> {
        // A single server has no other one to compare its directory with.
        let had_backup = broker.view.state().last_backup().is_some_and(|last| last.store == url.as_str());
        if had_backup
            && url.kind() == StoreKind::Directory
            && Repository::open(broker, url)?.ids().await?.is_empty()
        {
            let message = format!(
                "server {} does not find the last backup in {url}: mount that directory, or use another one if you have emptied it",
                broker.view.identity.name
            );
            return Err(ApiError::new(Reason::StoreRejected, message));
        }
        broker.try_store(url, StoreAccess::Write).await?;
        Self::write(broker, url, Purpose::Backup).await?.wait_for_prunes(broker).await
    }

    /// Takes the lease of a prune.
    ///
    /// # Errors
    /// `CHANGE_REFUSED` if another request has a lease; the errors of a store.
    pub(super) async fn for_prune(broker: &Broker, url: &StoreUrl) -> Result<Self, ApiError> {
        let lease = Self::write(broker, url, Purpose::Prune).await?;
        let others = lease.others().await?;
        let Some(request) = others.iter().find(|other| other.purpose != Purpose::Copy) else {
            return Ok(lease);
        };
        let refusal = request.refusal(&lease.repository).await;
        lease.release().await;
        Err(refusal)
    }

    /// The store. Its writes, deletions and listings fail once the lease is lost.
    pub(super) fn repository(&self) -> &Repository {
        &self.repository
    }

    /// The same for other servers.
    pub(super) fn store(&self) -> &IdentifiedUrl {
        &self.store
    }

    /// Keeps the lease for this long after the request has ended, however it ends.
    pub(super) fn linger(&self, time: Duration) {
        self.linger.send_replace(time);
    }

    /// Deletes the lease, and waits for that. If the store fails, the lease expires.
    pub(super) async fn release(self) {
        drop(self.linger);
        drop(self.task.await);
    }

    async fn write(broker: &Broker, url: &StoreUrl, purpose: Purpose) -> Result<Self, ApiError> {
        let duration = broker.stores.timing().request_lease;
        let key = purpose.new_key(broker, duration);
        let unleased = Repository::open(broker, url)?;
        let store = IdentifiedUrl { url: url.to_string(), identity: Identity::Lease(key.clone()) };
        let repository = unleased.with_store(broker.stores.open_identified(store.clone()));
        let (linger, ended) = watch::channel(Duration::ZERO);
        // Before the write, which can take effect although it fails or is cancelled.
        let task = spawn_task(maintain(repository.clone(), unleased.clone(), key.clone(), duration, ended));
        let lease = Self { store, repository, linger, task };
        unleased.put(&key, encode_json(&Owner::new(broker, url, BTreeSet::new()))).await?;
        Ok(lease)
    }

    /// The other leases, after those that have expired are deleted.
    async fn others(&self) -> Result<Vec<ListedLease>, ApiError> {
        let key = self.store.identity.key();
        let mut others = ListedLease::all(&self.repository).await?;
        let Some(position) = others.iter().position(|lease| lease.key == key) else {
            let message =
                format!("{} does not list {key}, which it has confirmed: check the store", self.store.url);
            return Err(ApiError::new(Reason::StoreUnavailable, message));
        };
        let now_ms = others.remove(position).renewed_ms;
        for expired in others.iter().filter(|other| !other.is_live(now_ms)) {
            tracing::info!(store = self.store.url, lease = expired.key, "deleting an expired lease");
            delete(&self.repository, &expired.key).await?;
        }
        others.retain(|other| other.is_live(now_ms));
        Ok(others)
    }

    /// Waits until no prune runs, however long that takes. The lease of a stopped server expires, and no prune begins meanwhile.
    async fn wait_for_prunes(self, broker: &Broker) -> Result<Self, ApiError> {
        let duration = broker.stores.timing().request_lease;
        let mut is_logged = false;
        while let Some(prune) = self.others().await?.iter().find(|other| other.purpose == Purpose::Prune) {
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!(store = self.store.url, lease = prune.key, "waiting for a prune");
            }
            sleep(POLL_INTERVAL_MAX.min(duration / RENEWALS)).await;
        }
        Ok(self)
    }
}

/// Renews a lease until `ended` is closed and its time has passed, and then deletes it.
async fn maintain(
    leased: Repository,
    unleased: Repository,
    key: String,
    duration: Duration,
    mut ended: watch::Receiver<Duration>,
) {
    let mut end = std::pin::pin!(async {
        while ended.changed().await.is_ok() {}
        let linger = *ended.borrow();
        sleep(linger).await;
    });
    // A renewal is never cancelled, because it could then arrive after the deletion.
    while timeout(duration / RENEWALS, &mut end).await.is_err() {
        if let Err(error) = renew(&leased, &key).await {
            tracing::warn!(%error, "cannot renew a lease");
        }
    }
    if let Err(error) = delete(&unleased, &key).await {
        tracing::debug!(%error, "a lease is left to expire");
    }
}

/// The lease of a running restore, unless the store rejects writes: it is read-only or full.
#[derive(Debug)]
pub(super) struct RestoreLease(Option<Lease>);

impl RestoreLease {
    /// Takes the lease, before the restore chooses its backups. Waits for a running prune.
    ///
    /// # Errors
    /// `BACKUP_NOT_FOUND` if the store has no backup; as [`Lease::for_backup`].
    pub(super) async fn take(broker: &Broker, url: &StoreUrl) -> Result<Self, ApiError> {
        // A lease would create the directory of a mistyped address.
        if Repository::open(broker, url)?.ids().await?.is_empty() {
            return Err(ApiError::new(
                Reason::BackupNotFound,
                format!("{url} has no backup: check the address"),
            ));
        }
        match Lease::write(broker, url, Purpose::Restore).await {
            Ok(lease) => Ok(Self(Some(lease.wait_for_prunes(broker).await?))),
            Err(error) if error.reason == Reason::StoreRejected => Ok(Self(None)),
            Err(error) => Err(error),
        }
    }

    /// Holds these backups until the topics of the restore have copied their files. Call it before they are created.
    /// Returns a warning if the store rejects writes.
    ///
    /// # Errors
    /// The errors of a store, also if the lease of the restore is lost.
    pub(super) async fn hold(
        &self,
        broker: &Broker,
        backups: BTreeSet<String>,
    ) -> Result<Option<String>, ApiError> {
        if backups.is_empty() {
            return Ok(None);
        }
        if let Some(Lease { repository, .. }) = &self.0 {
            let key = Purpose::Copy.new_key(broker, broker.stores.timing().copy_lease);
            match repository.put(&key, encode_json(&Owner::new(broker, repository.url(), backups))).await {
                Ok(()) => return Ok(None),
                // The lease of the restore may have taken the last free space.
                Err(error) if error.reason == Reason::StoreRejected => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Some(
            "the store is read-only or full, so no lease protects this backup: do not prune it until \
             `varve cluster archive` shows that nothing is left to restore"
                .to_owned(),
        ))
    }

    /// As [`Lease::release`].
    pub(super) async fn release(self) {
        if let Some(lease) = self.0 {
            lease.release().await;
        }
    }
}

/// The backups that restored topics hold, with the owner of each in words. Leases that had expired at `now_ms` are left
/// out. A prune calls this after it has its own lease, so that the restores before it have written theirs.
pub(super) async fn held_backups(
    repository: &Repository,
    now_ms: i64,
) -> Result<BTreeMap<String, String>, ApiError> {
    let mut held = BTreeMap::new();
    for lease in ListedLease::all(repository).await? {
        if lease.purpose == Purpose::Copy
            && lease.is_live(now_ms)
            && let Some(Owner { cluster, backups, .. }) = lease.owner(repository).await?
        {
            let owner = format!("restored topics of cluster {cluster} ({})", lease.key);
            held.extend(backups.into_iter().map(|id| (id, owner.clone())));
        }
    }
    Ok(held)
}

/// Renews and releases the leases of restored topics while this node leads the controller. Never returns.
pub(crate) async fn maintain_copy_leases(broker: Arc<Broker>) {
    let mut leases = CopyLeases::new(&broker);
    let mut published = broker.topics.local.follow();
    let has_restored_topic = |published: &PublishedTopics| {
        published.topics.values().any(|topic| topic.definition.backup_store().is_some())
    };
    loop {
        // No timer runs on a node without such topics.
        if leases.stores.is_empty() && published.wait_for(has_restored_topic).await.is_err() {
            return std::future::pending().await;
        }
        leases.round().await;
        sleep(broker.stores.timing().probe_interval).await;
    }
}

/// This cluster's leases with [`Purpose::Copy`]. Those in a store are renewed while any partition has a file that is only
/// there, which includes the branches of restored topics.
struct CopyLeases<'a> {
    broker: &'a Broker,
    /// The addresses of the stores that may have such leases. It outlasts the deletion of a topic.
    stores: BTreeSet<String>,
    /// The partitions that have copied all their files. They never get another one.
    copied: BTreeSet<PartitionId>,
}

/// Whether a restored partition has copied its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyState {
    Copied,
    /// A file is only in the backup.
    Copying,
    /// The topic is incomplete, or the partition has no leader.
    Unknown,
}

impl<'a> CopyLeases<'a> {
    fn new(broker: &'a Broker) -> Self {
        Self { broker, stores: BTreeSet::new(), copied: BTreeSet::new() }
    }

    async fn round(&mut self) {
        let view = &self.broker.view;
        let mut problem = None;
        if view.controller_leader() == Some(view.this()) {
            let needed = self.needed_stores().await;
            for address in self.stores.clone() {
                if let Some(state) = needed.get(&address) {
                    problem = self.renew_in(&address, *state).await.err().or(problem);
                } else if let Err(error) = self.release_in(&address).await {
                    // The store may have been given up since.
                    tracing::info!(%error, "the leases of restored topics are left to expire");
                    self.stores.remove(&address);
                }
            }
        } else {
            self.stores.clear();
        }
        let describe =
            |error: ApiError| format!("cannot protect restored topics from a prune: {}", error.message);
        self.broker.stores.set_failed_task(StoreTask::CopyLeases, problem.map(describe));
    }

    /// The partitions that are not known to have copied all their files, with the addresses of their backups.
    fn uncopied(&self) -> Vec<(TopicPartition, String)> {
        let topics = self.broker.topics.all();
        let restored = topics.values().filter(|topic| topic.definition.backup_store().is_some());
        let uncopied =
            restored.flat_map(Topic::partitions).filter(|target| !self.copied.contains(&target.id()));
        let with_address = |target: TopicPartition| {
            let address = target.topic.definition.backup_store()?.to_owned();
            Some((target, address))
        };
        uncopied.filter_map(with_address).collect()
    }

    /// The stores from which a partition may still have to copy a file, each with the state of the first such partition.
    async fn needed_stores(&mut self) -> BTreeMap<String, CopyState> {
        let state = self.broker.view.state();
        self.copied.retain(|id| state.partition_name(*id).is_some());
        let mut uncopied = self.uncopied();
        // A topic can stay incomplete for ever, and must not hide the state of the others.
        uncopied.sort_by_key(|(target, _)| target.topic.definition.is_incomplete);
        let mut needed = BTreeMap::new();
        for (target, address) in uncopied {
            self.stores.insert(address.clone());
            if needed.contains_key(&address) {
                continue;
            }
            let copy_state = self.copy_state(&target).await;
            if copy_state == CopyState::Copied {
                self.copied.insert(target.id());
            } else {
                needed.insert(address, copy_state);
            }
        }
        needed
    }

    async fn copy_state(&self, target: &TopicPartition) -> CopyState {
        if target.topic.definition.is_incomplete {
            return CopyState::Unknown;
        }
        match LeaderArchive::new(self.broker, target).archived_log().await {
            Ok(log) if log.files().iter().any(|file| file.place == Place::Backup) => CopyState::Copying,
            Ok(_) => CopyState::Copied,
            Err(_) => CopyState::Unknown,
        }
    }

    async fn renew_in(&self, address: &str, state: CopyState) -> Result<(), ApiError> {
        let repository = Repository::open(self.broker, &address.parse().map_err(store_error)?)?;
        let own = self.own(&repository, ListedLease::all(&repository).await?).await?;
        if own.is_empty() && state == CopyState::Copying {
            let message =
                format!("this cluster has no lease in {address}: do not prune there until they are copied");
            return Err(ApiError::new(Reason::StoreRejected, message));
        }
        for lease in own {
            renew(&repository, &lease.key).await?;
        }
        Ok(())
    }

    /// Releases the leases and forgets the store, unless a restore or a branch has begun meanwhile.
    async fn release_in(&mut self, address: &str) -> Result<(), ApiError> {
        let repository = Repository::open(self.broker, &address.parse().map_err(store_error)?)?;
        let listed = ListedLease::all(&repository).await?;
        // The restore that has written a listed lease either still runs, or has created its topics before the barrier.
        let now_ms = self.broker.peers.append_time().get();
        if listed.iter().any(|lease| lease.purpose == Purpose::Restore && lease.is_live(now_ms))
            || self.broker.topics.barrier().await.is_err()
            || self.uncopied().iter().any(|(_, other)| other == address)
        {
            return Ok(());
        }
        for lease in self.own(&repository, listed).await? {
            delete(&repository, &lease.key).await?;
        }
        self.stores.remove(address);
        Ok(())
    }

    /// The leases that this cluster has written under this address. Those under another address are for other topics.
    async fn own(
        &self,
        repository: &Repository,
        listed: Vec<ListedLease>,
    ) -> Result<Vec<ListedLease>, ApiError> {
        let mut own = Vec::new();
        for lease in listed.into_iter().filter(|lease| lease.purpose == Purpose::Copy) {
            if let Some(owner) = lease.owner(repository).await?
                && owner.cluster == self.broker.view.identity.cluster_id
                && owner.address == repository.url().as_str()
            {
                own.push(lease);
            }
        }
        Ok(own)
    }
}

#[cfg(test)]
mod tests {
    use varve_env::store::{StoreFaults, Stores};
    use varve_replica::{Acks, LeaseOwner, Partition, PlacePolicy};
    use varve_types::TopicName;

    use super::*;
    use crate::backup::{BackupsPruned, PruneRequest, RestoreRequest, TopicSelection};
    use crate::local_topics::Replica;
    use crate::test_cluster::{CLUSTER_ID, TestCluster, anyone, produce, until, within};

    const TOPIC: &str = "events";
    const OTHER_CLUSTER: &str = "c2c2c2c2c2c2c2c2c2c2c2c2c2c2c2c2";
    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn url() -> StoreUrl {
        "/mnt/backups".parse().unwrap()
    }

    fn keys(cluster: &TestCluster, prefix: &str) -> Vec<String> {
        let keys = cluster.stores.objects(&url()).into_iter().map(|object| object.key);
        keys.filter(|key| key.starts_with(prefix)).collect()
    }

    async fn leader(cluster: &TestCluster) -> (TopicPartition, Partition) {
        let find = async || {
            let target = cluster.any().topics.known(TOPIC)?.partition(0).ok()?;
            let Replica::Open(replica) = target.replica().clone() else { return None };
            replica.progress().leader.map(|_| (target, replica))
        };
        until("the partition has a leader", find).await
    }

    async fn back_up(cluster: &TestCluster) -> Result<String, ApiError> {
        let all = TopicSelection::default();
        let created =
            within(cluster.any().create_backup(&anyone(), &url(), &all, &watch::Sender::default())).await;
        created.map(|created| created.backup.id)
    }

    async fn delete_topic(cluster: &TestCluster) {
        within(cluster.any().topics.delete(TopicName::new(TOPIC).unwrap())).await.unwrap();
    }

    async fn cluster_with_record() -> TestCluster {
        let cluster = TestCluster::start(1).await;
        cluster.create_topic(TOPIC, 1).await;
        within(leader(&cluster).await.1.produce(produce(b"a", Acks::Quorum))).await.unwrap();
        cluster
    }

    /// A cluster with two backups, and the id of the older one. Only that has the topic, in one file.
    async fn cluster_with_old_backup() -> (TestCluster, String) {
        let cluster = cluster_with_record().await;
        let old = back_up(&cluster).await.unwrap();
        delete_topic(&cluster).await;
        back_up(&cluster).await.unwrap();
        (cluster, old)
    }

    async fn prune(cluster: &TestCluster, of: Option<&str>) -> Result<BackupsPruned, ApiError> {
        let request = PruneRequest {
            store: url(),
            cluster: of.map(str::to_owned),
            keep: Duration::ZERO,
            dry_run: false,
        };
        within(cluster.any().prune_backups(&anyone(), request)).await
    }

    /// Restores the topic, and damages its file so that it is not copied. Returns the warnings, and the intact file.
    async fn restore_without_copy(cluster: &TestCluster) -> (Vec<String>, Bytes) {
        let key = keys(cluster, "files/").remove(0);
        let intact = cluster.stores.open(&url()).unwrap().get_all(&key, 1 << 20).await.unwrap();
        cluster.stores.corrupt(&url(), &key);
        let request = RestoreRequest {
            store: url(),
            backup: None,
            topics: TopicSelection { named: [TOPIC.to_owned()].into(), ..TopicSelection::default() },
            rename: None,
            at: None,
            replication_factor: None,
            retention_ms: None,
            users: false,
            dry_run: false,
        };
        let restored = within(cluster.any().restore(&anyone(), request, &watch::Sender::default())).await;
        (restored.unwrap().warnings, intact)
    }

    #[tokio::test]
    async fn prune_is_refused_while_a_backup_renews_its_lease() {
        let (cluster, old) = cluster_with_old_backup().await;
        let lease = Lease::for_backup(cluster.any(), &url()).await.unwrap();
        cluster.stores.age(DAY);
        let is_renewed = async || {
            let now_ms = cluster.any().peers.append_time().get();
            ListedLease::all(lease.repository()).await.unwrap()[0].is_live(now_ms).then_some(())
        };
        until("the lease is renewed", is_renewed).await;
        let error = prune(&cluster, None).await.unwrap_err();
        assert!(
            error.message.starts_with(&format!("a backup on server 1 of cluster {CLUSTER_ID}")),
            "{error}"
        );
        assert_eq!(keys(&cluster, "files/").len(), 1);

        lease.release().await;
        assert_eq!(prune(&cluster, None).await.unwrap().removed, [old]);
        assert_eq!(keys(&cluster, "files/"), [""; 0]);
        assert_eq!(keys(&cluster, LEASES), [""; 0]);
    }

    #[tokio::test]
    async fn backup_waits_for_a_prune_until_its_lease_has_expired_and_the_prune_then_fails() {
        let cluster = cluster_with_record().await;
        let stalled = Lease::for_prune(cluster.any(), &url()).await.unwrap();
        stalled.task.abort();
        let mut backup = Box::pin(back_up(&cluster));
        let has_waited =
            async || keys(&cluster, "leases/backup").iter().any(|key| key.ends_with(RENEWED)).then_some(());
        tokio::select! {
            biased;
            () = until("the backup has renewed its lease", has_waited) => {}
            ended = &mut backup => panic!("the backup has not waited: {ended:?}"),
        }
        cluster.stores.age(DAY);
        backup.await.unwrap();
        let file = keys(&cluster, "files/").remove(0);
        let error = stalled.repository().delete(file.clone()).await.unwrap_err();
        assert!(error.message.contains("the lease has expired"), "{error}");
        assert_eq!(keys(&cluster, "files/"), [file]);
    }

    #[tokio::test]
    async fn leader_that_does_not_see_the_lease_uploads_nothing() {
        let cluster = cluster_with_record().await;
        let lease = Lease::for_backup(cluster.any(), &url()).await.unwrap();
        let elsewhere = IdentifiedUrl { url: "/own/disk".to_owned(), ..lease.store().clone() };
        let archive = LeaderArchive::new(cluster.any(), &leader(&cluster).await.0);
        let mark = within(archive.mark(LeaseOwner(1))).await.unwrap();
        let error = within(archive.back_up_records(&mark, 0.into()..mark.end, &elsewhere)).await.unwrap_err();
        assert!(error.message.contains("sees another store"), "{error}");
        assert_eq!(cluster.stores.objects(&elsewhere.url.parse().unwrap()), []);
    }

    #[tokio::test]
    async fn backup_does_not_create_the_directory_of_the_last_one_again() {
        let cluster = cluster_with_record().await;
        back_up(&cluster).await.unwrap();
        keys(&cluster, "").iter().for_each(|key| cluster.stores.remove(&url(), key));
        assert_eq!(back_up(&cluster).await.unwrap_err().reason, Reason::StoreRejected);
        assert_eq!(keys(&cluster, ""), [""; 0]);
    }

    #[tokio::test]
    async fn topic_of_another_cluster_holds_its_backup_until_it_is_copied() {
        let (cluster, old) = cluster_with_old_backup().await;
        let other = TestCluster::start_beside(&cluster, OTHER_CLUSTER).await;
        let (_, intact) = restore_without_copy(&other).await;
        for _ in 0..3 {
            cluster.stores.age(5 * DAY);
            CopyLeases::new(other.any()).round().await;
            let pruned = prune(&cluster, None).await.unwrap();
            assert_eq!((pruned.kept, pruned.files), (2, 0));
            let expected = format!("kept backup {old} for restored topics of cluster {OTHER_CLUSTER}");
            assert!(pruned.retained[0].starts_with(&expected), "{pruned:?}");
        }

        cluster.stores.open(&url()).unwrap().put(&keys(&cluster, "files/")[0], intact).await.unwrap();
        let (_, replica) = leader(&other).await;
        let is_released = async || {
            drop(replica.move_file(&PlacePolicy::Keep).await);
            keys(&cluster, LEASES).is_empty().then_some(())
        };
        until("the lease is released", is_released).await;
        assert_eq!(replica.status().archive.restoring_bytes, 0);
        assert_eq!(prune(&cluster, None).await.unwrap().removed, [old]);
    }

    #[tokio::test]
    async fn lease_ends_with_its_topic_or_some_days_after_its_cluster() {
        let (cluster, old) = cluster_with_old_backup().await;
        let other = TestCluster::start_beside(&cluster, OTHER_CLUSTER).await;
        let (_, intact) = restore_without_copy(&other).await;
        let is_renewed =
            async || keys(&cluster, "leases/copy").iter().any(|key| key.ends_with(RENEWED)).then_some(());
        until("the lease is renewed", is_renewed).await;
        delete_topic(&other).await;
        until("the lease is released", async || keys(&cluster, LEASES).is_empty().then_some(())).await;

        cluster.stores.open(&url()).unwrap().put(&keys(&cluster, "files/")[0], intact).await.unwrap();
        restore_without_copy(&other).await;
        drop(other);
        assert_eq!(prune(&cluster, None).await.unwrap().kept, 2);
        cluster.stores.age(8 * DAY);
        assert_eq!(prune(&cluster, None).await.unwrap().removed, [old]);
        assert_eq!(keys(&cluster, LEASES), [""; 0]);
    }

    #[tokio::test]
    async fn restore_from_a_read_only_store_says_that_it_has_no_lease() {
        let (cluster, _) = cluster_with_old_backup().await;
        cluster.stores.set_faults(StoreFaults { read_only: true, ..StoreFaults::default() });
        let (warnings, _) = restore_without_copy(&cluster).await;
        assert!(warnings.iter().any(|warning| warning.contains("no lease protects")), "{warnings:?}");
        let is_reported =
            async || cluster.any().stores.problems().into_iter().find(|problem| problem.contains("no lease"));
        until("the health has the problem", is_reported).await;
        delete_topic(&cluster).await;
        until("the problem is gone", async || is_reported().await.is_none().then_some(())).await;
    }

    #[tokio::test]
    async fn prune_names_the_backup_that_it_keeps_because_newer_ones_are_partial() {
        let cluster = cluster_with_record().await;
        let old = back_up(&cluster).await.unwrap();
        let partial = TopicSelection { excluded: [TOPIC.to_owned()].into(), ..TopicSelection::default() };
        within(cluster.any().create_backup(&anyone(), &url(), &partial, &watch::Sender::default()))
            .await
            .unwrap();
        let expected = format!("kept backup {old} for topics that all newer backups lack: {TOPIC}");
        assert_eq!(prune(&cluster, None).await.unwrap().retained, [expected]);
    }

    #[tokio::test]
    async fn backups_of_another_cluster_are_only_pruned_on_request() {
        let (cluster, old) = cluster_with_old_backup().await;
        let other = TestCluster::start_beside(&cluster, OTHER_CLUSTER).await;
        let before = keys(&cluster, "");
        let pruned = prune(&other, None).await.unwrap();
        assert!(pruned.retained[0].ends_with(&format!("--cluster {CLUSTER_ID}")), "{pruned:?}");
        assert_eq!(keys(&cluster, ""), before);
        assert_eq!(prune(&other, Some(CLUSTER_ID)).await.unwrap().removed, [old]);
    }
}
