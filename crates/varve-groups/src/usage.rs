//! Counts what the groups of each subject take of a shard.

use std::sync::Arc;

use varve_types::SharedMap;

/// Bytes in use: in total, and by the groups of each subject. Groups without a subject count only in the total.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    total: usize,
    by_subject: SharedMap<Arc<str>, usize>,
}

impl Usage {
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    pub(crate) fn of(&self, subject: &str) -> usize {
        self.by_subject.get(subject).copied().unwrap_or_default()
    }

    /// The subject that uses most, with its bytes.
    pub(crate) fn largest(&self) -> Option<(&Arc<str>, usize)> {
        self.by_subject.iter().map(|(subject, bytes)| (subject, *bytes)).max_by_key(|(_, bytes)| *bytes)
    }

    pub(crate) fn add(&mut self, subject: Option<&Arc<str>>, bytes: usize) {
        self.total += bytes;
        if let Some(subject) = subject {
            self.by_subject.insert(Arc::clone(subject), self.of(subject) + bytes);
        }
    }

    /// Takes back what [`Usage::add`] has added.
    pub(crate) fn remove(&mut self, subject: Option<&Arc<str>>, bytes: usize) {
        self.total -= bytes;
        let Some(subject) = subject else { return };
        match self.of(subject) - bytes {
            0 => self.by_subject.remove(subject),
            left => self.by_subject.insert(Arc::clone(subject), left),
        };
    }
}
