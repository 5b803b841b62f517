//! The tags of a member.

use std::collections::BTreeMap;

/// Limit of all tags of a member, in bytes. Each tag counts with its key, its value and
/// [`TAG_OVERHEAD_BYTES`].
///
/// Gossip sends all tags in one datagram. The protocol aborts the process if the encoded tags exceed 512
/// bytes, so they are limited here well before that.
pub const TAGS_BYTES_MAX: usize = 496;

/// Key of the internal tag that announces that a member stops or leaves. Its value is [`STOPPED`] or [`LEFT`]. Callers
/// cannot use keys with this prefix.
///
/// Serf has no message for a stop, and the one for a leave is not reliable: a member that already knows of it
/// from a state exchange rejects the message as old, and later reports a failure. A tag is never rejected.
pub(crate) const DEPARTURE_KEY: &str = "\0";

/// Value of [`DEPARTURE_KEY`] for a permanent leave.
pub(crate) const LEFT: &str = "";

/// Value of [`DEPARTURE_KEY`] for a stop. It is short, because it is not counted in [`TAGS_BYTES_MAX`].
pub(crate) const STOPPED: &str = "s";

/// Encoding overhead of one tag, in bytes.
pub const TAG_OVERHEAD_BYTES: usize = 9;

/// A small map of strings, limited to [`TAGS_BYTES_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tags {
    entries: BTreeMap<String, String>,
}

impl Tags {
    /// Creates an empty map.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a tag.
    ///
    /// # Errors
    ///
    /// If the key is empty or starts with a NUL character, or the tags would exceed [`TAGS_BYTES_MAX`]. The
    /// tags are unchanged then.
    pub fn insert(&mut self, key: impl Into<String>, value: impl Into<String>) -> Result<(), TagsError> {
        let key = key.into();
        let value = value.into();
        if key.is_empty() || key.starts_with(DEPARTURE_KEY) {
            return Err(TagsError::BadKey);
        }
        let replaced = self.entries.get(&key).map_or(0, |old| tag_bytes(&key, old));
        let size_bytes = self.size_bytes() - replaced + tag_bytes(&key, &value);
        if size_bytes > TAGS_BYTES_MAX {
            return Err(TagsError::TooLarge { key, size_bytes });
        }
        self.entries.insert(key, value);
        Ok(())
    }

    /// Returns the value of a tag.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.entries.get(key).map(String::as_str)
    }

    /// Iterates over all tags, sorted by key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Converts the tags of a peer, and removes internal ones. Their size is not checked, because the protocol limits
    /// it.
    pub(crate) fn from_peer<'a>(entries: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let entries = entries.filter(|(key, _)| !key.starts_with(DEPARTURE_KEY));
        let entries = entries.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        Self { entries }
    }

    fn size_bytes(&self) -> usize {
        self.entries.iter().map(|(key, value)| tag_bytes(key, value)).sum()
    }
}

impl<K: Into<String>, V: Into<String>, const N: usize> TryFrom<[(K, V); N]> for Tags {
    type Error = TagsError;

    fn try_from(entries: [(K, V); N]) -> Result<Self, TagsError> {
        let mut tags = Self::new();
        for (key, value) in entries {
            tags.insert(key, value)?;
        }
        Ok(tags)
    }
}

fn tag_bytes(key: &str, value: &str) -> usize {
    key.len() + value.len() + TAG_OVERHEAD_BYTES
}

/// A tag was rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TagsError {
    /// The key is empty or reserved.
    #[error("a tag needs a key that does not start with a NUL character")]
    BadKey,
    /// The tags would exceed the limit.
    #[error(
        "tag `{key}` would increase the tags to {size_bytes} bytes, over the limit of {TAGS_BYTES_MAX}; shorten it"
    )]
    TooLarge {
        /// The tag that was set.
        key: String,
        /// Size of all tags, in bytes.
        size_bytes: usize,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_over_the_limit_are_rejected() {
        let mut tags = Tags::try_from([("a", "1")]).unwrap();
        let before = tags.clone();
        let room = TAGS_BYTES_MAX - tags.size_bytes() - TAG_OVERHEAD_BYTES - 1;
        let refused = tags.insert("b", "x".repeat(room + 1)).unwrap_err();
        assert_eq!(refused, TagsError::TooLarge { key: "b".to_owned(), size_bytes: TAGS_BYTES_MAX + 1 });
        assert_eq!(tags, before);
        assert_eq!(tags.insert("b", "x".repeat(room)), Ok(()));
    }

    #[test]
    fn a_replaced_tag_frees_its_size() {
        let mut tags = Tags::new();
        let full = "x".repeat(TAGS_BYTES_MAX - TAG_OVERHEAD_BYTES - 1);
        tags.insert("a", full.clone()).unwrap();
        assert_eq!(tags.insert("a", full), Ok(()));
    }

    #[test]
    fn reserved_and_empty_keys_are_rejected() {
        assert_eq!(Tags::new().insert("", "value"), Err(TagsError::BadKey));
        assert_eq!(Tags::new().insert(DEPARTURE_KEY, ""), Err(TagsError::BadKey));
    }
}
