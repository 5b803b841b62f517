//! The errors of the client.

use std::error::Error;
use std::sync::Arc;

use tonic::Status;
use varve_api::status::from_status;
use varve_tls::HandshakeError;
use varve_types::{
    ApiError, BatchError, BuildError, InvalidTopicName, PushError, Reason, TopicId, TopicName, meta,
};

use crate::AddressError;
use crate::tls_detection::TlsRejection;

/// An error of the client. Cheap to clone.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The server rejected the call, could not be reached, or did not answer; see the reason.
    #[error(transparent)]
    Api(Box<ApiError>),
    /// The record is invalid.
    #[error("invalid record")]
    Record(#[from] PushError),
    /// The batch could not be encoded.
    #[error("cannot encode batch")]
    Encode(#[source] Arc<BuildError>),
    /// The server sent a damaged batch.
    #[error("partition {partition}: received a damaged batch; read it from another replica")]
    Damaged {
        /// The partition that was read.
        partition: u32,
        /// The problem of the batch.
        source: Arc<BatchError>,
    },
    /// The topic was deleted and created again. The consumer continues with the first record of the new
    /// topic. Offsets stored for the old topic are invalid.
    #[error("topic {topic} was deleted and created again; the new topic is read from its start")]
    TopicRecreated {
        /// The topic's name.
        topic: TopicName,
        /// The id of the new topic.
        id: TopicId,
    },
    /// The producer was closed, or the runtime of the producer or consumer has ended.
    #[error("producer or consumer is closed; create a new one")]
    Closed,
}

impl ClientError {
    /// The reason listed in `docs/errors.md`, if the error has one.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        self.api().map(|error| error.reason)
    }

    /// The error of the server or the transport, if it is one.
    #[must_use]
    pub fn api(&self) -> Option<&ApiError> {
        match self {
            Self::Api(error) => Some(error),
            _ => None,
        }
    }

    /// Whether the operation may have taken effect although the call failed.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        self.api().is_some_and(ApiError::may_have_happened)
    }
}

impl From<ApiError> for ClientError {
    fn from(error: ApiError) -> Self {
        Self::Api(Box::new(error))
    }
}

impl From<InvalidTopicName> for ClientError {
    fn from(error: InvalidTopicName) -> Self {
        ApiError::from(error).into()
    }
}

impl From<BuildError> for ClientError {
    fn from(error: BuildError) -> Self {
        Self::Encode(Arc::new(error))
    }
}

/// Why a client and a server cannot establish a TLS connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TlsProblem {
    /// The client rejects the server's certificate.
    ServerUntrusted,
    /// The server rejects the client's certificate or TLS parameters.
    ClientRefused,
    /// The server does not use TLS.
    ServerWithoutTls,
    /// The server requires TLS, but the client connects without it.
    ServerRequiresTls,
    /// The peers have no common TLS parameters, or the expected server name is invalid.
    NoHandshake,
}

impl TlsProblem {
    /// All problems.
    pub const ALL: &[Self] = &[
        Self::ServerUntrusted,
        Self::ClientRefused,
        Self::ServerWithoutTls,
        Self::ServerRequiresTls,
        Self::NoHandshake,
    ];

    /// The TLS problem that an error reports, if any.
    #[must_use]
    pub fn of(error: &ApiError) -> Option<Self> {
        let name = error.get(meta::TLS_PROBLEM)?;
        Self::ALL.iter().copied().find(|problem| problem.name() == name)
    }

    /// The name used in the error's metadata.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ServerUntrusted => "server_untrusted",
            Self::ClientRefused => "client_refused",
            Self::ServerWithoutTls => "server_without_tls",
            Self::ServerRequiresTls => "server_requires_tls",
            Self::NoHandshake => "no_handshake",
        }
    }
}

/// Converts the status of a failed call. An error sent by the server is returned unchanged. A transport error
/// names the server, and the TLS problem if one was detected.
pub(crate) fn call_error(addr: &str, status: &Status, tls_rejection: Option<TlsRejection>) -> ApiError {
    let error = from_status(status);
    // Errors sent by the server have no source.
    let Some(source) = status.source() else { return error };
    if let Some(TlsRejection::TlsRequired) = tls_rejection {
        return tls(
            TlsProblem::ServerRequiresTls,
            format!("{addr} requires TLS, but the client connected without it"),
        );
    }
    match error.reason {
        Reason::Unreachable => match HandshakeError::find(source) {
            Some(handshake) => handshake_error(addr, &handshake),
            None => ApiError {
                message: format!(
                    "no connection to {addr}: {}; check that the server runs there",
                    error.message
                ),
                ..error
            },
        },
        Reason::Deadline => error,
        _ => {
            let why = match tls_rejection {
                Some(TlsRejection::Aborted(reason)) => reason.to_string(),
                _ => root_cause(source),
            };
            ApiError::new(Reason::ConnectionLost, format!("connection to {addr} broke: {why}"))
        }
    }
}

/// Whether the error is specific to the server that was called, so that another server may succeed.
pub(crate) fn is_server_specific(error: &ApiError) -> bool {
    error.retryable(true) || error.reason == Reason::TlsFailed
}

fn handshake_error(addr: &str, error: &HandshakeError) -> ApiError {
    match error {
        HandshakeError::Untrusted { reason } => {
            let message = format!(
                "the certificate of {addr} was rejected: {reason}; check the configured CA and server name"
            );
            tls(TlsProblem::ServerUntrusted, message)
        }
        HandshakeError::Refused { reason } => {
            let message =
                format!("{addr} rejected the TLS handshake: {reason}; check the client certificate");
            tls(TlsProblem::ClientRefused, message)
        }
        HandshakeError::NoTls => tls(TlsProblem::ServerWithoutTls, format!("{addr} does not use TLS")),
        HandshakeError::Failed { .. } | HandshakeError::Io { .. } => {
            tls(TlsProblem::NoHandshake, format!("TLS handshake with {addr} failed: {error}"))
        }
    }
}

fn tls(problem: TlsProblem, message: String) -> ApiError {
    ApiError::new(Reason::TlsFailed, message).with(meta::TLS_PROBLEM, problem.name())
}

/// The innermost cause of an error.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.last().unwrap_or(error).to_string()
}

#[cfg(test)]
mod tests {
    use super::TlsProblem;

    #[test]
    fn all_tls_problems_are_documented() {
        let docs = include_str!("../../../docs/errors.md");
        for problem in TlsProblem::ALL {
            assert!(docs.contains(&format!("| `{}` | ", problem.name())), "{problem:?}");
        }
    }
}
