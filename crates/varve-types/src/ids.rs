//! Ids, offsets, indexes and terms. Each has its own type, so that the compiler rejects an offset in place of an index.

use std::ops::Add;

/// Defines a newtype over an integer with the conversions that all of them share.
macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
        pub struct $name($inner);

        impl $name {
            #[doc = concat!("Creates a `", stringify!($name), "` with this value.")]
            pub const fn new(value: $inner) -> Self {
                Self(value)
            }

            /// The value.
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }

        impl From<$name> for $inner {
            fn from(id: $name) -> Self {
                id.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id_type! {
    /// A Raft term. It never decreases.
    Term(u64)
}

impl Term {
    /// The term after this one.
    ///
    /// # Panics
    /// At `u64::MAX`, which no cluster reaches.
    pub const fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("no cluster holds 2^64 elections"))
    }
}

id_type! {
    /// The id of a partition, unique in its cluster and never reused. Each partition is a Raft group. The id is also
    /// the name of its directory on disk.
    PartitionId(u64)
}

impl PartitionId {
    /// The partition of the controller, whose log contains the cluster's metadata.
    pub const CONTROLLER: Self = Self::new(0);
}

id_type! {
    /// The id of a node, assigned by the controller and never reused.
    NodeId(u64)
}

id_type! {
    /// The id of an idempotent producer. Batches of other producers contain -1.
    ProducerId(i64)
}

impl ProducerId {
    /// The lowest id of a named producer. All other producers have lower ids, so the id shows whether a producer has
    /// a name. The epoch does not show it: a named producer gets a new epoch at each start, but Kafka's clients also
    /// raise the epochs of producers without a name, after some errors (KIP-360).
    ///
    /// All ids are below 2^53. Some clients, such as those in JavaScript, read them as floating-point numbers, and could
    /// not tell larger ones apart.
    pub const FIRST_NAMED: Self = Self::new(1 << 52);

    /// Whether this is the id of a named producer.
    pub const fn is_named(self) -> bool {
        self.get() >= Self::FIRST_NAMED.get()
    }
}

id_type! {
    /// The epoch of an idempotent producer: a newer one fences all older ones of the same [`ProducerId`].
    ProducerEpoch(i16)
}

id_type! {
    /// Milliseconds since the Unix epoch. Kafka's clients write -1 for "none".
    Timestamp(i64)
}

id_type! {
    /// The position of an entry in a Raft log. Not every entry contains records, so indexes and
    /// [`Offset`](crate::Offset)s differ.
    Index(u64)
}

impl Index {
    /// The index after this one.
    ///
    /// # Panics
    /// At `u64::MAX`, which no log reaches.
    pub const fn next(self) -> Self {
        Self::new(self.get().checked_add(1).expect("no log holds 2^64 entries"))
    }

    /// The index before this one, or `None` at 0.
    pub fn prev(self) -> Option<Self> {
        self.get().checked_sub(1).map(Self::new)
    }
}

id_type! {
    /// The position of a record in a partition. Records get consecutive offsets from 0 on. Compaction removes records,
    /// and leaves gaps. An offset is never given to another record.
    ///
    /// Batches encode offsets as signed 64-bit integers, so the maximum is [`Offset::MAX`].
    Offset(u64)
}

impl Offset {
    /// The greatest offset that a batch can encode.
    pub const MAX: Self = Self::new(i64::MAX as u64);

    /// Adds a number of records. Returns `None` beyond [`Offset::MAX`].
    pub fn checked_add(self, records: u64) -> Option<Self> {
        self.get().checked_add(records).map(Self::new).filter(|sum| *sum <= Self::MAX)
    }

    /// The offset after this one.
    ///
    /// # Panics
    /// Beyond [`Offset::MAX`], which no log reaches.
    pub fn next(self) -> Self {
        self + 1
    }

    /// The offset before this one, or `None` at 0.
    pub fn prev(self) -> Option<Self> {
        self.get().checked_sub(1).map(Self::new)
    }

    /// The number of offsets from `earlier` (inclusive) to this offset (exclusive), or `None` if `earlier` is later.
    pub fn distance_from(self, earlier: Self) -> Option<u64> {
        self.get().checked_sub(earlier.get())
    }
}

/// Use this for validated counts, and [`Offset::checked_add`] for untrusted ones.
///
/// # Panics
/// Beyond [`Offset::MAX`].
impl Add<u64> for Offset {
    type Output = Self;

    fn add(self, records: u64) -> Self {
        self.checked_add(records).expect("no log holds 2^63 records")
    }
}

id_type! {
    /// The sequence number of an idempotent producer's record in one partition: 0 to `i32::MAX`, then 0 again.
    Sequence(i32)
}

/// Sequence numbers wrap at 2^31: the sign bit is never used.
const SEQUENCE_MASK: u32 = i32::MAX as u32;

impl Sequence {
    /// Adds a number of records. Wraps from `i32::MAX` to 0, as in Kafka.
    pub const fn wrapping_add(self, records: u32) -> Self {
        Self::new(((self.get() as u32).wrapping_add(records) & SEQUENCE_MASK) as i32)
    }

    /// The sequence of the next record.
    pub const fn next(self) -> Self {
        self.wrapping_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displays_the_value_and_debugs_with_the_type() {
        assert_eq!(format!("{} {:?}", Term::new(5), Term::new(5)), "5 Term(5)");
        assert_eq!(format!("{:>4}|{:04}", PartitionId::new(7), NodeId::new(7)), "   7|0007");
    }

    #[test]
    fn converts_both_ways_and_defaults_to_zero() {
        assert_eq!(u64::from(NodeId::from(3)), 3);
        assert_eq!(Timestamp::default(), Timestamp::new(0));
        assert_eq!(Term::new(1).next(), Term::new(2));
    }

    #[test]
    fn indexes_have_a_successor_and_a_predecessor() {
        assert_eq!(Index::new(1).next(), Index::new(2));
        assert_eq!(Index::new(1).prev(), Some(Index::new(0)));
        assert_eq!(Index::new(0).prev(), None);
    }

    #[test]
    fn offsets_count_records() {
        let five = Offset::new(5);
        assert_eq!(five + 3, Offset::new(8));
        assert_eq!(five.next(), Offset::new(6));
        assert_eq!(five.prev(), Some(Offset::new(4)));
        assert_eq!(Offset::default().prev(), None);
        assert_eq!(Offset::new(8).distance_from(five), Some(3));
        assert_eq!(five.distance_from(Offset::new(8)), None);
    }

    #[test]
    fn offsets_do_not_exceed_the_maximum() {
        assert_eq!(Offset::MAX.checked_add(0), Some(Offset::MAX));
        assert_eq!(Offset::MAX.checked_add(1), None);
        assert_eq!(Offset::new(1).checked_add(u64::MAX), None);
    }

    #[test]
    fn sequences_wrap_to_zero() {
        assert_eq!(Sequence::new(7).next(), Sequence::new(8));
        assert_eq!(Sequence::new(i32::MAX).next(), Sequence::new(0));
        assert_eq!(Sequence::new(i32::MAX - 1).wrapping_add(5), Sequence::new(3));
        assert_eq!(Sequence::new(i32::MAX).wrapping_add(i32::MAX as u32), Sequence::new(i32::MAX - 1));
    }
}
