//! Limits.

/// Limit of a policy file, in bytes.
pub const POLICY_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Limit of a model file, in bytes.
pub(crate) const MODEL_FILE_BYTES_MAX: u64 = 16 * 1024;

/// Limit of nested brackets in a matcher. Casbin parses them recursively without a limit.
pub(crate) const NESTED_BRACKETS_MAX: usize = 16;

/// Limit of a line, and of a matcher that spans several lines, in bytes.
pub(crate) const LINE_BYTES_MAX: usize = 1024;

/// Limit of rules and role links together.
pub(crate) const RULES_MAX: usize = 10_000;

/// Limit of rules that Casbin compares for a decision without another thread.
pub(crate) const INLINE_RULES_MAX: usize = 32;

/// Limit of cached decisions: enough for clients that list all topics. With the longest names, they take about 20 MiB.
pub(crate) const CACHED_DECISIONS_MAX: usize = 30_000;

/// Limit of role links from a subject to its highest role. Casbin searches ten levels, with the subject as the
/// first, and ignores roles above them.
pub(crate) const ROLE_DEPTH_MAX: usize = 9;

/// Limit of the name of a subject or role, in bytes: that of a URI in a certificate.
pub const SUBJECT_BYTES_MAX: usize = 256;

/// Limit of a topic name, in bytes.
pub(crate) const TOPIC_BYTES_MAX: usize = 249;
