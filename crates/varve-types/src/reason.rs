//! The stable error codes of the API. Clients choose their reaction by them. `docs/errors.md` lists them.

use std::fmt;
use std::str::FromStr;

use crate::meta;

/// Whether to retry a failed call, with exponential backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Retry {
    /// Do not retry: the call would fail again, or needs a decision of the caller.
    Never,
    /// Retry only idempotent calls: reads, and batches of an idempotent producer.
    Idempotent,
    /// Retry any call: the failed attempt had no effect.
    Always,
}

/// A reason that this version does not know.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown error reason {0:?}: the server may be newer than this client")]
pub struct UnknownReason(pub String);

/// Declares the reasons, so that all properties of a reason are in one place. `happened: true` means that the call may
/// have taken effect.
macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $retry:ident, happened: $happened:literal,
        [$($key:ident),*];)*) => {
        /// Why a call failed. Names and meanings are stable; new ones may be added.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Reason {
            $($(#[$doc])* $variant,)*
        }

        impl Reason {
            /// Every reason, in the order of `docs/errors.md`.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The stable name, as sent in `google.rpc.ErrorInfo`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Whether to retry the call.
            #[must_use]
            pub const fn retry(self) -> Retry {
                match self { $(Self::$variant => Retry::$retry,)* }
            }

            /// Whether the call may have taken effect although it failed.
            #[must_use]
            pub const fn may_have_happened(self) -> bool {
                match self { $(Self::$variant => $happened,)* }
            }

            /// Keys of the metadata that errors with this reason contain, if the values are known.
            #[must_use]
            pub const fn metadata_keys(self) -> &'static [&'static str] {
                match self { $(Self::$variant => &[$(meta::$key),*],)* }
            }
        }
    };
}

reasons! {
    /// The offset is below the log start offset: its record was trimmed.
    OffsetTrimmed = "OFFSET_TRIMMED", Never, happened: false, [LOG_START_OFFSET, HIGH_WATERMARK];
    /// The offset is above the high watermark.
    OffsetBeyondTail = "OFFSET_BEYOND_TAIL", Never, happened: false, [LOG_START_OFFSET, HIGH_WATERMARK];
    /// Another server leads the partition (or the controller).
    NotLeader = "NOT_LEADER", Always, happened: false, [LEADER_ID, LEADER_ADDR, TERM];
    /// The partition has no leader at present.
    NoLeader = "NO_LEADER", Always, happened: false, [];
    /// The batch was proposed, but the server lost leadership (or its disk failed) before it knew of the commit.
    CommitUnknown = "COMMIT_UNKNOWN", Idempotent, happened: true, [];
    /// The log's next offset differs from the one that the conditional append expects.
    ExpectedOffsetMismatch = "EXPECTED_OFFSET_MISMATCH", Never, happened: false,
        [EXPECTED_OFFSET, ACTUAL_OFFSET];
    /// A newer instance of the producer has fenced this one.
    Fenced = "FENCED", Never, happened: false, [PRODUCER_ID, CURRENT_EPOCH];
    /// The batch's sequence number does not follow the producer's last batch.
    OutOfOrderSequence = "OUT_OF_ORDER_SEQUENCE", Never, happened: false,
        [PRODUCER_ID, EXPECTED_SEQUENCE, ACTUAL_SEQUENCE];
    /// The partition does not know the producer, and the batch is not its first.
    UnknownProducer = "UNKNOWN_PRODUCER", Never, happened: false, [PRODUCER_ID];
    /// The authorization policy denies the request.
    PermissionDenied = "PERMISSION_DENIED", Never, happened: false,
        [SUBJECT, ACTION, OBJECT, RULE];
    /// The caller has no credentials that the server accepts.
    Unauthenticated = "UNAUTHENTICATED", Never, happened: false, [];
    /// A record is larger than the topic allows.
    RecordTooLarge = "RECORD_TOO_LARGE", Never, happened: false, [SIZE_BYTES, SIZE_BYTES_MAX];
    /// A batch, or the message that contains it, is larger than the receiver accepts.
    BatchTooLarge = "BATCH_TOO_LARGE", Never, happened: false, [SIZE_BYTES, SIZE_BYTES_MAX];
    /// A record for a compacted topic has no key.
    KeyMissing = "KEY_MISSING", Never, happened: false, [];
    /// An encoded batch is corrupt or malformed.
    InvalidBatch = "INVALID_BATCH", Never, happened: false, [];
    /// A field of the request is missing or invalid.
    InvalidRequest = "INVALID_REQUEST", Never, happened: false, [FIELD];
    /// The name is not 1 to 249 of `A-Z a-z 0-9 . _ -`, or is `.` or `..`.
    InvalidTopicName = "INVALID_TOPIC_NAME", Never, happened: false, [TOPIC];
    /// The topic does not exist, and the server does not create it.
    TopicNotFound = "TOPIC_NOT_FOUND", Never, happened: false, [TOPIC];
    /// The topic was deleted, and another one was created with the same name.
    TopicRecreated = "TOPIC_RECREATED", Never, happened: false, [TOPIC, TOPIC_ID];
    /// The topic already exists.
    TopicExists = "TOPIC_EXISTS", Never, happened: false, [TOPIC];
    /// The topic has no partition with this number.
    PartitionNotFound = "PARTITION_NOT_FOUND", Never, happened: false, [TOPIC, PARTITION, PARTITIONS];
    /// The cluster has no server with this id.
    NodeNotFound = "NODE_NOT_FOUND", Never, happened: false, [NODE_ID];
    /// Another running server has the same name.
    NodeNameTaken = "NODE_NAME_TAKEN", Always, happened: false, [NODE_ID];
    /// The server's version is older than the cluster allows.
    VersionTooOld = "VERSION_TOO_OLD", Never, happened: false, [FEATURE_LEVEL];
    /// The consumer group does not exist.
    GroupNotFound = "GROUP_NOT_FOUND", Never, happened: false, [GROUP];
    /// The change requires a consumer group without members.
    GroupNotEmpty = "GROUP_NOT_EMPTY", Never, happened: false, [GROUP];
    /// The consumer group does not have this member: it left, or its session expired. It must join again.
    UnknownMember = "UNKNOWN_MEMBER", Never, happened: false, [GROUP];
    /// The member's epoch is outdated, or the partition is now assigned to another member.
    StaleMemberEpoch = "STALE_MEMBER_EPOCH", Never, happened: false, [GROUP];
    /// Another process has joined the consumer group with the same instance id.
    MemberReplaced = "MEMBER_REPLACED", Never, happened: false, [GROUP];
    /// The previous transaction of the transactional id has not ended in all its partitions yet.
    TransactionBusy = "TRANSACTION_BUSY", Always, happened: false, [];
    /// The request does not fit the state of the transaction, for example because that has ended.
    TransactionState = "TRANSACTION_STATE", Never, happened: false, [];
    /// The cluster has forgotten the transactional id, or it has another producer id.
    TransactionalIdUnknown = "TRANSACTIONAL_ID_UNKNOWN", Never, happened: false, [];
    /// The timeout for transactions is zero, or above the maximum of the server.
    TransactionTimeoutInvalid = "TRANSACTION_TIMEOUT_INVALID", Never, happened: false, [];
    /// There is no such transactional id or transaction to describe or abort.
    TransactionNotFound = "TRANSACTION_NOT_FOUND", Never, happened: false, [];
    /// A transaction that has not ended contains offsets of the consumer group.
    OffsetsPending = "OFFSETS_PENDING", Always, happened: false, [GROUP];
    /// The user does not exist.
    UserNotFound = "USER_NOT_FOUND", Never, happened: false, [];
    /// The user already exists.
    UserExists = "USER_EXISTS", Never, happened: false, [];
    /// The server belongs to no cluster yet.
    NotInitialized = "NOT_INITIALIZED", Always, happened: false, [NODE_ADDR];
    /// The cluster is already initialized.
    ClusterExists = "CLUSTER_EXISTS", Never, happened: false, [];
    /// The request is for another cluster than that of the server.
    WrongCluster = "WRONG_CLUSTER", Always, happened: false, [];
    /// The state of the cluster does not allow the change.
    ChangeRefused = "CHANGE_REFUSED", Never, happened: false, [];
    /// The cluster or the caller has reached a quota, such as the number of partitions.
    Quota = "QUOTA", Never, happened: false, [LIMIT];
    /// The server has too many requests in flight.
    Overloaded = "OVERLOADED", Always, happened: false, [LIMIT];
    /// The server's disk is full.
    DiskFull = "DISK_FULL", Always, happened: false, [];
    /// The stored data is corrupt, and the server does not return it.
    DataLoss = "DATA_LOSS", Never, happened: false, [FILE, POSITION];
    /// The server cannot use one of its files. If a disk sync failed, it accepts no writes until it is restarted.
    StorageStopped = "STORAGE_STOPPED", Idempotent, happened: true, [];
    /// An object store does not answer, or returns wrong data.
    StoreUnavailable = "STORE_UNAVAILABLE", Always, happened: false, [];
    /// An object store cannot be used with this address, or with the credentials of a server.
    StoreRejected = "STORE_REJECTED", Never, happened: false, [];
    /// The store has no such backup.
    BackupNotFound = "BACKUP_NOT_FOUND", Never, happened: false, [];
    /// The server is shutting down.
    ShuttingDown = "SHUTTING_DOWN", Always, happened: false, [];
    /// There was no response before the deadline.
    Deadline = "DEADLINE", Idempotent, happened: true, [];
    /// The call was cancelled.
    Cancelled = "CANCELLED", Never, happened: true, [];
    /// The server does not support the call.
    Unimplemented = "UNIMPLEMENTED", Never, happened: false, [];
    /// An unexpected error in the server.
    Internal = "INTERNAL", Never, happened: true, [];
    /// The client could not connect. Reported by clients, never sent by servers.
    Unreachable = "UNREACHABLE", Always, happened: false, [];
    /// The connection closed before the response arrived. Reported by clients, never sent by servers.
    ConnectionLost = "CONNECTION_LOST", Idempotent, happened: true, [];
    /// The TLS handshake failed. Reported by clients, never sent by servers.
    TlsFailed = "TLS_FAILED", Never, happened: false, [TLS_PROBLEM];
}

impl Reason {
    /// Whether to retry the call. `idempotent` means that a repeated call has no further effect.
    #[must_use]
    pub const fn retryable(self, idempotent: bool) -> bool {
        match self.retry() {
            Retry::Never => false,
            Retry::Idempotent => idempotent,
            Retry::Always => true,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for Reason {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// A reason that this version does not know becomes [`Reason::Internal`].
#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for Reason {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(String::deserialize(deserializer)?.parse().unwrap_or(Self::Internal))
    }
}

impl FromStr for Reason {
    type Err = UnknownReason;

    fn from_str(name: &str) -> Result<Self, UnknownReason> {
        let known = Self::ALL.iter().find(|reason| reason.name() == name);
        known.copied().ok_or_else(|| UnknownReason(name.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_can_be_parsed_again() {
        for reason in Reason::ALL {
            assert_eq!(reason.name().parse(), Ok(*reason));
        }
        assert_eq!("UNHEARD_OF".parse::<Reason>(), Err(UnknownReason("UNHEARD_OF".into())));
    }

    #[test]
    fn calls_that_may_have_had_an_effect_are_retried_only_if_idempotent() {
        for reason in Reason::ALL {
            assert!(!(reason.may_have_happened() && reason.retryable(false)), "{reason}");
        }
    }
}
