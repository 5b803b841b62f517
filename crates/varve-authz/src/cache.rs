//! A cache for the decisions that need Casbin.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::{PoisonError, RwLock};

use crate::action::{Action, Object, OwnedObject};
use crate::limits::{CACHED_DECISIONS_MAX, SUBJECT_BYTES_MAX, TOPIC_BYTES_MAX};
use crate::rule::Decision;

/// Decisions by the hash of their subject, object and action, so that lookups do not allocate.
#[derive(Debug, Default)]
pub(crate) struct DecisionCache(RwLock<HashMap<u64, Entry>>);

#[derive(Debug)]
struct Entry {
    subject: String,
    object: OwnedObject,
    action: Action,
    decision: Decision,
}

impl DecisionCache {
    pub(crate) fn get(&self, subject: &str, object: Object<'_>, action: Action) -> Option<Decision> {
        let entries = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let entry = entries.get(&entries.hasher().hash_one((subject, object, action)))?;
        let is_same = entry.subject == subject && entry.object.borrowed() == object && entry.action == action;
        is_same.then(|| entry.decision.clone())
    }

    /// Caches a decision, unless a name is too long to be valid. Clears the cache if it is full.
    pub(crate) fn put(&self, subject: &str, object: Object<'_>, action: Action, decision: Decision) {
        let is_object_too_long = matches!(object, Object::Topic(name) | Object::Group(name) | Object::Transaction(name) if name.len() > TOPIC_BYTES_MAX);
        if is_object_too_long || subject.len() > SUBJECT_BYTES_MAX {
            return;
        }
        let mut entries = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if entries.len() >= CACHED_DECISIONS_MAX {
            entries.clear();
        }
        let hash = entries.hasher().hash_one((subject, object, action));
        entries.insert(hash, Entry { subject: subject.to_owned(), object: object.into(), action, decision });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rule::Basis;

    #[test]
    fn the_cache_is_bounded() {
        let cache = DecisionCache::default();
        let is_cached = |topic: &str| cache.get("a", Object::Topic(topic), Action::Produce).is_some();
        let put = |topic: &str| {
            let decision = Decision::denied(Basis::NoRule { file: "policy.csv".into() });
            cache.put("a", Object::Topic(topic), Action::Produce, decision);
            is_cached(topic)
        };
        assert!(!put(&"x".repeat(TOPIC_BYTES_MAX + 1)));
        assert!((0..=CACHED_DECISIONS_MAX).all(|at| put(&at.to_string())));
        assert!(!is_cached("0"));
    }
}
