//! Revoked certificates.

use std::time::SystemTime;

use rcgen::{
    CertificateRevocationListParams, KeyIdMethod, RevocationReason, RevokedCertParams, SerialNumber,
};
use time::OffsetDateTime;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::{CertificateRevocationList, RevokedCertificate};

use crate::cert::authority::{Authority, AuthorityError};
use crate::cert::identity::parse;
use crate::cert::validity::{Validity, to_seconds};

/// Limit of certificates in a revocation list, which servers load completely.
const REVOKED_MAX: usize = 10_000;

/// The revoked certificates of a CA. [`Revocations::sign`] creates the revocation list for servers.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    revoked: Vec<Revoked>,
    /// The number of the loaded list. Each new list has a higher number.
    number: u64,
}

#[derive(Clone, Debug)]
struct Revoked {
    serial: Vec<u8>,
    at: OffsetDateTime,
    reason: Option<RevocationReason>,
}

/// A certificate cannot be revoked, or a list is invalid.
#[derive(Debug, thiserror::Error)]
pub enum RevocationError {
    /// The data is not a revocation list.
    #[error("it is not a revocation list in PEM format (BEGIN X509 CRL)")]
    UnreadableList,
    /// The list belongs to another CA.
    #[error("the revocation list was not signed by this CA")]
    OtherCaList,
    /// The data is not a certificate.
    #[error("it is not a valid certificate")]
    UnreadableCertificate,
    /// The certificate belongs to another CA.
    #[error("the certificate was not signed by this CA, which cannot revoke it")]
    OtherCaCertificate,
    /// The certificate is that of the CA.
    #[error("a CA cannot revoke itself; remove its certificate from all clients and servers")]
    Itself,
    /// The list is full.
    #[error("the revocation list already has {REVOKED_MAX} certificates; create a new CA")]
    Full,
    /// The list cannot be signed.
    #[error(transparent)]
    Sign(#[from] AuthorityError),
}

impl Revocations {
    /// Loads a revocation list of this CA.
    ///
    /// # Errors
    ///
    /// If it is invalid, belongs to another CA, or is too long.
    pub fn from_pem(pem: &str, authority: &Authority) -> Result<Self, RevocationError> {
        let mut blocks = Pem::iter_from_buffer(pem.as_bytes());
        let (Some(Ok(block)), None) = (blocks.next(), blocks.next()) else {
            return Err(RevocationError::UnreadableList);
        };
        let Ok(([], list)) = CertificateRevocationList::from_der(&block.contents) else {
            return Err(RevocationError::UnreadableList);
        };
        let signer =
            parse(authority.certificate_der()).map_err(|_| RevocationError::UnreadableCertificate)?;
        list.verify_signature(signer.public_key()).map_err(|_| RevocationError::OtherCaList)?;
        let revoked: Vec<Revoked> = list.iter_revoked_certificates().map(Revoked::from).collect();
        if revoked.len() > REVOKED_MAX {
            return Err(RevocationError::Full);
        }
        let number = list.crl_number().and_then(|number| u64::try_from(number).ok()).unwrap_or(0);
        Ok(Self { revoked, number })
    }

    /// Revokes a certificate (DER) of this CA. Returns false if it was already revoked.
    ///
    /// # Errors
    ///
    /// If the certificate does not belong to this CA, or the list is full.
    pub fn revoke(
        &mut self,
        certificate_der: &[u8],
        authority: &Authority,
        now: SystemTime,
    ) -> Result<bool, RevocationError> {
        let certificate = parse(certificate_der).map_err(|_| RevocationError::UnreadableCertificate)?;
        if certificate_der == authority.certificate_der() {
            return Err(RevocationError::Itself);
        }
        if !authority.has_signed(certificate_der) {
            return Err(RevocationError::OtherCaCertificate);
        }
        let serial = significant(certificate.raw_serial()).to_vec();
        if self.revoked.iter().any(|revoked| revoked.serial == serial) {
            return Ok(false);
        }
        if self.revoked.len() == REVOKED_MAX {
            return Err(RevocationError::Full);
        }
        let at = to_seconds(now).ok_or(AuthorityError::Clock)?;
        self.revoked.push(Revoked { serial, at, reason: None });
        Ok(true)
    }

    /// The number of revoked certificates.
    #[must_use]
    pub fn len(&self) -> usize {
        self.revoked.len()
    }

    /// Whether no certificate is revoked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.revoked.is_empty()
    }

    /// Signs the list with a new number, and returns it in PEM format.
    ///
    /// # Errors
    ///
    /// If the CA is not permitted to sign lists, or certificates cannot represent the system time.
    pub fn sign(
        &mut self,
        authority: &Authority,
        validity: Validity,
        now: SystemTime,
    ) -> Result<String, RevocationError> {
        let (this_update, next_update) = validity.period_from(now).ok_or(AuthorityError::Clock)?;
        self.number += 1;
        let params = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: SerialNumber::from(self.number),
            issuing_distribution_point: None,
            revoked_certs: self.revoked.iter().map(Revoked::params).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(authority.sign_list(&params)?)
    }
}

impl Revoked {
    fn params(&self) -> RevokedCertParams {
        RevokedCertParams {
            serial_number: SerialNumber::from_slice(&self.serial),
            revocation_time: self.at,
            reason_code: self.reason,
            invalidity_date: None,
        }
    }
}

impl From<&RevokedCertificate<'_>> for Revoked {
    fn from(entry: &RevokedCertificate<'_>) -> Self {
        Self {
            serial: significant(entry.raw_serial()).to_vec(),
            at: entry.revocation_date.to_datetime(),
            reason: entry.reason_code().and_then(|(_, code)| reason(code.0)),
        }
    }
}

/// Reason codes of RFC 5280, section 5.3.1.
fn reason(code: u8) -> Option<RevocationReason> {
    Some(match code {
        1 => RevocationReason::KeyCompromise,
        2 => RevocationReason::CaCompromise,
        3 => RevocationReason::AffiliationChanged,
        4 => RevocationReason::Superseded,
        5 => RevocationReason::CessationOfOperation,
        6 => RevocationReason::CertificateHold,
        9 => RevocationReason::PrivilegeWithdrawn,
        10 => RevocationReason::AaCompromise,
        _ => return None,
    })
}

/// A number without leading zeros.
fn significant(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cert::{ClientRequest, CommonName};

    fn now() -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000)
    }

    fn authority() -> Authority {
        Authority::generate(&CommonName::new("Varve CA").unwrap(), Validity::AUTHORITY, now()).unwrap()
    }

    fn client(authority: &Authority, name: &str) -> Vec<u8> {
        let request = ClientRequest::new(CommonName::new(name).unwrap());
        authority.issue_client(&request, now()).unwrap().certificate_der
    }

    #[test]
    fn a_list_can_be_extended_and_gets_a_new_number() {
        let authority = authority();
        let alice = client(&authority, "alice");
        let bob = client(&authority, "bob");
        let mut list = Revocations::default();
        assert!(list.revoke(&alice, &authority, now()).unwrap());
        let first = list.sign(&authority, Validity::REVOCATIONS, now()).unwrap();
        let mut read = Revocations::from_pem(&first, &authority).unwrap();
        assert!(!read.revoke(&alice, &authority, now()).unwrap(), "it was already revoked");
        assert!(read.revoke(&bob, &authority, now()).unwrap());
        let second = read.sign(&authority, Validity::REVOCATIONS, now()).unwrap();

        let block = Pem::iter_from_buffer(second.as_bytes()).next().unwrap().unwrap();
        let (_, parsed) = CertificateRevocationList::from_der(&block.contents).unwrap();
        assert_eq!(u64::try_from(parsed.crl_number().unwrap()), Ok(2));
        let until = parsed.next_update().unwrap().timestamp();
        assert_eq!(until, 1_800_000_000 + 10_958 * 86_400, "a list outlives its CA");
        let serials: Vec<_> = parsed.iter_revoked_certificates().map(|entry| entry.raw_serial()).collect();
        let serial = |der: &[u8]| parse(der).unwrap().raw_serial().to_vec();
        assert_eq!(serials, [serial(&alice), serial(&bob)]);
    }

    #[test]
    fn certificates_and_lists_of_another_ca_are_rejected() {
        let ours = authority();
        let theirs = authority();
        let mut list = Revocations::default();
        let refused = |result: Result<bool, RevocationError>| result.expect_err("it belongs to another CA");
        let stranger = client(&theirs, "alice");
        assert!(matches!(refused(list.revoke(&stranger, &ours, now())), RevocationError::OtherCaCertificate));
        assert!(matches!(
            refused(list.revoke(ours.certificate_der(), &ours, now())),
            RevocationError::Itself
        ));
        assert!(matches!(
            refused(list.revoke(b"garbage", &ours, now())),
            RevocationError::UnreadableCertificate
        ));
        let signed = list.sign(&theirs, Validity::REVOCATIONS, now()).unwrap();
        assert!(matches!(Revocations::from_pem(&signed, &ours), Err(RevocationError::OtherCaList)));
        for text in ["", "garbage", ours.certificate_pem()] {
            assert!(matches!(Revocations::from_pem(text, &ours), Err(RevocationError::UnreadableList)));
        }
    }
}
