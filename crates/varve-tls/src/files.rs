//! TLS files.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem};
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use crate::TlsError;

/// Size limit of a file, in bytes.
pub const TLS_FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Paths of a certificate, its key, and the CAs that issue the certificates of the other side, all in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, followed by intermediate certificates if there are any.
    pub cert: PathBuf,
    /// The private key (PKCS #8, PKCS #1 or SEC 1).
    pub key: PathBuf,
    /// The trusted CA certificates.
    pub ca: PathBuf,
}

/// Reads a private key. Fails if other users can read it. Read access for the group is permitted, since
/// orchestrators mount secrets that way.
fn read_key(file: &Path) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt;
        let failed = |source| TlsError::Read { file: file.to_owned(), source: Arc::new(source) };
        let mode = std::fs::metadata(file).map_err(failed)?.permissions().mode() & 0o7777;
        if mode & 0o007 != 0 {
            return Err(TlsError::ExposedKey { file: file.to_owned(), mode });
        }
    }
    read(file)
}

/// Reads a file into memory that is zeroed when it is dropped, since it may contain a key.
pub(crate) fn read(file: &Path) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    let failed = |source| TlsError::Read { file: file.to_owned(), source: Arc::new(source) };
    let opened = File::open(file).map_err(failed)?;
    let mut bytes = Zeroizing::new(Vec::new());
    opened.take(TLS_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > TLS_FILE_BYTES_MAX {
        return Err(TlsError::TooLarge { file: file.to_owned(), max_bytes: TLS_FILE_BYTES_MAX });
    }
    Ok(bytes)
}

/// Loads a certificate with its chain and key.
pub(crate) fn certified_key(cert: &Path, key: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates(cert)?;
    parse_certified_key(cert, chain, key, &read_key(key)?)
}

/// Like [`certified_key`], for a chain and a key in PEM that were already read. The paths are for errors.
pub(crate) fn parse_certified_key(
    cert: &Path,
    chain: Vec<CertificateDer<'static>>,
    key: &Path,
    key_pem: &[u8],
) -> Result<Arc<CertifiedKey>, TlsError> {
    let private =
        PrivateKeyDer::from_pem_slice(key_pem).map_err(|error| pem_error(key, "private key", &error))?;
    let unusable =
        |error: rustls::Error| TlsError::Unusable { file: key.to_owned(), reason: error.to_string() };
    let signer = aws_lc_rs::default_provider().key_provider.load_private_key(private).map_err(unusable)?;
    let certified = CertifiedKey::new(chain, signer);
    match certified.keys_match() {
        Ok(()) => Ok(Arc::new(certified)),
        Err(rustls::Error::InconsistentKeys(_)) => {
            Err(TlsError::KeyMismatch { cert: cert.to_owned(), key: key.to_owned() })
        }
        Err(error) => Err(TlsError::Unusable { file: cert.to_owned(), reason: error.to_string() }),
    }
}

/// Loads the CAs from a file; at least one.
pub(crate) fn roots(file: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    root_store(file, &certificates(file)?)
}

/// Like [`roots`], for certificates that were already read.
pub(crate) fn root_store(
    file: &Path,
    certificates: &[CertificateDer<'static>],
) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        let unusable =
            |error: rustls::Error| TlsError::Unusable { file: file.to_owned(), reason: error.to_string() };
        roots.add(certificate.clone()).map_err(unusable)?;
    }
    Ok(Arc::new(roots))
}

pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_certificates(file, &read(file)?)
}

/// Like [`certificates`], for PEM that was already read. The path is for errors.
pub(crate) fn parse_certificates(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    at_least_one(file, "certificate", certificates)
}

pub(crate) fn at_least_one<T>(
    file: &Path,
    what: &'static str,
    found: Result<Vec<T>, pem::Error>,
) -> Result<Vec<T>, TlsError> {
    let found = found.map_err(|error| pem_error(file, what, &error))?;
    if found.is_empty() {
        return Err(pem_error(file, what, &pem::Error::NoItemsFound));
    }
    Ok(found)
}

/// Describes a PEM error without file content, which may include a key.
fn pem_error(file: &Path, what: &'static str, error: &pem::Error) -> TlsError {
    let reason = match error {
        pem::Error::NoItemsFound => "not found",
        pem::Error::MissingSectionEnd { .. } => "a section has no end",
        pem::Error::IllegalSectionStart { .. } => "a section has an invalid start",
        pem::Error::Base64Decode(_) => "invalid base64",
        _ => "malformed",
    };
    TlsError::Pem { file: file.to_owned(), what, reason: reason.to_owned() }
}
