//! Feature levels, for clusters with nodes of different versions.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A feature level identifies all commands, fields and rules of the metadata that a version supports.
///
/// Each node reports the highest level that it supports, [`FeatureLevel::SUPPORTED`]. The level of the
/// cluster ([`Metadata::feature_level`](crate::Metadata::feature_level)) rises to the lowest of its nodes,
/// and never decreases. Nodes only write what the cluster's level includes, since older versions could not
/// apply anything else. A version that does not support the cluster's level can neither join nor start.
///
/// To add a level, declare a constant for it, set [`FeatureLevel::SUPPORTED`] to it, and add it to the table
/// in `docs/operations.md`. New commands only need to return it from
/// [`Command::feature_level`](crate::Command::feature_level). For new fields of existing commands, different
/// results, and everything outside of the metadata, first check `metadata.feature_level() >=
/// FeatureLevel::NAME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(u32);

impl FeatureLevel {
    /// The first release.
    pub const FIRST: Self = Self(1);

    /// The highest level that this version supports.
    pub const SUPPORTED: Self = Self::FIRST;

    /// Creates a level from its number, which may be unknown to this version.
    #[must_use]
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// Its number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0
    }
}

impl Default for FeatureLevel {
    /// The level of a new cluster.
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
