//! Producer ids.

use crate::limits::{
    NAMED_PRODUCERS_BYTES_MAX, NAMED_PRODUCERS_MAX, NAMED_PRODUCERS_OF_SUBJECT_MAX, SKIPPED_EPOCHS,
    SKIPPED_IDS,
};
use crate::settings::json_bytes;
use crate::{MetadataError, Secret};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use varve_types::{PRODUCER_NAME_BYTES_MAX, ProducerEpoch, ProducerId, SharedMap};

/// The identity of an idempotent producer, which its batches contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerIdentity {
    /// Its unique id.
    pub id: ProducerId,
    /// Its epoch. A newer epoch fences older ones.
    pub epoch: ProducerEpoch,
}

/// The subject that will own a named producer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerOwner {
    /// Its name.
    pub subject: Arc<str>,
    /// Whether it may replace another owner. Otherwise a name of another subject is rejected.
    pub take_over: bool,
}

/// Allocated producer ids, and named producers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredProducers", into = "StoredProducers")]
pub(crate) struct Producers {
    first_id: i64,
    next_id: i64,
    /// The `next_id` with which the controller last continued after the loss of its majority; 0 if it never did.
    recovered_at: i64,
    /// See [`Metadata::producer_secret`](crate::Metadata::producer_secret).
    pub(crate) secret: Option<Secret>,
    named: SharedMap<Arc<str>, NamedProducer>,
    /// The same producers, by id.
    by_id: SharedMap<ProducerId, NamedProducer>,
    /// Number of names per subject.
    owners: SharedMap<Arc<str>, usize>,
    /// Size of the names and their owners in a snapshot, in bytes.
    bytes: usize,
}

/// A named producer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NamedProducer {
    identity: ProducerIdentity,
    /// The subject that owns the name, if any.
    owner: Option<Arc<str>>,
}

/// The stored form of the producers: each owner occurs once, since it may have many names.
#[derive(Serialize, Deserialize)]
struct StoredProducers {
    first_id: i64,
    next_id: i64,
    recovered_at: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<Secret>,
    unowned: StoredNames,
    /// By owner.
    owned: BTreeMap<Arc<str>, StoredNames>,
}

/// Id and epoch by name.
type StoredNames = BTreeMap<Arc<str>, (i64, i16)>;

impl From<StoredProducers> for Producers {
    fn from(
        StoredProducers { first_id, next_id, recovered_at, secret, unowned, owned }: StoredProducers,
    ) -> Self {
        let mut producers = Self { first_id, next_id, recovered_at, secret, ..Self::default() };
        let owned = owned.into_iter().map(|(owner, names)| (Some(owner), names));
        for (owner, names) in owned.chain([(None, unowned)]) {
            for (name, (id, epoch)) in names {
                let identity = ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(epoch) };
                producers.put(&name, identity, owner.as_deref());
            }
        }
        producers
    }
}

impl From<Producers> for StoredProducers {
    fn from(producers: Producers) -> Self {
        let Producers { first_id, next_id, recovered_at, secret, named, .. } = producers;
        let mut stored = Self {
            first_id,
            next_id,
            recovered_at,
            secret,
            unowned: BTreeMap::new(),
            owned: BTreeMap::new(),
        };
        for (name, NamedProducer { identity, owner }) in named.iter() {
            let names = match owner {
                Some(owner) => stored.owned.entry(Arc::clone(owner)).or_default(),
                None => &mut stored.unowned,
            };
            names.insert(Arc::clone(name), (identity.id.get(), identity.epoch.get()));
        }
        stored
    }
}

impl Producers {
    /// No producers. The first one gets this id.
    pub(crate) fn starting_at(first_id: ProducerId) -> Self {
        Self { first_id: first_id.get(), next_id: first_id.get(), ..Self::default() }
    }

    /// Allocates a block of ids for producers without a name, and returns the first.
    pub(crate) fn allocate(&mut self, count: u32) -> Result<ProducerId, MetadataError> {
        let first = self.next_id;
        let next = first.checked_add(i64::from(count)).filter(|next| *next <= ProducerId::FIRST_NAMED.get());
        self.next_id = next.ok_or(MetadataError::ProducerIdsExhausted)?;
        Ok(ProducerId::new(first))
    }

    /// Skips the ids and epochs that lost commands may have assigned.
    pub(crate) fn recover(&mut self) {
        // Fails only if nearly all ids are used.
        drop(self.allocate(SKIPPED_IDS));
        self.recovered_at = self.next_id;
    }

    /// Allocates the id of a named producer: the next id of [`Producers::allocate`], moved to the range of named
    /// producers.
    fn allocate_named(&mut self) -> Result<ProducerId, MetadataError> {
        let unnamed = self.allocate(1)?;
        Ok(ProducerId::new(ProducerId::FIRST_NAMED.get() + unnamed.get()))
    }

    /// The newest epoch of a named producer; `None` for other producers.
    pub(crate) fn epoch(&self, id: ProducerId) -> Option<ProducerEpoch> {
        self.by_id.get(&id).map(|named| named.identity.epoch)
    }

    /// See [`Metadata::producer_owner`](crate::Metadata::producer_owner).
    pub(crate) fn owner(&self, id: ProducerId) -> Option<&str> {
        self.by_id.get(&id)?.owner.as_deref()
    }

    /// See [`Metadata::allocated_producer_ids`](crate::Metadata::allocated_producer_ids).
    pub(crate) fn allocated(&self) -> Range<i64> {
        self.first_id..self.next_id.saturating_add(i64::from(SKIPPED_IDS))
    }

    /// Starts a new epoch of a named producer. If all epochs are used, it gets a new id.
    pub(crate) fn init(
        &mut self,
        name: &str,
        new_owner: Option<&ProducerOwner>,
    ) -> Result<ProducerIdentity, MetadataError> {
        check_name(name)?;
        let known = self.named.get(name);
        let owner = known.and_then(|named| named.owner.clone());
        let Some(ProducerOwner { subject, take_over }) = new_owner else {
            return self.renew(name, owner.as_deref());
        };
        if !take_over && owner.is_some_and(|owner| owner != *subject) {
            return Err(MetadataError::ProducerOwned { name: name.to_owned() });
        }
        let names = self.owners.get(subject).copied().unwrap_or_default();
        // The limit applies only to new names: the users of an existing name can always claim it.
        if known.is_none() && names >= NAMED_PRODUCERS_OF_SUBJECT_MAX {
            return Err(MetadataError::TooManyProducersOfSubject { subject: subject.to_string() });
        }
        self.renew(name, Some(subject))
    }

    fn renew(&mut self, name: &str, owner: Option<&str>) -> Result<ProducerIdentity, MetadataError> {
        let known = self.named.get(name).map(|named| named.identity);
        if known.is_none() && self.named.len() >= NAMED_PRODUCERS_MAX {
            return Err(MetadataError::TooManyProducers);
        }
        let mut added_bytes = 0;
        if known.is_none() {
            added_bytes += stored_bytes(name);
        }
        if let Some(owner) = owner
            && self.owners.get(owner).is_none()
        {
            added_bytes += stored_bytes(owner);
        }
        if added_bytes > 0 && self.bytes + added_bytes > NAMED_PRODUCERS_BYTES_MAX {
            return Err(MetadataError::ProducerNamesTooLong);
        }
        // Partitions can still have batches of epochs that lost commands have started. If such an epoch began again,
        // its first batch would count as a retry.
        let first_current = ProducerId::FIRST_NAMED.get() + self.recovered_at;
        let next_epoch = known.and_then(|known| {
            let skipped = if known.id.get() < first_current { SKIPPED_EPOCHS } else { 0 };
            known.epoch.get().checked_add(skipped + 1)
        });
        let identity = match (known, next_epoch) {
            (Some(known), Some(epoch)) => ProducerIdentity { id: known.id, epoch: ProducerEpoch::new(epoch) },
            _ => ProducerIdentity { id: self.allocate_named()?, epoch: ProducerEpoch::new(0) },
        };
        self.put(name, identity, owner);
        Ok(identity)
    }

    fn put(&mut self, name: &str, identity: ProducerIdentity, owner: Option<&str>) {
        // A subject can own many producers. They share its name in memory.
        let owner = owner.map(|owner| match self.owners.get_key(owner) {
            Some(owner) => Arc::clone(owner),
            None => Arc::from(owner),
        });
        if let Some(owner) = &owner {
            let names = self.owners.get(owner).copied().unwrap_or_default();
            if names == 0 {
                self.bytes += stored_bytes(owner);
            }
            self.owners.insert(Arc::clone(owner), names + 1);
        }
        let producer = NamedProducer { identity, owner };
        match self.named.insert(Arc::from(name), producer.clone()) {
            None => self.bytes += stored_bytes(name),
            Some(before) => {
                self.by_id.remove(&before.identity.id);
                if let Some(owner) = before.owner {
                    self.release_name(&owner);
                }
            }
        }
        self.by_id.insert(identity.id, producer);
    }

    /// Decreases the number of a subject's names.
    fn release_name(&mut self, owner: &Arc<str>) {
        let names = self.owners.get(owner).copied().unwrap_or_default();
        if names > 1 {
            self.owners.insert(Arc::clone(owner), names - 1);
        } else {
            self.owners.remove(owner);
            self.bytes -= stored_bytes(owner);
        }
    }
}

/// Size of a name in a snapshot, in bytes, with the longest possible id and epoch.
fn stored_bytes(name: &str) -> usize {
    json_bytes(name) + ":[9223372036854775807,32767]".len()
}

fn check_name(name: &str) -> Result<(), MetadataError> {
    if !(1..=PRODUCER_NAME_BYTES_MAX).contains(&name.len()) || name.chars().any(char::is_control) {
        return Err(MetadataError::ProducerName);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(subject: &str) -> ProducerOwner {
        ProducerOwner { subject: subject.into(), take_over: false }
    }

    fn owned(name: &str) -> MetadataError {
        MetadataError::ProducerOwned { name: name.to_owned() }
    }

    #[test]
    fn a_name_keeps_its_id_and_gets_a_new_epoch() {
        let mut producers = Producers::default();
        let first = producers.init("billing", None).unwrap();
        let other = producers.init("audit", None).unwrap();
        let second = producers.init("billing", None).unwrap();
        assert_eq!(second.id, first.id);
        assert_eq!(second.epoch.get(), first.epoch.get() + 1);
        assert_ne!(other.id, first.id);
    }

    #[test]
    fn used_up_epochs_get_a_new_id() {
        let mut producers = Producers::default();
        let first = producers.init("old", None).unwrap();
        producers.put("old", ProducerIdentity { epoch: ProducerEpoch::new(i16::MAX), ..first }, None);
        let fresh = producers.init("old", None).unwrap();
        assert_eq!((fresh.id.get(), fresh.epoch), (first.id.get() + 1, first.epoch));
        assert_eq!((producers.epoch(first.id), producers.epoch(fresh.id)), (None, Some(fresh.epoch)));
    }

    #[test]
    fn epochs_that_lost_commands_may_have_started_are_not_used_again() {
        let mut producers = Producers::default();
        let before = producers.init("old", None).unwrap();
        producers.recover();
        let after = producers.init("old", None).unwrap();
        assert_eq!(after.id, before.id, "it fences the former instance");
        assert!(after.epoch.get() > before.epoch.get() + SKIPPED_EPOCHS);
        let epochs =
            [producers.init("new", None), producers.init("new", None)].map(|new| new.unwrap().epoch.get());
        assert_eq!(epochs, [0, 1]);
    }

    #[test]
    fn named_producers_have_their_own_range_of_ids() {
        let mut producers = Producers::default();
        let ids = [
            producers.allocate(1000).unwrap(),
            producers.init("billing", None).unwrap().id,
            producers.allocate(1000).unwrap(),
        ];
        assert_eq!(ids.map(ProducerId::is_named), [false, true, false]);
        // The last id of each range.
        producers.next_id = ProducerId::FIRST_NAMED.get() - 1;
        assert_eq!(producers.allocate(2), Err(MetadataError::ProducerIdsExhausted));
        assert_eq!(producers.init("audit", None).unwrap().id.get(), (1_i64 << 53) - 1);
        assert_eq!(producers.init("new", None), Err(MetadataError::ProducerIdsExhausted));
    }

    #[test]
    fn newest_epoch_owner_and_secret_are_stored() {
        let mut producers = Producers { secret: Some(Secret::new("s")), ..Producers::default() };
        let unnamed = producers.allocate(1).unwrap();
        producers.init("billing", None).unwrap();
        let newest = producers.init("billing", Some(&owner("alice"))).unwrap();
        let stored = serde_json::to_string(&producers).unwrap();
        for producers in [producers, serde_json::from_str(&stored).unwrap()] {
            assert_eq!((producers.epoch(newest.id), producers.epoch(unnamed)), (Some(newest.epoch), None));
            assert_eq!((producers.owner(newest.id), producers.owner(unnamed)), (Some("alice"), None));
            assert_eq!(producers.secret, Some(Secret::new("s")));
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        let mut producers = Producers::default();
        assert!(producers.init("", None).is_err());
        assert!(producers.init(&"x".repeat(PRODUCER_NAME_BYTES_MAX + 1), None).is_err());
        assert!(producers.init("", Some(&owner("alice"))).is_err());
        assert!(producers.init("a\0b", Some(&owner("alice"))).is_err());
        assert!(producers.init("a\0b", None).is_err());
        assert_eq!(producers, Producers::default());
    }

    #[test]
    fn a_name_belongs_to_the_first_that_claims_it() {
        let mut producers = Producers::default();
        let first = producers.init("billing", Some(&owner("alice"))).unwrap();
        let before = producers.clone();
        assert_eq!(producers.init("billing", Some(&owner("bob"))), Err(owned("billing")));
        assert_eq!(producers, before, "a rejection changes nothing");
        let second = producers.init("billing", Some(&owner("alice"))).unwrap();
        assert_eq!((second.id, second.epoch.get()), (first.id, first.epoch.get() + 1));
        // A forced claim changes the owner.
        let third =
            producers.init("billing", Some(&ProducerOwner { take_over: true, ..owner("root") })).unwrap();
        assert_eq!((third.id, third.epoch.get()), (first.id, first.epoch.get() + 2));
        assert_eq!(producers.init("billing", Some(&owner("alice"))), Err(owned("billing")));
        assert_eq!(
            producers.owners.iter().map(|(owner, has)| (&**owner, *has)).collect::<Vec<_>>(),
            [("root", 1)]
        );
    }

    #[test]
    fn a_name_without_an_owner_can_be_claimed() {
        let mut producers = Producers::default();
        producers.init("old", None).unwrap();
        producers.init("old", Some(&owner("alice"))).unwrap();
        assert_eq!(producers.init("old", Some(&owner("bob"))), Err(owned("old")));
        // Without a subject, the owner remains.
        producers.init("old", None).unwrap();
        assert_eq!(producers.init("old", Some(&owner("bob"))), Err(owned("old")));
    }

    #[test]
    fn names_per_subject_are_limited() {
        let mut producers = Producers::default();
        producers.init("old", None).unwrap();
        for number in 0..NAMED_PRODUCERS_OF_SUBJECT_MAX {
            producers.init(&number.to_string(), Some(&owner("greedy"))).unwrap();
        }
        let full = MetadataError::TooManyProducersOfSubject { subject: "greedy".to_owned() };
        assert_eq!(producers.init("one more", Some(&owner("greedy"))), Err(full.clone()));
        producers.init("one more", Some(&owner("alice"))).unwrap();
        producers.init("7", Some(&owner("greedy"))).unwrap();
        producers.init("old", Some(&owner("greedy"))).unwrap();
        // The stored state has the same limits.
        let json = serde_json::to_string(&producers).unwrap();
        let mut again: Producers = serde_json::from_str(&json).unwrap();
        assert_eq!(again, producers);
        assert_eq!(again.init("and more", Some(&owner("greedy"))), Err(full));
    }

    #[test]
    fn the_size_of_names_in_a_snapshot_is_not_underestimated() {
        let mut producers = Producers::default();
        let long =
            |number: usize| format!("{number:0>width$}", width = PRODUCER_NAME_BYTES_MAX).replace('0', "\"");
        let refused =
            (0..).find_map(|number| producers.init(&long(number), Some(&owner(&long(number)))).err());
        assert_eq!(refused, Some(MetadataError::ProducerNamesTooLong));
        // Existing names continue to work.
        producers.init(&long(1), Some(&owner(&long(1)))).unwrap();
        let stored = serde_json::to_vec(&producers).unwrap();
        assert!(stored.len() <= NAMED_PRODUCERS_BYTES_MAX + 100, "{}", stored.len());
        assert_eq!(serde_json::from_slice::<Producers>(&stored).unwrap(), producers);
    }
}
