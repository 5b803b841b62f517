//! Errors in Kafka's protocol, and their codes for the reasons of Varve's errors.

use varve_kafka::{ApiKey, ErrorCode};
use varve_types::{ApiError, Reason, meta};

/// The error of a request. Some of Kafka's codes have no [`Reason`].
#[derive(Debug)]
pub(super) struct KafkaError {
    pub(super) code: ErrorCode,
    pub(super) message: String,
    /// The reason in the metrics; `None` if the answer is no failure.
    pub(super) reason: Option<Reason>,
}

impl KafkaError {
    /// An invalid request, for which Kafka has a code of its own.
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), reason: Some(Reason::InvalidRequest) }
    }
}

/// For requests about topics and settings, which any server accepts.
impl From<ApiError> for KafkaError {
    fn from(error: ApiError) -> Self {
        let code = match code(&error) {
            // Only after this code, clients repeat such a request.
            ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::NOT_LEADER_OR_FOLLOWER => ErrorCode::NOT_CONTROLLER,
            code => code,
        };
        Self { code, message: error.message, reason: Some(error.reason) }
    }
}

/// Kafka's code for an error. `docs/errors.md` has the same table.
pub(super) fn code(error: &ApiError) -> ErrorCode {
    match error.reason {
        Reason::PermissionDenied => match error.get(meta::OBJECT) {
            Some("*") => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            Some(object) if object.starts_with("group:") => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            Some(object) if object.starts_with("transaction:") => {
                ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            }
            _ => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        },
        reason => code_of_reason(reason),
    }
}

fn code_of_reason(reason: Reason) -> ErrorCode {
    match reason {
        Reason::OffsetTrimmed | Reason::OffsetBeyondTail => ErrorCode::OFFSET_OUT_OF_RANGE,
        Reason::NotLeader | Reason::ShuttingDown => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        Reason::NoLeader | Reason::NotInitialized => ErrorCode::LEADER_NOT_AVAILABLE,
        // Clients send the batch again. If it was appended after all, it is recognized by its sequence number.
        Reason::CommitUnknown | Reason::Deadline | Reason::Cancelled | Reason::Overloaded => {
            ErrorCode::REQUEST_TIMED_OUT
        }
        Reason::Unreachable | Reason::ConnectionLost | Reason::TlsFailed => ErrorCode::NETWORK_EXCEPTION,
        Reason::Fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
        Reason::OutOfOrderSequence | Reason::UnknownProducer => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        Reason::PermissionDenied => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
        Reason::Unauthenticated => ErrorCode::SASL_AUTHENTICATION_FAILED,
        Reason::RecordTooLarge | Reason::BatchTooLarge => ErrorCode::MESSAGE_TOO_LARGE,
        Reason::KeyMissing | Reason::InvalidBatch => ErrorCode::INVALID_RECORD,
        Reason::InvalidRequest | Reason::ExpectedOffsetMismatch => ErrorCode::INVALID_REQUEST,
        Reason::InvalidTopicName => ErrorCode::INVALID_TOPIC_EXCEPTION,
        Reason::TopicNotFound | Reason::PartitionNotFound => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Reason::TopicRecreated => ErrorCode::UNKNOWN_TOPIC_ID,
        Reason::TopicExists => ErrorCode::TOPIC_ALREADY_EXISTS,
        Reason::NodeNotFound => ErrorCode::BROKER_ID_NOT_REGISTERED,
        Reason::GroupNotFound => ErrorCode::GROUP_ID_NOT_FOUND,
        Reason::GroupNotEmpty => ErrorCode::NON_EMPTY_GROUP,
        Reason::UnknownMember => ErrorCode::UNKNOWN_MEMBER_ID,
        Reason::StaleMemberEpoch => ErrorCode::FENCED_MEMBER_EPOCH,
        Reason::MemberReplaced => ErrorCode::FENCED_INSTANCE_ID,
        Reason::TransactionBusy => ErrorCode::CONCURRENT_TRANSACTIONS,
        Reason::TransactionState => ErrorCode::INVALID_TXN_STATE,
        Reason::TransactionalIdUnknown => ErrorCode::INVALID_PRODUCER_ID_MAPPING,
        Reason::TransactionTimeoutInvalid => ErrorCode::INVALID_TRANSACTION_TIMEOUT,
        Reason::TransactionNotFound => ErrorCode::TRANSACTIONAL_ID_NOT_FOUND,
        Reason::OffsetsPending => ErrorCode::UNSTABLE_OFFSET_COMMIT,
        Reason::UserNotFound => ErrorCode::RESOURCE_NOT_FOUND,
        Reason::ChangeRefused | Reason::Quota => ErrorCode::POLICY_VIOLATION,
        Reason::DiskFull
        | Reason::DataLoss
        | Reason::StorageStopped
        | Reason::StoreUnavailable
        | Reason::StoreRejected => ErrorCode::KAFKA_STORAGE_ERROR,
        Reason::Unimplemented | Reason::VersionTooOld => ErrorCode::UNSUPPORTED_VERSION,
        // Internal errors, and reasons of later versions.
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

/// The code for a topic in a metadata response. After `LEADER_NOT_AVAILABLE`, all clients soon ask again. After another
/// code for a temporary error, sarama fails, and Java's consumer only asks again after 5 minutes.
pub(super) fn metadata_code(error: &ApiError) -> ErrorCode {
    match code(error) {
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::REQUEST_TIMED_OUT => ErrorCode::LEADER_NOT_AVAILABLE,
        code => code,
    }
}

/// The code for a partition in a fetch response. Java's consumer throws an exception for codes that Kafka never sends
/// there.
pub(super) fn fetch_code(error: &ApiError) -> ErrorCode {
    match code(error) {
        expected @ (ErrorCode::OFFSET_OUT_OF_RANGE
        | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        | ErrorCode::UNKNOWN_TOPIC_ID
        | ErrorCode::NOT_LEADER_OR_FOLLOWER
        | ErrorCode::TOPIC_AUTHORIZATION_FAILED
        | ErrorCode::KAFKA_STORAGE_ERROR) => expected,
        ErrorCode::INVALID_TOPIC_EXCEPTION => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        // The client looks for the leader again.
        ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::REQUEST_TIMED_OUT | ErrorCode::NETWORK_EXCEPTION => {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        }
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

/// The code for a request that belongs to the coordinator of a consumer group.
pub(super) fn coordinator_code(error: &ApiError) -> ErrorCode {
    match error.reason {
        // The client looks for the coordinator again, and repeats the request. For OffsetFetch, this is the only code
        // after which every version of Java's consumer does so.
        Reason::NotLeader
        | Reason::NoLeader
        | Reason::NotInitialized
        | Reason::ShuttingDown
        | Reason::CommitUnknown
        | Reason::Deadline
        | Reason::Overloaded
        | Reason::DiskFull
        | Reason::StorageStopped => ErrorCode::NOT_COORDINATOR,
        // The groups are lost, unless an operator restores them. After the code for damaged storage, Java's consumers
        // would look for the coordinator forever.
        Reason::DataLoss => ErrorCode::UNKNOWN_SERVER_ERROR,
        _ => code(error),
    }
}

/// The code for a request of a transactional producer. For `Produce`, it applies to the answer of the transaction's
/// coordinator.
///
/// The code determines whether the client repeats the request, aborts its transaction, or stops. Clients stop after most
/// codes that they do not expect, so the codes follow Kafka's for each API and version.
pub(super) fn transaction_code(error: &ApiError, api: ApiKey, version: i16) -> ErrorCode {
    use ApiKey::{AddOffsetsToTxn, AddPartitionsToTxn, EndTxn, InitProducerId, Produce, TxnOffsetCommit};
    let code = match coordinator_code(error) {
        // After UNKNOWN_SERVER_ERROR, clients do not know the outcome. Each of these requests can safely be repeated.
        ErrorCode::UNKNOWN_SERVER_ERROR
        | ErrorCode::REQUEST_TIMED_OUT
        | ErrorCode::NETWORK_EXCEPTION
        | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        code => code,
    };
    match (code, api, version) {
        // KIP-588.
        (ErrorCode::INVALID_PRODUCER_EPOCH, InitProducerId, 4..)
        | (ErrorCode::INVALID_PRODUCER_EPOCH, AddPartitionsToTxn | AddOffsetsToTxn | EndTxn, 2..) => {
            ErrorCode::PRODUCER_FENCED
        }
        // The transaction does not contain the partition or the group (KIP-890).
        (ErrorCode::INVALID_TXN_STATE, Produce, 11..)
        | (ErrorCode::INVALID_TXN_STATE, TxnOffsetCommit, 4..) => ErrorCode::TRANSACTION_ABORTABLE,
        // Clients send the batch again, and do not look for another leader of the partition.
        (
            ErrorCode::CONCURRENT_TRANSACTIONS
            | ErrorCode::NOT_COORDINATOR
            | ErrorCode::COORDINATOR_NOT_AVAILABLE,
            Produce,
            _,
        ) => ErrorCode::NOT_ENOUGH_REPLICAS,
        // Not all clients expect CONCURRENT_TRANSACTIONS here.
        (ErrorCode::CONCURRENT_TRANSACTIONS, TxnOffsetCommit, ..=1) => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        (ErrorCode::CONCURRENT_TRANSACTIONS, TxnOffsetCommit, _) => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        (ErrorCode::FENCED_MEMBER_EPOCH, TxnOffsetCommit, _) => ErrorCode::ILLEGAL_GENERATION,
        (code, ..) => code,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The dialogue with Kafka in the integration tests cannot cause these errors.
    #[test]
    fn transactional_producers_repeat_requests_after_temporary_errors() {
        let code = |reason, api, version| transaction_code(&ApiError::new(reason, ""), api, version).0;
        for reason in [Reason::NotLeader, Reason::Deadline, Reason::Unreachable, Reason::Internal] {
            assert_eq!(code(reason, ApiKey::Produce, 12), 19, "{reason}");
            for api in [ApiKey::InitProducerId, ApiKey::EndTxn, ApiKey::TxnOffsetCommit] {
                assert!(matches!(code(reason, api, 0), 15 | 16), "{reason}, {api:?}");
            }
        }
        assert_eq!(code(Reason::TransactionBusy, ApiKey::EndTxn, 5), 51);
        assert_eq!(code(Reason::TransactionBusy, ApiKey::Produce, 12), 19);
        assert_eq!(code(Reason::TransactionBusy, ApiKey::TxnOffsetCommit, 1), 15);
        assert_eq!(code(Reason::TransactionBusy, ApiKey::TxnOffsetCommit, 5), 14);
    }

    #[test]
    fn refusals_tell_topics_groups_and_the_cluster_apart() {
        let denied = |object| code(&ApiError::new(Reason::PermissionDenied, "no").with(meta::OBJECT, object));
        assert_eq!(denied("events"), ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        assert_eq!(denied("group:billing"), ErrorCode::GROUP_AUTHORIZATION_FAILED);
        assert_eq!(denied("transaction:payments"), ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
        assert_eq!(denied("*"), ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    }

    #[test]
    fn clients_ask_again_for_a_topic_whose_creation_was_interrupted() {
        for reason in [Reason::CommitUnknown, Reason::Deadline, Reason::NotLeader, Reason::ShuttingDown] {
            assert_eq!(
                metadata_code(&ApiError::new(reason, "")),
                ErrorCode::LEADER_NOT_AVAILABLE,
                "{reason}"
            );
        }
        let missing = ApiError::new(Reason::TopicNotFound, "");
        assert_eq!(metadata_code(&missing), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    }

    #[test]
    fn consumers_retry_a_fetch_during_an_election() {
        for reason in [Reason::NoLeader, Reason::NotLeader, Reason::Deadline, Reason::ShuttingDown] {
            assert_eq!(fetch_code(&ApiError::new(reason, "")), ErrorCode::NOT_LEADER_OR_FOLLOWER, "{reason}");
        }
        let trimmed = ApiError::new(Reason::OffsetTrimmed, "");
        assert_eq!(fetch_code(&trimmed), ErrorCode::OFFSET_OUT_OF_RANGE);
    }

    #[test]
    fn documentation_has_the_same_codes() {
        let page = include_str!("../../../../docs/errors.md");
        for reason in Reason::ALL {
            let row = page.lines().find(|line| line.starts_with(&format!("| `{reason}` |")));
            let row = row.unwrap_or_else(|| panic!("{reason} is missing in docs/errors.md"));
            let number = code_of_reason(*reason).0.to_string();
            let codes = row.split('|').nth(3).unwrap_or_default();
            assert!(codes.split([' ', ',']).any(|code| code == number), "{reason} is {number}: {row}");
        }
    }
}
