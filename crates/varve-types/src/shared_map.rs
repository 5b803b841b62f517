//! A copy-on-write map with cheap clones.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// With 100,000 entries, copying one bucket takes a few microseconds.
const BUCKETS: usize = 256;

/// A map for replicated state machines, which publish a copy of their state after each change. A clone shares all
/// entries, and a change copies only one bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedMap<K, V> {
    buckets: Vec<Arc<BTreeMap<K, V>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { buckets: vec![Arc::default(); BUCKETS], len: 0 }
    }
}

impl<K: Clone + Hash + Ord, V: Clone> SharedMap<K, V> {
    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.buckets.iter().flat_map(|bucket| bucket.iter())
    }

    /// The value of a key.
    #[must_use]
    pub fn get<Q: Hash + Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.buckets[bucket_of(key)].get(key)
    }

    /// The mutable value of a key.
    pub fn get_mut<Q: Hash + Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let bucket = &mut self.buckets[bucket_of(key)];
        // Do not copy the bucket if the entry does not exist.
        if !bucket.contains_key(key) {
            return None;
        }
        Arc::make_mut(bucket).get_mut(key)
    }

    /// The stored key that equals `key`. If it is an [`Arc`], callers can clone it instead of allocating another one.
    #[must_use]
    pub fn get_key<Q: Hash + Ord + ?Sized>(&self, key: &Q) -> Option<&K>
    where
        K: Borrow<Q>,
    {
        self.buckets[bucket_of(key)].get_key_value(key).map(|(key, _)| key)
    }

    /// The smallest key that is not below `start`. Searches every bucket, so it is slower than [`SharedMap::get`].
    #[must_use]
    pub fn first_key_from(&self, start: &K) -> Option<&K> {
        self.buckets.iter().filter_map(|bucket| bucket.range(start..).next()).map(|(key, _)| key).min()
    }

    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let previous = Arc::make_mut(&mut self.buckets[bucket_of(&key)]).insert(key, value);
        if previous.is_none() {
            self.len += 1;
        }
        previous
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Hash + Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let bucket = &mut self.buckets[bucket_of(key)];
        if !bucket.contains_key(key) {
            return None;
        }
        self.len -= 1;
        Arc::make_mut(bucket).remove(key)
    }
}

fn bucket_of(key: &(impl Hash + ?Sized)) -> usize {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    (hasher.finish() % BUCKETS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_copies_one_bucket_and_does_not_affect_clones() {
        let mut map = SharedMap::<Arc<str>, _>::default();
        for number in 0..1_000 {
            map.insert(number.to_string().into(), number);
        }
        let before = map.clone();
        assert_eq!(map.insert("7".into(), 0), Some(7));
        let copied = before.buckets.iter().zip(&map.buckets).filter(|(a, b)| !Arc::ptr_eq(a, b)).count();
        assert_eq!((copied, before.get("7"), map.get("7")), (1, Some(&7), Some(&0)));
        assert_eq!((map.remove("7"), map.remove("7")), (Some(0), None));
        assert_eq!((map.len(), map.iter().count(), before.len()), (999, 999, 1_000));
    }
}
