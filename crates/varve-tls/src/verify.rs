//! Certificate verifiers of a node, and their revocation lists.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{CertificateRevocationList, FromDer, ParsedExtension, X509Certificate};

use crate::TlsError;
use crate::files::{at_least_one, certificates, read};

/// Accepts client certificates that were issued by one of these CAs and not revoked. Connections without a
/// certificate are accepted here, and rejected later with an error that the client can read.
pub(crate) fn client_verifier(
    roots: &Arc<RootCertStore>,
    lists: &[CertificateRevocationListDer<'static>],
) -> Result<Arc<dyn ClientCertVerifier>, rustls::server::VerifierBuilderError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider)
        .with_crls(lists.iter().cloned())
        .allow_unauthenticated();
    // A list only covers its own CA. A CA without a list has revoked nothing.
    builder.allow_unknown_revocation_status().enforce_revocation_expiration().build()
}

/// Loads the revocation lists from a file; at least one. Also returns the earliest expiry, in seconds since 1970.
///
/// A list that would silently have no effect is an error: one that no CA in `ca_files` has signed, or one that follows
/// a list of the same CA for the same certificates. A CA can divide its certificates into parts, each with its own
/// list.
pub(crate) fn load_revocation_lists(
    file: &Path,
    ca_files: [&Path; 2],
) -> Result<(Vec<CertificateRevocationListDer<'static>>, Option<i64>), TlsError> {
    let bytes = read(file)?;
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
    let lists = at_least_one(file, "revocation list", lists)?;
    let authorities = [certificates(ca_files[0])?, certificates(ca_files[1])?].concat();
    let unusable = |reason: String| TlsError::Unusable { file: file.to_owned(), reason };
    let mut earliest_expiry = None;
    // The issuer and the part of each list so far.
    let mut earlier: Vec<(&[u8], Option<Vec<u8>>)> = Vec::new();
    for list in &lists {
        let (_, parsed) = CertificateRevocationList::from_der(list.as_ref())
            .map_err(|_| unusable("malformed revocation list".to_owned()))?;
        let has_signed = |der: &CertificateDer<'_>| {
            X509Certificate::from_der(der).is_ok_and(|(_, authority)| {
                authority.subject() == parsed.issuer()
                    && parsed.verify_signature(authority.public_key()).is_ok()
            })
        };
        if !authorities.iter().any(has_signed) {
            return Err(unusable(format!(
                "no CA in {} or {} has signed the revocation list of {}",
                ca_files[0].display(),
                ca_files[1].display(),
                parsed.issuer()
            )));
        }
        // The distribution point identifies the part. Without one, the list is complete.
        let part = parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::IssuingDistributionPoint(_) => Some(extension.value.to_vec()),
            _ => None,
        });
        // For each certificate, rustls uses the first list of its CA, or of its part.
        let issuer = parsed.tbs_cert_list.issuer.as_raw();
        let has_no_effect = earlier.iter().any(|(earlier_issuer, earlier_part)| {
            *earlier_issuer == issuer && (earlier_part.is_none() || *earlier_part == part)
        });
        if has_no_effect {
            return Err(unusable(format!(
                "it contains several revocation lists of {}, and only the first one would have an effect: remove the older one",
                parsed.issuer()
            )));
        }
        earlier.push((issuer, part));
        let expiry = parsed.next_update().map(|time| time.timestamp());
        earliest_expiry = [earliest_expiry, expiry].into_iter().flatten().min();
    }
    Ok((lists, earliest_expiry))
}

/// Accepts certificates that one of two verifiers accepts: for clients or for nodes.
#[derive(Debug)]
pub(crate) struct EitherVerifier {
    clients: Arc<dyn ClientCertVerifier>,
    peers: Arc<dyn ClientCertVerifier>,
    hints: Vec<DistinguishedName>,
}

impl EitherVerifier {
    pub(crate) fn new(clients: Arc<dyn ClientCertVerifier>, peers: Arc<dyn ClientCertVerifier>) -> Self {
        let hints = [clients.root_hint_subjects(), peers.root_hint_subjects()].concat();
        Self { clients, peers, hints }
    }
}

impl ClientCertVerifier for EitherVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.clients.verify_client_cert(end_entity, intermediates, now).or_else(|as_client| {
            let verified = self.peers.verify_client_cert(end_entity, intermediates, now);
            // Only the verifier that knows the CA can tell what is wrong with the certificate.
            let is_unknown_ca =
                matches!(as_client, Error::InvalidCertificate(CertificateError::UnknownIssuer));
            verified.map_err(|as_peer| if is_unknown_ca { as_peer } else { as_client })
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.clients.supported_verify_schemes()
    }
}

/// Verifies a node's certificate when connecting to it. The address is not checked, because it may change
/// with each start; the caller verifies that the certificate belongs to the expected node. Node certificates
/// are valid for both sides of a connection, so a client certificate verifier is used.
#[derive(Debug)]
pub(crate) struct PeerServerVerifier(pub(crate) Arc<dyn ClientCertVerifier>);

impl ServerCertVerifier for PeerServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.verify_client_cert(end_entity, intermediates, now).map(|_| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// The certificate that the other side of a connection has presented: a client or a node. A trusted CA has issued it.
/// Clones share the data.
#[derive(Clone, PartialEq, Eq)]
pub struct VerifiedCertificate {
    pub(crate) end_entity: Arc<CertificateDer<'static>>,
    pub(crate) intermediates: Arc<[CertificateDer<'static>]>,
    pub(crate) is_issued_by_peer_ca: bool,
    /// The version of the CAs and revocation lists with which it was verified.
    pub(crate) generation: u64,
}

impl VerifiedCertificate {
    /// The certificate in DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.end_entity
    }

    /// The time until it expires, or one of its intermediate certificates. `None` if it cannot be parsed.
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        let now = UnixTime::now().as_secs();
        let seconds_left = |der: &CertificateDer<'_>| {
            let (_, parsed) = X509Certificate::from_der(der).ok()?;
            // It is still valid during its last second.
            let end = u64::try_from(parsed.validity().not_after.timestamp() + 1).unwrap_or_default();
            Some(end.saturating_sub(now))
        };
        // The verification has not used intermediate certificates that are already expired.
        let intermediates = self.intermediates.iter().filter_map(seconds_left).filter(|left| *left > 0);
        Some(Duration::from_secs(intermediates.fold(seconds_left(&self.end_entity)?, u64::min)))
    }

    /// Whether it was issued by a CA for nodes. This does not identify a node, because that CA may also issue
    /// certificates to clients.
    #[must_use]
    pub fn is_issued_by_peer_ca(&self) -> bool {
        self.is_issued_by_peer_ca
    }
}

impl fmt::Debug for VerifiedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VerifiedCertificate")
            .field("bytes", &self.der().len())
            .field("is_issued_by_peer_ca", &self.is_issued_by_peer_ca)
            .finish_non_exhaustive()
    }
}
