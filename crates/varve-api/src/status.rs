//! Converts errors to and from gRPC statuses, and to and from the [`ProduceError`] of produce streams.
//!
//! Use the [`Reason`], never the gRPC code alone: tonic itself returns `OUT_OF_RANGE` for a message over its
//! size limit.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::time::Duration;

use prost::Message;
use tonic::codegen::http::HeaderMap;
use tonic::{Code, ConnectError, Status, TimeoutExpired};
use tonic_types::{ErrorDetails, StatusExt};

use varve_types::{ApiError, Reason, meta};

use crate::v1::ProduceError;

/// The domain of Varve's reasons in `google.rpc.ErrorInfo`.
const ERROR_DOMAIN: &str = "varve";

/// Converts an error to a gRPC status. Reason, details and retry delay are encoded as `google.rpc.ErrorInfo`
/// and `google.rpc.RetryInfo`.
#[must_use]
pub fn to_status(error: ApiError) -> Status {
    let metadata: HashMap<String, String> = error.metadata.into_iter().collect();
    let mut details = ErrorDetails::with_error_info(error.reason.name(), ERROR_DOMAIN, metadata);
    if error.retry_after.is_some() {
        details.set_retry_info(error.retry_after);
    }
    Status::with_error_details(code(error.reason), error.message, details)
}

/// Converts a gRPC status to an error. A status without a known reason (from tonic, a proxy, or a newer
/// server) gets the nearest reason for its code. If the operation may have been executed, the reason says so.
#[must_use]
pub fn from_status(status: &Status) -> ApiError {
    let details = status.get_error_details();
    let retry_after = details.retry_info().and_then(|info| info.retry_delay);
    match details.error_info() {
        Some(info) if info.domain == ERROR_DOMAIN => {
            let metadata = info.metadata.clone().into_iter().collect();
            from_parts(&info.reason, status.code(), status.message(), metadata, retry_after)
        }
        _ => ApiError { retry_after, ..ApiError::new(derived_reason(status), status.message()) },
    }
}

/// Replaces the code of the status in the headers of a response. The code may be one that gRPC does not define, which a
/// [`Status`] cannot have. Without a status nothing is changed.
pub fn replace_code(headers: &mut HeaderMap, code: i32) {
    let Some(status) = Status::from_header_map(headers) else { return };
    // The details repeat the code. Some clients report an internal error if the two differ.
    if let Ok(details) = tonic_types::Status::decode(status.details()) {
        let details = tonic_types::Status { code, ..details }.encode_to_vec();
        let status = Status::with_details(status.code(), status.message(), details.into());
        // Cannot fail: the message and the details have just been read from headers.
        drop(status.add_header(headers));
    }
    headers.insert(Status::GRPC_STATUS, code.into());
}

impl From<ApiError> for ProduceError {
    fn from(error: ApiError) -> Self {
        Self {
            code: code(error.reason) as i32,
            reason: error.reason.name().into(),
            message: error.message,
            metadata: error.metadata.into_iter().collect(),
            retry_after: error.retry_after.and_then(|delay| delay.try_into().ok()),
        }
    }
}

impl From<ProduceError> for ApiError {
    fn from(error: ProduceError) -> Self {
        let metadata = error.metadata.into_iter().collect();
        let retry_after = error.retry_after.and_then(|delay| delay.try_into().ok());
        from_parts(&error.reason, Code::from_i32(error.code), &error.message, metadata, retry_after)
    }
}

/// The canonical gRPC code of a reason.
#[must_use]
pub const fn code(reason: Reason) -> Code {
    match reason {
        Reason::OffsetTrimmed | Reason::OffsetBeyondTail => Code::OutOfRange,
        Reason::NotLeader
        | Reason::NoLeader
        | Reason::NotInitialized
        | Reason::WrongCluster
        | Reason::StorageStopped
        | Reason::StoreUnavailable
        | Reason::TransactionBusy
        | Reason::OffsetsPending
        | Reason::ShuttingDown
        | Reason::Unreachable
        | Reason::ConnectionLost => Code::Unavailable,
        Reason::CommitUnknown => Code::Unknown,
        Reason::ExpectedOffsetMismatch => Code::Aborted,
        Reason::Fenced
        | Reason::OutOfOrderSequence
        | Reason::UnknownProducer
        | Reason::VersionTooOld
        | Reason::ChangeRefused
        | Reason::GroupNotEmpty
        | Reason::StaleMemberEpoch
        | Reason::TransactionState
        | Reason::TransactionalIdUnknown
        | Reason::StoreRejected
        | Reason::MemberReplaced => Code::FailedPrecondition,
        Reason::PermissionDenied => Code::PermissionDenied,
        Reason::Unauthenticated | Reason::TlsFailed => Code::Unauthenticated,
        Reason::RecordTooLarge
        | Reason::BatchTooLarge
        | Reason::KeyMissing
        | Reason::InvalidBatch
        | Reason::InvalidRequest
        | Reason::TransactionTimeoutInvalid
        | Reason::InvalidTopicName => Code::InvalidArgument,
        Reason::TopicNotFound
        | Reason::TopicRecreated
        | Reason::PartitionNotFound
        | Reason::NodeNotFound
        | Reason::GroupNotFound
        | Reason::UnknownMember
        | Reason::TransactionNotFound
        | Reason::BackupNotFound
        | Reason::UserNotFound => Code::NotFound,
        Reason::TopicExists | Reason::NodeNameTaken | Reason::UserExists | Reason::ClusterExists => {
            Code::AlreadyExists
        }
        Reason::Quota | Reason::Overloaded | Reason::DiskFull => Code::ResourceExhausted,
        Reason::DataLoss => Code::DataLoss,
        Reason::Deadline => Code::DeadlineExceeded,
        Reason::Cancelled => Code::Cancelled,
        Reason::Unimplemented => Code::Unimplemented,
        Reason::Internal => Code::Internal,
        // The reason was added by a newer version of `varve-types`.
        _ => Code::Internal,
    }
}

/// Creates an error from its parts as they are transmitted. If the name of the reason is unknown, which a newer server
/// may send, the gRPC code determines the reason.
fn from_parts(
    name: &str,
    code: Code,
    message: &str,
    metadata: BTreeMap<String, String>,
    retry_after: Option<Duration>,
) -> ApiError {
    let error = |reason| ApiError { metadata, retry_after, ..ApiError::new(reason, message) };
    match name.parse() {
        Ok(reason) => error(reason),
        Err(_) => error(reason_for_code(code)).with(meta::UNKNOWN_REASON, name),
    }
}

/// The reason of a status without one. A status with a source was created locally, since the source is never
/// transmitted.
fn derived_reason(status: &Status) -> Reason {
    match status.source() {
        Some(source) if was_not_sent(source) => Reason::Unreachable,
        Some(source) if cause::<TimeoutExpired>(source).is_some() => Reason::Deadline,
        Some(_) => Reason::ConnectionLost,
        // tonic rejects a message over the size limit with this code, on either side.
        None if status.code() == Code::OutOfRange => Reason::BatchTooLarge,
        // tonic's server and client return this code for an expired `grpc-timeout`.
        None if status.code() == Code::Cancelled && status.message() == TimeoutExpired(()).to_string() => {
            Reason::Deadline
        }
        None => reason_for_code(status.code()),
    }
}

/// Whether a request was not sent. Either the client could not connect, or the connection has reached its maximum age
/// and the server accepts no more requests on it. In the second case, hyper returns an error instead of connecting
/// again.
fn was_not_sent(error: &(dyn Error + 'static)) -> bool {
    cause::<ConnectError>(error).is_some()
        || cause::<hyper::Error>(error).is_some_and(hyper::Error::is_canceled)
}

fn cause<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(|error| error.downcast_ref())
}

/// The nearest reason for a gRPC code. A proxy or gRPC itself may return some codes after the request was executed. For
/// these, [`Reason::may_have_happened`] is true.
fn reason_for_code(code: Code) -> Reason {
    match code {
        Code::InvalidArgument | Code::OutOfRange => Reason::InvalidRequest,
        Code::DeadlineExceeded => Reason::Deadline,
        Code::NotFound => Reason::TopicNotFound,
        Code::AlreadyExists => Reason::TopicExists,
        Code::PermissionDenied => Reason::PermissionDenied,
        Code::Unauthenticated => Reason::Unauthenticated,
        Code::ResourceExhausted => Reason::Overloaded,
        Code::FailedPrecondition => Reason::InvalidRequest,
        Code::Aborted => Reason::CommitUnknown,
        Code::Unavailable => Reason::ConnectionLost,
        Code::DataLoss => Reason::DataLoss,
        Code::Unimplemented => Reason::Unimplemented,
        Code::Cancelled => Reason::Cancelled,
        Code::Ok | Code::Unknown | Code::Internal => Reason::Internal,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use varve_types::Retry;

    fn error_with_metadata(reason: Reason) -> ApiError {
        let error = ApiError::new(reason, "what happened").retry_after(Duration::from_millis(1500));
        reason.metadata_keys().iter().fold(error, |error, key| error.with(key, 7))
    }

    #[test]
    fn every_reason_round_trips_through_a_status() {
        for reason in Reason::ALL {
            let status = to_status(error_with_metadata(*reason));
            assert_eq!(status.code(), code(*reason));
            assert_eq!(from_status(&status), error_with_metadata(*reason));
        }
    }

    #[test]
    fn every_reason_round_trips_through_a_stream() {
        for reason in Reason::ALL {
            let error = ProduceError::from(error_with_metadata(*reason));
            assert_eq!(error.code, code(*reason) as i32);
            assert_eq!(ApiError::from(error), error_with_metadata(*reason));
        }
    }

    #[test]
    fn code_can_be_replaced_by_one_that_grpc_does_not_define() {
        let mut headers = HeaderMap::new();
        replace_code(&mut headers, 404);
        assert!(headers.is_empty());
        to_status(error_with_metadata(Reason::OffsetBeyondTail)).add_header(&mut headers).unwrap();
        replace_code(&mut headers, 404);
        assert_eq!(headers["grpc-status"], "404");
        let status = Status::from_header_map(&headers).unwrap();
        assert_eq!(from_status(&status), error_with_metadata(Reason::OffsetBeyondTail));
        assert_eq!(tonic_types::Status::decode(status.details()).unwrap().code, 404);
    }

    #[test]
    fn errors_with_long_texts_fit_into_headers() {
        /// Default limit of HTTP/2 implementations.
        const HEADER_BYTES_MAX: usize = 16 * 1024;
        let long = "x".repeat(100_000);
        for reason in Reason::ALL {
            let error = ApiError::new(*reason, &long);
            let error = reason.metadata_keys().iter().fold(error, |error, key| error.with(key, &long));
            let status = to_status(error);
            let header_bytes = status.message().len() * 3 + status.details().len() * 4 / 3;
            assert!(header_bytes < HEADER_BYTES_MAX, "{reason}: {header_bytes}");
        }
    }

    #[test]
    fn unknown_reason_falls_back_on_the_code() {
        let details = ErrorDetails::with_error_info("FROM_THE_FUTURE", ERROR_DOMAIN, HashMap::new());
        let status = Status::with_error_details(Code::PermissionDenied, "no", details);
        let error = from_status(&status);
        assert_eq!(error.reason, Reason::PermissionDenied);
        assert_eq!(error.get(meta::UNKNOWN_REASON), Some("FROM_THE_FUTURE"));
    }

    #[test]
    fn reasons_of_other_domains_are_ignored() {
        let details = ErrorDetails::with_error_info("NOT_LEADER", "example.org", HashMap::new());
        let status = Status::with_error_details(Code::Internal, "no", details);
        assert_eq!(from_status(&status).reason, Reason::Internal);
    }

    #[test]
    fn transport_errors_tell_whether_the_call_may_have_been_executed() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let refused = Status::from_error(Box::new(ConnectError(Box::new(refused))));
        assert_eq!(from_status(&refused).reason, Reason::Unreachable);

        let timeout = Status::from_error(Box::new(TimeoutExpired(())));
        assert_eq!(from_status(&timeout).reason, Reason::Deadline);

        let mut broken = Status::unknown("transport error");
        broken.set_source(Arc::new(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
        assert_eq!(from_status(&broken).reason, Reason::ConnectionLost);
    }

    #[test]
    fn oversized_message_is_not_an_offset_error() {
        let status = Status::out_of_range("decoded message length too large");
        assert_eq!(from_status(&status).reason, Reason::BatchTooLarge);
    }

    #[test]
    fn garbage_details_are_ignored() {
        let status =
            Status::with_details(Code::NotFound, "no", bytes::Bytes::from_static(b"\xff\xffgarbage"));
        assert_eq!(from_status(&status).reason, Reason::TopicNotFound);
    }

    /// The table of reasons in the documentation.
    const TABLE: &str = include_str!("../../../docs/errors.md");

    #[test]
    fn docs_table_agrees() {
        let rows: Vec<Vec<&str>> = TABLE.lines().filter_map(row).collect();
        let expected: Vec<Vec<String>> = Reason::ALL.iter().map(|r| expected_row(*r)).collect();
        for (row, expected) in rows.iter().zip(&expected) {
            assert_eq!(row[..expected.len()], expected[..], "docs/errors.md differs from Reason");
            assert!(row[expected.len()].len() > 10, "{}: explain what to do", row[0]);
        }
        assert_eq!(rows.len(), Reason::ALL.len(), "docs/errors.md lacks a reason, or has one too many");
    }

    /// The cells of a row in the table of reasons, or `None` for other lines.
    fn row(line: &str) -> Option<Vec<&str>> {
        let mut cells: Vec<&str> =
            line.strip_prefix("| `")?.trim_end_matches('|').split('|').map(str::trim).collect();
        (cells.len() == 7).then(|| {
            // A test of `varve-server` compares Kafka's error codes.
            cells.remove(2);
            let advice = cells.remove(1);
            cells.push(advice);
            cells
        })
    }

    fn expected_row(reason: Reason) -> Vec<String> {
        let retry = match reason.retry() {
            Retry::Never => "no",
            Retry::Idempotent => "if idempotent",
            Retry::Always => "yes",
        };
        let happened = if reason.may_have_happened() { "maybe" } else { "no" };
        let keys: Vec<String> = reason.metadata_keys().iter().map(|key| format!("`{key}`")).collect();
        vec![
            // The prefix of the row has taken the first backtick.
            format!("{}`", reason.name()),
            upper_snake_case(code(reason)),
            retry.into(),
            happened.into(),
            keys.join(", "),
        ]
    }

    fn upper_snake_case(code: Code) -> String {
        let mut name = String::new();
        for c in format!("{code:?}").chars() {
            if c.is_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(c.to_ascii_uppercase());
        }
        name
    }
}
