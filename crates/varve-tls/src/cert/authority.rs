//! The certificate authority (CA) of a cluster.

use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber,
    SignatureAlgorithm,
};
use time::OffsetDateTime;

use crate::cert::identity::parse;
use crate::cert::inspect::certificates;
use crate::cert::issue::{ClientRequest, Issued, NodeRequest, PrivateKeyPem, random_serial};
use crate::cert::key_file::key_pair;
use crate::cert::names::CommonName;
use crate::cert::validity::Validity;

/// Random bytes in the subject of a CA, which distinguish CAs of the same name.
const SUBJECT_ID_BYTES: usize = 4;

/// A certificate authority with its certificate and signing key (ECDSA on P-256 if generated here).
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
    certificate_der: Vec<u8>,
    /// The end of the validity of its certificate.
    ends: OffsetDateTime,
    /// The algorithm for the keys of issued certificates.
    key_algorithm: &'static SignatureAlgorithm,
}

/// A CA or certificate cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The operating system provides no random bytes.
    #[error("cannot generate random bytes: {reason}")]
    NoRandomness {
        /// The error of the operating system.
        reason: String,
    },
    /// The CA certificate is unreadable.
    #[error("cannot read the CA certificate; the file must contain certificates in PEM format")]
    UnreadableCertificate,
    /// The certificate does not belong to a CA.
    #[error("the certificate is not a CA certificate")]
    NotACa,
    /// The CA key is unreadable.
    #[error(
        "cannot read the CA key; it must be an unencrypted private key in PEM format: ECDSA on P-256 or P-384, Ed25519 or RSA"
    )]
    UnreadableKey,
    /// The key does not match the certificate.
    #[error("the CA key does not match the CA certificate")]
    KeyMismatch,
    /// The new certificate would expire after that of the CA.
    #[error(
        "the CA certificate expires on {ends}, before the new certificate; use a shorter validity or create a new CA"
    )]
    ExpiresAfterCa {
        /// Expiry date of the CA certificate.
        ends: time::Date,
    },
    /// The clock shows a time that certificates cannot represent.
    #[error("the system time cannot be represented in a certificate")]
    Clock,
    /// Another error of the certificate library.
    #[error("cannot create certificate: {0}")]
    Make(#[from] rcgen::Error),
}

impl Authority {
    /// Generates a CA with the common name `name`.
    ///
    /// # Errors
    ///
    /// If no random bytes are available, or certificates cannot represent the system time.
    pub fn generate(name: &CommonName, validity: Validity, now: SystemTime) -> Result<Self, AuthorityError> {
        Self::generate_with(&PKCS_ECDSA_P256_SHA256, name, validity, now)
    }

    /// Like [`Authority::generate`], with another algorithm for all keys.
    pub(crate) fn generate_with(
        key_algorithm: &'static SignatureAlgorithm,
        name: &CommonName,
        validity: Validity,
        now: SystemTime,
    ) -> Result<Self, AuthorityError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name.as_str());
        // Each CA gets a unique subject, because a revocation list names its CA only by the subject. With the list of
        // an old CA, servers would reject all certificates of a new CA with the same subject.
        let serial = random_serial()?;
        let id = SerialNumber::from_slice(&serial.to_bytes()[..SUBJECT_ID_BYTES]).to_string();
        params.distinguished_name.push(DnType::OrganizationalUnitName, id);
        // The issued certificates cannot sign others.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.serial_number = Some(serial);
        (params.not_before, params.not_after) = validity.period_from(now).ok_or(AuthorityError::Clock)?;
        let key = KeyPair::generate_for(key_algorithm)?;
        let certificate = params.self_signed(&key)?;
        Ok(Self {
            certificate_pem: certificate.pem(),
            certificate_der: certificate.der().to_vec(),
            ends: params.not_after,
            key_algorithm,
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads an existing CA. `certificates_pem` can also contain other CAs, as it does while a CA is replaced: the key
    /// determines the certificate. If a certificate was renewed with the same key, the one that expires last is used.
    ///
    /// # Errors
    ///
    /// If the certificates or the key are unreadable, they do not match, or the certificate does not belong to a CA.
    pub fn from_pem(certificates_pem: &str, key: &PrivateKeyPem) -> Result<Self, AuthorityError> {
        let unreadable = || AuthorityError::UnreadableCertificate;
        let trusted = certificates(certificates_pem).map_err(|_| unreadable())?;
        let parsed = trusted.iter().map(|der| parse(der)).collect::<Result<Vec<_>, _>>();
        let parsed = parsed.map_err(|_| unreadable())?;
        let key = key_pair(key.as_str()).ok_or(AuthorityError::UnreadableKey)?;
        let public_key = key.subject_public_key_info();
        let with_key = (0..parsed.len()).filter(|index| parsed[*index].public_key().raw == public_key);
        let own = with_key.max_by_key(|index| parsed[*index].validity().not_after.timestamp());
        let own = own.ok_or(AuthorityError::KeyMismatch)?;
        let may_sign = parsed[own].key_usage().map_err(|_| unreadable())?;
        if !parsed[own].is_ca() || may_sign.is_some_and(|usage| !usage.value.key_cert_sign()) {
            return Err(AuthorityError::NotACa);
        }
        let ends = parsed[own].validity().not_after.to_datetime();
        let certificate_der = trusted[own].clone();
        Ok(Self {
            issuer: Issuer::from_ca_cert_der(&certificate_der.as_slice().into(), key)?,
            certificate_pem: certificates_pem.to_owned(),
            certificate_der,
            ends,
            key_algorithm: &PKCS_ECDSA_P256_SHA256,
        })
    }

    /// The CA certificate in PEM format, with the other CAs of the file that it was loaded from.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The CA certificate in DER format.
    #[must_use]
    pub fn certificate_der(&self) -> &[u8] {
        &self.certificate_der
    }

    /// The CA key.
    #[must_use]
    pub fn key(&self) -> PrivateKeyPem {
        PrivateKeyPem::new(self.issuer.key().serialize_pem())
    }

    /// Issues a certificate for a node, with a new key.
    ///
    /// # Errors
    ///
    /// If it would expire after the CA certificate, or no random bytes are available.
    pub fn issue_node(&self, request: &NodeRequest, now: SystemTime) -> Result<Issued, AuthorityError> {
        self.issue(request.params()?, request.validity, now)
    }

    /// Issues a certificate for a client, with a new key.
    ///
    /// # Errors
    ///
    /// If it would expire after the CA certificate, or no random bytes are available.
    pub fn issue_client(&self, request: &ClientRequest, now: SystemTime) -> Result<Issued, AuthorityError> {
        self.issue(request.params()?, request.validity, now)
    }

    /// Whether the CA has signed a certificate (DER).
    #[must_use]
    pub fn has_signed(&self, certificate: &[u8]) -> bool {
        let (Ok(certificate), Ok(signer)) = (parse(certificate), parse(&self.certificate_der)) else {
            return false;
        };
        certificate.issuer() == signer.subject()
            && certificate.verify_signature(Some(signer.public_key())).is_ok()
    }

    /// Signs a revocation list. Returns it in PEM format.
    pub(crate) fn sign_list(
        &self,
        params: &CertificateRevocationListParams,
    ) -> Result<String, AuthorityError> {
        Ok(params.signed_by(&self.issuer)?.pem()?)
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        validity: Validity,
        now: SystemTime,
    ) -> Result<Issued, AuthorityError> {
        (params.not_before, params.not_after) = validity.period_from(now).ok_or(AuthorityError::Clock)?;
        if params.not_after > self.ends {
            return Err(AuthorityError::ExpiresAfterCa { ends: self.ends.date() });
        }
        let key = KeyPair::generate_for(self.key_algorithm)?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(Issued {
            certificate_pem: certificate.pem(),
            certificate_der: certificate.der().to_vec(),
            key: PrivateKeyPem::new(key.serialize_pem()),
        })
    }
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authority").field("certificate", &self.certificate_pem).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
