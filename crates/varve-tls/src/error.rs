//! TLS errors.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use thiserror::Error;

/// Invalid TLS files or settings.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {}: {source}", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
    /// A file exceeds the size limit.
    #[error("{} exceeds the limit of {max_bytes} bytes", file.display())]
    TooLarge {
        /// The file.
        file: PathBuf,
        /// The limit.
        max_bytes: u64,
    },
    /// A file does not contain the expected PEM data.
    #[error("{} contains no {what} in PEM format ({reason})", file.display())]
    Pem {
        /// The file.
        file: PathBuf,
        /// The expected kind of data.
        what: &'static str,
        /// The reason.
        reason: String,
    },
    /// A file contains an unusable certificate or revocation list.
    #[error("cannot use {}: {reason}", file.display())]
    Unusable {
        /// The file.
        file: PathBuf,
        /// The reason.
        reason: String,
    },
    /// Other users can read or write the private key.
    #[error("{} can be read by other users (mode {mode:04o}): run `chmod o= {}`", file.display(), file.display())]
    ExposedKey {
        /// The file of the key.
        file: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// The private key does not match the certificate.
    #[error("the key in {} does not match the certificate in {}", key.display(), cert.display())]
    KeyMismatch {
        /// The file of the certificate.
        cert: PathBuf,
        /// The file of the key.
        key: PathBuf,
    },
    /// Only some of the settings are present.
    #[error("{missing} is not set; TLS requires a CA, and a certificate requires its key")]
    Incomplete {
        /// The missing setting.
        missing: &'static str,
    },
}

/// A failed handshake, or an alert after it. The peer is the other side of the connection: a client or a node.
#[derive(Clone, Debug, Error)]
pub enum HandshakeError {
    /// The peer's certificate is not trusted.
    #[error("the peer's certificate was rejected: {reason}")]
    Untrusted {
        /// Why.
        reason: String,
    },
    /// The peer rejected the handshake with an alert.
    #[error("the peer rejected the handshake: {reason}")]
    Refused {
        /// The meaning of the alert.
        reason: String,
    },
    /// The peer does not use TLS.
    #[error("the peer does not use TLS")]
    NoTls,
    /// Another problem, such as no common version, protocol or algorithm.
    #[error("TLS handshake failed: {reason}")]
    Failed {
        /// The problem.
        reason: String,
    },
    /// The connection failed.
    #[error("connection failed during the TLS handshake: {source}")]
    Io {
        /// The error of the operating system.
        source: Arc<io::Error>,
    },
}

impl HandshakeError {
    /// Converts the error into an I/O error, from which [`HandshakeError::find`] restores it.
    #[must_use]
    pub fn into_io(self) -> io::Error {
        let kind = match &self {
            Self::Io { source } => source.kind(),
            _ => io::ErrorKind::InvalidData,
        };
        io::Error::new(kind, self)
    }

    /// Finds a handshake error in an error or its causes.
    #[must_use]
    pub fn find(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        let mut cause = Some(error);
        while let Some(error) = cause {
            if let Some(found) = error.downcast_ref::<Self>() {
                return Some(found.clone());
            }
            if let Some(found) = error.downcast_ref::<rustls::Error>() {
                return Some(Self::from_rustls(found));
            }
            // `source` of an I/O error skips the error that it contains, and returns the source of that one.
            cause = match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
                Some(inner) => Some(inner),
                None => error.source(),
            };
        }
        None
    }

    pub(crate) fn from_io(error: io::Error) -> Self {
        Self::find(&error).unwrap_or_else(|| Self::Io { source: Arc::new(error) })
    }

    fn from_rustls(error: &rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidCertificate(reason) => {
                Self::Untrusted { reason: describe_certificate_error(reason) }
            }
            rustls::Error::InvalidCertRevocationList(_) | rustls::Error::NoCertificatesPresented => {
                Self::Untrusted { reason: error.to_string() }
            }
            rustls::Error::AlertReceived(alert) => Self::Refused { reason: describe_alert(*alert) },
            rustls::Error::InvalidMessage(_) => Self::NoTls,
            error => Self::Failed { reason: error.to_string() },
        }
    }
}

/// Describes why a certificate was rejected.
fn describe_certificate_error(reason: &rustls::CertificateError) -> String {
    use rustls::CertificateError as Why;
    match reason {
        Why::Expired | Why::ExpiredContext { .. } => "it has expired".into(),
        Why::NotValidYet | Why::NotValidYetContext { .. } => {
            "it is not valid yet; check the clocks of both machines".into()
        }
        Why::Revoked => "it was revoked".into(),
        Why::UnknownIssuer => "it was issued by an unknown CA".into(),
        Why::ExpiredRevocationList | Why::ExpiredRevocationListContext { .. } => {
            "the revocation list has expired; issue a new one".into()
        }
        Why::UnknownRevocationStatus => "there is no revocation list for its CA".into(),
        Why::InvalidPurpose | Why::InvalidPurposeContext { .. } => {
            "its extended key usage does not permit this use".into()
        }
        Why::BadSignature => {
            "its signature does not match the CA that it names; another CA may have the same name".into()
        }
        other => other.to_string(),
    }
}

fn describe_alert(alert: rustls::AlertDescription) -> String {
    use rustls::AlertDescription as Alert;
    let words = match alert {
        // rustls also sends it if the revocation list of the CA has expired.
        Alert::UnknownCA => {
            "it does not trust the CA of the local certificate, or has an expired revocation list of this CA"
        }
        Alert::DecryptError => {
            "the signature of the local certificate does not match the CA that it names; another CA may have the same name"
        }
        Alert::CertificateExpired => "the local certificate has expired",
        Alert::CertificateRevoked => "the local certificate was revoked",
        Alert::CertificateRequired => "it requires a certificate",
        Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown => {
            "it does not accept the local certificate"
        }
        Alert::NoApplicationProtocol => "it supports none of the offered protocols",
        Alert::ProtocolVersion => "there is no common TLS version",
        Alert::AccessDenied => "it denies access to the local certificate",
        _ => return format!("alert {alert:?}"),
    };
    words.to_owned()
}
