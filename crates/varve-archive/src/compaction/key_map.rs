//! The memory of a compaction: the newest record of each key, and the records that are superseded.

/// The first allocation of a map, in entries.
const ENTRIES_INITIAL: usize = 1024;

/// A map has room for this many entries, whatever its limit is. Three quarters of them are more than none.
const ENTRIES_MIN: usize = 4;

/// Finds the newest record of each key in bounded memory, for one part of the hash range at a time.
///
/// The map is a vector that is sorted and deduplicated whenever it is full, so clients cannot slow it down by their
/// choice of keys. If too many keys remain, it gives up those with the highest hashes, and ignores them until the next
/// part. Each part needs all records again.
#[derive(Debug)]
pub(super) struct KeyMap {
    entries: Vec<KeyEntry>,
    entries_max: usize,
    /// The lowest hash of the current part.
    first: u128,
    /// The highest hash of the current part.
    last: u128,
}

/// Ordered by hash, then by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyEntry {
    // The alignment of a `u128` would make an entry a third larger.
    prefix: u64,
    suffix: u64,
    position: u64,
}

impl KeyEntry {
    fn hash(&self) -> u128 {
        u128::from(self.prefix) << 64 | u128::from(self.suffix)
    }
}

impl KeyMap {
    /// Creates a map for the whole hash range. It allocates memory as it grows, up to `bytes_max`.
    pub(super) fn new(bytes_max: usize) -> Self {
        let entries_max = (bytes_max / size_of::<KeyEntry>()).max(ENTRIES_MIN);
        Self { entries: Vec::new(), entries_max, first: 0, last: u128::MAX }
    }

    /// Adds the record at `position`, if its key is in the current part. May mark records in `superseded` as
    /// [`KeyMap::sort`] does.
    pub(super) fn insert(&mut self, hash: u128, position: u64, superseded: &mut Bitmap) {
        if self.entries.len() == self.entries.capacity() {
            self.make_room(superseded);
        }
        if (self.first..=self.last).contains(&hash) {
            self.entries.push(KeyEntry { prefix: (hash >> 64) as u64, suffix: hash as u64, position });
        }
    }

    /// Keeps the highest position of each key, and marks the others in `superseded`. Call it before any lookup.
    pub(super) fn sort(&mut self, superseded: &mut Bitmap) {
        self.entries.sort_unstable();
        self.entries.dedup_by(|newer, kept| {
            let is_same_key = newer.hash() == kept.hash();
            if is_same_key {
                superseded.set(kept.position);
                kept.position = newer.position;
            }
            is_same_key
        });
    }

    pub(super) fn contains(&self, hash: u128) -> bool {
        (self.first..=self.last).contains(&hash)
            && self.entries.binary_search_by_key(&hash, KeyEntry::hash).is_ok()
    }

    /// Whether the map has a hash that begins with these 64 bits.
    pub(super) fn contains_prefix(&self, prefix: u64) -> bool {
        self.entries.binary_search_by_key(&prefix, |entry| entry.prefix).is_ok()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Empties the map and starts the next part. If there is none, frees the memory and returns false.
    pub(super) fn next_part(&mut self) -> bool {
        let Some(first) = self.last.checked_add(1) else {
            self.entries = Vec::new();
            return false;
        };
        self.entries.clear();
        self.first = first;
        self.last = u128::MAX;
        true
    }

    /// The share of the hash range that the current part covers, if it is the first one.
    pub(super) fn first_part_share(&self) -> Option<f64> {
        (self.first == 0).then(|| self.progress(1.0))
    }

    /// The share of the hash range that is done, if `of_part` of the current part is. Both are between 0 and 1.
    pub(super) fn progress(&self, of_part: f64) -> f64 {
        (self.first as f64 + (self.last - self.first) as f64 * of_part) / u128::MAX as f64
    }

    /// Frees at least a quarter of the vector, so that a sort is rare.
    fn make_room(&mut self, superseded: &mut Bitmap) {
        self.sort(superseded);
        let len = self.entries.len();
        let capacity = (2 * len).max(ENTRIES_INITIAL).min(self.entries_max);
        self.entries.reserve_exact(capacity.saturating_sub(len));
        let kept_max = self.entries_max / 4 * 3;
        if len > kept_max {
            self.entries.truncate(kept_max);
            self.last = self.entries[kept_max - 1].hash();
        }
    }
}

/// A set of positions, with one bit for each. It allocates nothing before the first position is set.
#[derive(Debug, Default)]
pub(super) struct Bitmap {
    words: Vec<u64>,
    expected_len: u64,
}

impl Bitmap {
    /// Creates an empty set for positions below `expected_len`. Higher ones enlarge it.
    pub(super) fn new(expected_len: u64) -> Self {
        Self { words: Vec::new(), expected_len }
    }

    pub(super) fn set(&mut self, position: u64) {
        let word = (position / 64) as usize;
        if word >= self.words.len() {
            let len = (word + 1).max(self.expected_len.div_ceil(64) as usize);
            self.words.reserve_exact(len - self.words.len());
            self.words.resize(len, 0);
        }
        self.words[word] |= 1 << (position % 64);
    }

    pub(super) fn contains(&self, position: u64) -> bool {
        self.words.get((position / 64) as usize).is_some_and(|word| word & (1 << (position % 64)) != 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of_val(self.words.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Inserts `rounds` records of each key, part by part. Returns the number of parts and the largest allocation.
    fn run(keys: u64, rounds: u64, bytes_max: usize) -> (usize, usize) {
        let hash = |key: u64| u128::from(key).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        let mut map = KeyMap::new(bytes_max);
        let mut superseded = Bitmap::new(keys * rounds);
        let mut parts = 0;
        let mut found = 0;
        let mut allocated = 0;
        loop {
            for position in 0..keys * rounds {
                map.insert(hash(position % keys), position, &mut superseded);
                allocated = allocated.max(map.entries.capacity() * size_of::<KeyEntry>());
            }
            map.sort(&mut superseded);
            parts += 1;
            found += (0..keys + 10).filter(|key| map.contains(hash(*key))).count() as u64;
            if !map.next_part() {
                break;
            }
        }
        assert_eq!(found, keys, "each key is in exactly one part");
        for position in 0..keys * rounds {
            assert_eq!(superseded.contains(position), position < keys * (rounds - 1), "position {position}");
        }
        (parts, allocated)
    }

    #[test]
    fn keys_that_do_not_fit_are_handled_in_parts_within_the_limit() {
        // A part has between 300 and 400 keys.
        let bytes_max = 400 * size_of::<KeyEntry>();
        let (parts, allocated) = run(2000, 3, bytes_max);
        assert!((5..=7).contains(&parts), "{parts} parts");
        assert_eq!(allocated, bytes_max);
    }

    #[test]
    fn few_keys_need_little_memory() {
        assert_eq!(run(100, 50, 16 << 20), (1, ENTRIES_INITIAL * size_of::<KeyEntry>()));
    }

    #[test]
    fn a_limit_of_zero_still_makes_progress() {
        run(50, 2, 0);
    }
}
