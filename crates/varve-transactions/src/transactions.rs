//! The state of a shard: its transactional ids, their indexes, and the quotas.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use varve_types::{PartitionId, ProducerId, SharedMap, Timestamp, TransactionNumber};

use crate::limits::{EXPIRED_AT_ONCE_MAX, SHARD_BYTES_MAX, SUBJECT_SHARE_BYTES_MAX};
use crate::transactional_id::Transition;
use crate::{
    Caller, Command, DecodeError, Operation, Producer, Request, Response, TransactionError, TransactionalId,
};

/// The format version of snapshots.
const SNAPSHOT_VERSION: u32 = 1;

/// The transactional ids of one shard. Clones share their data, and a change copies only a small part of it.
///
/// The methods that check a request read this replica's state. A refusal is final only if the state is current.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transactions {
    by_name: SharedMap<Arc<str>, Arc<TransactionalId>>,
    /// The ids with an open or ending transaction, by the producer id in its records.
    active: SharedMap<(ProducerId, Arc<str>), ()>,
    /// The other ids, once for each of their quotas, by the time since which they are idle.
    idle: SharedMap<(Quota, Timestamp, Arc<str>), ()>,
    usage: SharedMap<Quota, Usage>,
}

/// A limit for the size of a set of ids.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Quota {
    Shard,
    Subject(Arc<str>),
}

impl Quota {
    /// The quotas that an id counts for. The owner's is first: an id that is forgotten for it makes room in both.
    fn of(id: &TransactionalId) -> impl Iterator<Item = Self> + use<> {
        id.owner().cloned().map(Self::Subject).into_iter().chain(once(Self::Shard))
    }

    fn bytes_max(&self) -> usize {
        match self {
            Self::Shard => SHARD_BYTES_MAX,
            Self::Subject(_) => SUBJECT_SHARE_BYTES_MAX,
        }
    }

    fn error(&self) -> TransactionError {
        let what = match self {
            Self::Shard => "the size of all open transactions in the shard, in bytes,",
            Self::Subject(_) => "the size of this client's open transactions in the shard, in bytes,",
        };
        TransactionError::Full { what, max: self.bytes_max() }
    }
}

/// The size of the ids that count for a quota, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Usage {
    total: usize,
    /// The part that cannot be freed: ids with an open or ending transaction.
    active: usize,
}

impl Usage {
    fn of(name: &str, id: &TransactionalId) -> Self {
        let total = id.size_bytes(name);
        Self { total, active: id.active_producer_id().map_or(0, |_| total) }
    }
}

impl Transactions {
    /// Applies a command with the time of its log entry. There is a response to every [`Command::Request`], and to a
    /// [`Command::Abort`] that has an effect.
    ///
    /// # Errors
    /// If a [`Command::Request`] is rejected, which changes nothing. Other commands do not fail.
    pub fn apply(&mut self, command: &Command, now: Timestamp) -> Result<Option<Response>, TransactionError> {
        match command {
            Command::NoOp => {}
            Command::Request(request) => {
                return Ok(Some(match self.transition(request, now)? {
                    Transition::Unchanged(response) => response,
                    Transition::Changed(id) => self.store(&request.name, id),
                }));
            }
            Command::Abort { name, producer, number } => {
                let aborted = self.get(name).and_then(|id| id.after_abort(*producer, *number, now));
                return Ok(aborted.map(|id| self.store(name, id)));
            }
            Command::Written { markers } => {
                for (name, marker) in markers {
                    if let Some(id) = self.get(name).and_then(|id| id.after_written(*marker, now)) {
                        self.store(name, id);
                    }
                }
            }
            Command::Expire { before } => {
                for _ in 0..EXPIRED_AT_ONCE_MAX {
                    match self.longest_idle(&Quota::Shard) {
                        Some((since, name)) if since < *before => self.remove(&name),
                        _ => break,
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns the response to a request that would change nothing, such as a retry. It needs no log entry. `None` if
    /// the request has to be proposed.
    ///
    /// # Errors
    /// If the request would be rejected.
    pub fn check(&self, request: &Request) -> Result<Option<Response>, TransactionError> {
        // No decision depends on the time.
        Ok(match self.transition(request, Timestamp::default())? {
            Transition::Unchanged(response) => Some(response),
            Transition::Changed(_) => None,
        })
    }

    /// Checks that a producer of the old protocol has added partitions before it writes to them. Returns the number of
    /// its open transaction, and the partitions that are not in it. Without an open transaction, these are
    /// [`TransactionNumber::NONE`] and all partitions.
    ///
    /// # Errors
    /// `NotOwner`, `UnknownProducer`, `Fenced`.
    pub fn verify(
        &self,
        name: &str,
        caller: &Caller,
        producer: Producer,
        partitions: &[PartitionId],
    ) -> Result<(TransactionNumber, Vec<PartitionId>), TransactionError> {
        self.get(name).ok_or(TransactionError::UnknownProducer)?.verify(caller, producer, partitions)
    }

    /// A transactional id.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&TransactionalId> {
        self.by_name.get(name).map(Arc::as_ref)
    }

    /// All ids, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &TransactionalId)> {
        self.by_name.iter().map(|(name, id)| (name, id.as_ref()))
    }

    /// The ids with an open or ending transaction, in no particular order. Idle ids cost no time.
    pub fn active(&self) -> impl Iterator<Item = (&Arc<str>, &TransactionalId)> {
        self.active.iter().filter_map(|((_, name), ())| Some((name, self.get(name)?)))
    }

    /// The id with an open or ending transaction whose records have this producer id.
    #[must_use]
    pub fn find_active(&self, producer: ProducerId) -> Option<(&Arc<str>, &TransactionalId)> {
        let (_, name) = self.active.first_key_from(&(producer, "".into())).filter(|key| key.0 == producer)?;
        Some((name, self.get(name)?))
    }

    /// Whether [`Command::Expire`] would forget an id.
    #[must_use]
    pub fn has_expired(&self, before: Timestamp) -> bool {
        self.longest_idle(&Quota::Shard).is_some_and(|(since, _)| since < before)
    }

    /// The number of ids.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there are no ids.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// An upper bound of the size of the ids in a snapshot, in bytes. It never exceeds [`SHARD_BYTES_MAX`].
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.usage(&Quota::Shard).total
    }

    /// Encodes the state as a snapshot. Equal states have equal snapshots.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let ids: BTreeMap<&Arc<str>, &TransactionalId> = self.iter().collect();
        postcard::to_allocvec(&(SNAPSHOT_VERSION, ids)).expect("the format supports all types in the state")
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// If the bytes are malformed, or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (version, bytes) = postcard::take_from_bytes::<u32>(bytes)?;
        if version != SNAPSHOT_VERSION {
            return Err(DecodeError::Version(version));
        }
        let mut transactions = Self::default();
        for (name, id) in postcard::from_bytes::<BTreeMap<Arc<str>, TransactionalId>>(bytes)? {
            transactions.insert(&name, id);
        }
        Ok(transactions)
    }

    /// Computes the effect of a request, and checks that there is room for it.
    fn transition(&self, request: &Request, now: Timestamp) -> Result<Transition, TransactionError> {
        let Request { name, operation, .. } = request;
        let known = self.get(name);
        let transition = TransactionalId::after_request(known, request, now)?;
        // An end needs no room, and is the way to make some.
        if let Transition::Changed(id) = &transition
            && !matches!(operation, Operation::End { .. })
        {
            for quota in Quota::of(id) {
                let counted = known.filter(|known| Quota::of(known).any(|other| other == quota));
                let replaced = counted.map_or(0, |known| Usage::of(name, known).active);
                if self.usage(&quota).active - replaced + id.size_bytes(name) > quota.bytes_max() {
                    return Err(quota.error());
                }
            }
        }
        Ok(transition)
    }

    /// Adds or replaces an id. Makes room for it by forgetting the ids that have been idle longest.
    fn store(&mut self, name: &Arc<str>, id: TransactionalId) -> Response {
        self.remove(name);
        for quota in Quota::of(&id) {
            while self.usage(&quota).total + id.size_bytes(name) > quota.bytes_max()
                && let Some((_, oldest)) = self.longest_idle(&quota)
            {
                self.remove(&oldest);
            }
        }
        let response = id.response();
        self.insert(name, id);
        response
    }

    /// Adds an id that is not in the state.
    fn insert(&mut self, name: &Arc<str>, id: TransactionalId) {
        if let Some(producer) = id.active_producer_id() {
            self.active.insert((producer, Arc::clone(name)), ());
        } else {
            for quota in Quota::of(&id) {
                self.idle.insert((quota, id.changed_at(), Arc::clone(name)), ());
            }
        }
        let added = Usage::of(name, &id);
        for quota in Quota::of(&id) {
            let Usage { total, active } = self.usage(&quota);
            self.usage.insert(quota, Usage { total: total + added.total, active: active + added.active });
        }
        self.by_name.insert(Arc::clone(name), Arc::new(id));
    }

    fn remove(&mut self, name: &Arc<str>) {
        let Some(id) = self.by_name.remove(name) else { return };
        if let Some(producer) = id.active_producer_id() {
            self.active.remove(&(producer, Arc::clone(name)));
        } else {
            for quota in Quota::of(&id) {
                self.idle.remove(&(quota, id.changed_at(), Arc::clone(name)));
            }
        }
        let removed = Usage::of(name, &id);
        for quota in Quota::of(&id) {
            let Usage { total, active } = self.usage(&quota);
            match total - removed.total {
                0 => self.usage.remove(&quota),
                total => self.usage.insert(quota, Usage { total, active: active - removed.active }),
            };
        }
    }

    fn usage(&self, quota: &Quota) -> Usage {
        self.usage.get(quota).copied().unwrap_or_default()
    }

    /// The id of a quota that has been idle longest, and since when.
    fn longest_idle(&self, quota: &Quota) -> Option<(Timestamp, Arc<str>)> {
        let start = (quota.clone(), Timestamp::new(i64::MIN), "".into());
        let (_, since, name) = self.idle.first_key_from(&start).filter(|key| key.0 == *quota)?;
        Some((*since, Arc::clone(name)))
    }
}
