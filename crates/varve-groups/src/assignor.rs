//! Assignors distribute partitions over the members of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use varve_types::PartitionId;

/// Distributes partitions over members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Assignor {
    /// Gives all members the same number of partitions, and moves as few partitions as possible.
    #[default]
    Uniform,
    /// Gives each member a range of each topic, in the order of the members. Members then own the same partition
    /// numbers of all topics, so that one member gets the records with the same key from all topics. Members with more
    /// topics may get more partitions.
    Range,
}

/// A member, as an assignor sees it.
#[derive(Clone, Debug)]
pub struct Subscriber<'a> {
    /// Its id.
    pub id: Arc<str>,
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
    /// The topics that it subscribes to.
    pub topics: &'a [Arc<str>],
    /// The partitions of its current assignment.
    pub current: &'a BTreeSet<PartitionId>,
}

/// The partitions of the topics that exist, in the order of their numbers.
pub type TopicPartitions<'a> = BTreeMap<&'a str, &'a [PartitionId]>;

impl Assignor {
    /// Assigns every partition of the subscribed topics to one member. The result depends only on the arguments.
    #[must_use]
    pub fn assign(
        self,
        members: &[Subscriber<'_>],
        topics: &TopicPartitions<'_>,
    ) -> Vec<(Arc<str>, Vec<PartitionId>)> {
        // The subscribers of each topic, by their index in `members`.
        let mut subscribers = BTreeMap::<&str, Vec<usize>>::new();
        for (index, member) in members.iter().enumerate() {
            for topic in member.topics.iter().filter(|topic| topics.contains_key(topic.as_ref())) {
                subscribers.entry(topic.as_ref()).or_default().push(index);
            }
        }
        let owned = match self {
            Self::Uniform => uniform(members, &subscribers, topics),
            Self::Range => range(members, &subscribers, topics),
        };
        members.iter().map(|member| Arc::clone(&member.id)).zip(owned).collect()
    }
}

fn range(
    members: &[Subscriber<'_>],
    subscribers: &BTreeMap<&str, Vec<usize>>,
    topics: &TopicPartitions<'_>,
) -> Vec<Vec<PartitionId>> {
    let mut owned = vec![Vec::new(); members.len()];
    for (topic, subscribers) in subscribers {
        let mut subscribers = subscribers.clone();
        // Static members keep their ranges when they return with another id.
        subscribers.sort_by_key(|index| {
            let member = &members[*index];
            member.instance.as_ref().unwrap_or(&member.id)
        });
        let partitions = topics[topic];
        // The first members get one partition more if the partitions cannot be divided evenly.
        let share = partitions.len() / subscribers.len();
        let rest = partitions.len() % subscribers.len();
        let mut partitions = partitions.iter();
        for (position, index) in subscribers.into_iter().enumerate() {
            owned[index].extend(partitions.by_ref().take(share + usize::from(position < rest)));
        }
    }
    owned
}

/// A partition that [`uniform`] has assigned. Members are identified by their index.
struct AssignedPartition<'a> {
    id: PartitionId,
    owner: usize,
    /// The members that subscribe to its topic.
    subscribers: &'a [usize],
}

/// Keeps valid assignments, and gives the other partitions to the members with the fewest. Then it balances them.
fn uniform(
    members: &[Subscriber<'_>],
    subscribers: &BTreeMap<&str, Vec<usize>>,
    topics: &TopicPartitions<'_>,
) -> Vec<Vec<PartitionId>> {
    let mut current_owners = BTreeMap::<PartitionId, usize>::new();
    for (index, member) in members.iter().enumerate() {
        current_owners.extend(member.current.iter().map(|partition| (*partition, index)));
    }
    // Topics with few subscribers come first, since the others have more choice.
    let mut topics: Vec<(&[usize], &[PartitionId])> =
        subscribers.iter().map(|(topic, subscribers)| (subscribers.as_slice(), topics[topic])).collect();
    topics.sort_by_key(|(subscribers, _)| subscribers.len());
    // The number of partitions of each member.
    let mut loads = vec![0_usize; members.len()];
    let mut assigned: Vec<AssignedPartition<'_>> = Vec::new();
    let mut unassigned: Vec<(PartitionId, &[usize])> = Vec::new();
    for (subscribers, partitions) in topics {
        for id in partitions {
            match current_owners.get(id) {
                // The subscribers are sorted by index.
                Some(owner) if subscribers.binary_search(owner).is_ok() => {
                    loads[*owner] += 1;
                    assigned.push(AssignedPartition { id: *id, owner: *owner, subscribers });
                }
                _ => unassigned.push((*id, subscribers)),
            }
        }
    }
    for (id, subscribers) in unassigned {
        let owner = least_loaded(&loads, subscribers);
        loads[owner] += 1;
        assigned.push(AssignedPartition { id, owner, subscribers });
    }
    balance(&mut assigned, &mut loads);
    let mut owned = vec![Vec::new(); members.len()];
    for partition in assigned {
        owned[partition.owner].push(partition.id);
    }
    owned
}

/// Moves partitions from members with more to subscribers with fewer, until each difference is at most one.
fn balance(assigned: &mut [AssignedPartition<'_>], loads: &mut [usize]) {
    loop {
        let mut has_moved = false;
        for partition in assigned.iter_mut() {
            let other = least_loaded(loads, partition.subscribers);
            if loads[other] + 1 < loads[partition.owner] {
                loads[other] += 1;
                loads[partition.owner] -= 1;
                partition.owner = other;
                has_moved = true;
            }
        }
        // Each move makes the loads more equal, so the loop terminates.
        if !has_moved {
            return;
        }
    }
}

fn least_loaded(loads: &[usize], subscribers: &[usize]) -> usize {
    let least = subscribers.iter().copied().min_by_key(|index| loads[*index]);
    least.expect("only topics with subscribers are assigned")
}

impl fmt::Display for Assignor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        })
    }
}

impl FromStr for Assignor {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "uniform" => Ok(Self::Uniform),
            "range" => Ok(Self::Range),
            _ => Err(format!("unknown assignor {name:?}: use \"uniform\" or \"range\"")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The assignment of partitions by member, for topics with these numbers of partitions.
    fn assign(
        assignor: Assignor,
        subscriptions: &[(Vec<usize>, BTreeSet<PartitionId>)],
        sizes: &[usize],
    ) -> Vec<Vec<PartitionId>> {
        let names: Vec<Arc<str>> = (0..sizes.len()).map(|topic| format!("t{topic}").into()).collect();
        let partitions: Vec<Vec<PartitionId>> = sizes
            .iter()
            .enumerate()
            .map(|(topic, size)| (0..*size).map(|n| PartitionId::new((topic * 100 + n) as u64)).collect())
            .collect();
        let topics: TopicPartitions<'_> =
            names.iter().map(AsRef::as_ref).zip(partitions.iter().map(Vec::as_slice)).collect();
        let subscribed: Vec<Vec<Arc<str>>> = subscriptions
            .iter()
            .map(|(topics, _)| topics.iter().map(|topic| Arc::clone(&names[*topic])).collect())
            .collect();
        let members: Vec<Subscriber<'_>> = subscriptions
            .iter()
            .zip(&subscribed)
            .enumerate()
            .map(|(number, ((_, current), topics))| Subscriber {
                id: format!("m{number:03}").into(),
                instance: None,
                topics,
                current,
            })
            .collect();
        assignor.assign(&members, &topics).into_iter().map(|(_, owned)| owned).collect()
    }

    fn none() -> BTreeSet<PartitionId> {
        BTreeSet::new()
    }

    #[test]
    fn range_gives_the_same_numbers_of_all_topics() {
        let all = vec![0, 1];
        let owned = assign(Assignor::Range, &[(all.clone(), none()), (all, none())], &[3, 3]);
        let numbers = |member: usize| owned[member].iter().map(|id| id.get()).collect::<Vec<_>>();
        assert_eq!((numbers(0), numbers(1)), (vec![0, 1, 100, 101], vec![2, 102]));
    }

    #[test]
    fn a_new_member_takes_only_its_share() {
        let before = assign(Assignor::Uniform, &[(vec![0], none()), (vec![0], none())], &[9]);
        let current = |member: usize| before[member].iter().copied().collect::<BTreeSet<_>>();
        let members = [(vec![0], current(0)), (vec![0], current(1)), (vec![0], none())];
        let after = assign(Assignor::Uniform, &members, &[9]);
        assert_eq!(after.iter().map(Vec::len).collect::<Vec<_>>(), [3, 3, 3]);
        let moved =
            (0..2).flat_map(|member| after[member].iter().filter(move |p| !current(member).contains(p)));
        assert_eq!(moved.count(), 0, "members that stay get no partitions from each other");
    }

    proptest! {
        #[test]
        fn every_partition_of_a_subscribed_topic_has_one_owner_that_subscribes(
            subscriptions in prop::collection::vec(prop::collection::btree_set(0_usize..4, 0..4), 1..8),
            sizes in prop::collection::vec(1_usize..20, 4),
            range in any::<bool>(),
        ) {
            let assignor = if range { Assignor::Range } else { Assignor::Uniform };
            let members: Vec<_> =
                subscriptions.iter().map(|topics| (topics.iter().copied().collect(), none())).collect();
            let owned = assign(assignor, &members, &sizes);
            for (member, partitions) in owned.iter().enumerate() {
                for partition in partitions {
                    prop_assert!(subscriptions[member].contains(&(partition.get() as usize / 100)));
                }
            }
            let subscribed: BTreeSet<usize> = subscriptions.iter().flatten().copied().collect();
            let expected: usize = subscribed.iter().map(|topic| sizes[*topic]).sum();
            let all: Vec<PartitionId> = owned.iter().flatten().copied().collect();
            prop_assert_eq!(all.len(), expected);
            prop_assert_eq!(all.into_iter().collect::<BTreeSet<_>>().len(), expected);
            // With equal subscriptions the loads differ by one at most.
            if !range && subscriptions.iter().all(|topics| topics == &subscriptions[0]) {
                let loads = owned.iter().map(Vec::len);
                prop_assert!(loads.clone().max().unwrap_or(0) - loads.min().unwrap_or(0) <= 1);
            }
        }

        #[test]
        fn an_unchanged_group_keeps_its_assignment(
            subscriptions in prop::collection::vec(prop::collection::btree_set(0_usize..4, 0..4), 1..8),
            sizes in prop::collection::vec(1_usize..20, 4),
        ) {
            let members = |current: Vec<BTreeSet<PartitionId>>| -> Vec<(Vec<usize>, BTreeSet<PartitionId>)> {
                subscriptions.iter().map(|topics| topics.iter().copied().collect()).zip(current).collect()
            };
            let sorted = |owned: Vec<Vec<PartitionId>>| -> Vec<BTreeSet<PartitionId>> {
                owned.into_iter().map(|partitions| partitions.into_iter().collect()).collect()
            };
            let first = sorted(assign(Assignor::Uniform, &members(vec![none(); subscriptions.len()]), &sizes));
            let second = sorted(assign(Assignor::Uniform, &members(first.clone()), &sizes));
            prop_assert_eq!(first, second);
        }
    }
}
