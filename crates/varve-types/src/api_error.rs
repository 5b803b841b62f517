//! The error type of all APIs.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::Reason;

/// Maximum length of an error message in bytes. Messages are sent in HTTP/2 headers, whose size is limited.
pub const ERROR_MESSAGE_BYTES_MAX: usize = 1024;

/// Why a call failed: a stable reason, a message for people, and metadata for programs.
///
/// ```
/// use varve_types::{ApiError, Reason, meta};
///
/// let error = ApiError::new(Reason::OffsetTrimmed, "offset 3 was trimmed: the log starts at 10")
///     .with(meta::LOG_START_OFFSET, 10);
/// assert_eq!(error.number(meta::LOG_START_OFFSET), Some(10));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ApiError {
    /// Stable reason.
    pub reason: Reason,
    /// For people: the problem, the affected object, and often a remedy.
    pub message: String,
    /// Details, by the names in [`meta`](crate::meta).
    pub metadata: BTreeMap<String, String>,
    /// How long to wait before a retry, if the server said so.
    pub retry_after: Option<Duration>,
}

impl ApiError {
    /// Creates an error without metadata. The message is truncated to [`ERROR_MESSAGE_BYTES_MAX`].
    #[must_use]
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(ERROR_MESSAGE_BYTES_MAX));
        Self { reason, message, metadata: BTreeMap::new(), retry_after: None }
    }

    /// Adds metadata. The value is truncated to [`ERROR_MESSAGE_BYTES_MAX`].
    #[must_use]
    pub fn with(mut self, key: &str, value: impl fmt::Display) -> Self {
        let mut value = value.to_string();
        value.truncate(value.floor_char_boundary(ERROR_MESSAGE_BYTES_MAX));
        self.metadata.insert(key.into(), value);
        self
    }

    /// Sets how long the client should wait before a retry.
    #[must_use]
    pub fn retry_after(mut self, delay: Duration) -> Self {
        self.retry_after = Some(delay);
        self
    }

    /// The metadata value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.metadata.get(key).map(String::as_str)
    }

    /// The metadata value of a key as a number. `None` if it is missing or not a number.
    #[must_use]
    pub fn number(&self, key: &str) -> Option<u64> {
        self.get(key)?.parse().ok()
    }

    /// Whether to retry the call. `idempotent` means that a repeated call has no further effect.
    #[must_use]
    pub fn retryable(&self, idempotent: bool) -> bool {
        self.reason.retryable(idempotent)
    }

    /// Whether the call may have taken effect although it failed.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        self.reason.may_have_happened()
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.message.is_empty() {
            return write!(f, "{}", self.reason);
        }
        write!(f, "{} ({})", self.message, self.reason)
    }
}

impl std::error::Error for ApiError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_messages_are_truncated_at_a_character_boundary() {
        let error =
            ApiError::new(Reason::Internal, "é".repeat(ERROR_MESSAGE_BYTES_MAX)).with("k", "ü".repeat(2000));
        assert_eq!(error.message.len(), ERROR_MESSAGE_BYTES_MAX);
        assert_eq!(error.metadata["k"].len(), ERROR_MESSAGE_BYTES_MAX);
    }

    #[test]
    fn displays_message_and_reason() {
        let error = ApiError::new(Reason::NoLeader, "events/3 has no leader");
        assert_eq!(error.to_string(), "events/3 has no leader (NO_LEADER)");
        assert_eq!(ApiError::new(Reason::Internal, "").to_string(), "INTERNAL");
    }
}
