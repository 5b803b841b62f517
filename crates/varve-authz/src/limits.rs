//! Limits.

/// Limit of a policy file, in bytes.
pub const POLICY_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Limit of a model file, in bytes.
pub(crate) const MODEL_FILE_BYTES_MAX: u64 = 16 * 1024;

/// Limit of nested brackets in a matcher. They are parsed recursively.
pub(crate) const NESTED_BRACKETS_MAX: usize = 16;

/// Limit of a line, and of a matcher that spans several lines, in bytes.
pub(crate) const LINE_BYTES_MAX: usize = 1024;

/// Limit of rules and role links together.
pub(crate) const RULES_MAX: usize = 10_000;

/// Number of rules whose comparison counts as one unit of a task's budget. A task yields after 128 units.
pub(crate) const RULES_PER_BUDGET_UNIT: usize = 64;

/// Limit of role links from a subject to its highest role. Casbin searches ten levels, with the subject as the
/// first, and ignores roles above them.
pub(crate) const ROLE_DEPTH_MAX: usize = 9;

/// Limit of the name of a subject or role, in bytes: that of a URI in a certificate.
pub const SUBJECT_BYTES_MAX: usize = 256;

/// Limit of a topic name, in bytes.
pub(crate) const TOPIC_BYTES_MAX: usize = 249;
