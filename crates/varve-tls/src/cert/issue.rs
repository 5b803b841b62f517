//! Requests for certificates, and issued certificates.

use std::fmt;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType,
    SerialNumber,
};
use zeroize::Zeroizing;

use crate::cert::authority::AuthorityError;
use crate::cert::names::{COMMON_NAME_CHARS_MAX, ClusterName, CommonName, NodeName, NodeUri, ServerAddress};
use crate::cert::validity::Validity;

/// Length of a serial number. RFC 5280 permits up to 20 bytes.
const SERIAL_BYTES: usize = 16;

/// A request for a node certificate. A node uses it as a server and as a client.
#[derive(Clone, Debug)]
pub struct NodeRequest {
    /// The node's cluster.
    pub cluster: ClusterName,
    /// The node's name. It is also used as a host name if it is valid as one.
    pub node: NodeName,
    /// Addresses for clients.
    pub addresses: Vec<ServerAddress>,
    /// Validity of the certificate.
    pub validity: Validity,
}

/// A request for a client certificate. It never identifies a node.
#[derive(Clone, Debug)]
pub struct ClientRequest {
    /// The subject.
    pub name: CommonName,
    /// Validity of the certificate.
    pub validity: Validity,
}

/// A private key in PEM format (PKCS #8). Its memory is zeroed when it is dropped, and `Debug` does not show
/// it.
#[derive(Clone)]
pub struct PrivateKeyPem(Zeroizing<String>);

/// A certificate with its key.
#[derive(Clone, Debug)]
pub struct Issued {
    /// The certificate in PEM format.
    pub certificate_pem: String,
    /// The certificate in DER format.
    pub certificate_der: Vec<u8>,
    /// Its key.
    pub key: PrivateKeyPem,
}

impl NodeRequest {
    /// A request with a validity of one year and without addresses.
    #[must_use]
    pub fn new(cluster: ClusterName, node: NodeName) -> Self {
        Self { cluster, node, addresses: Vec::new(), validity: Validity::CERTIFICATE }
    }

    pub(crate) fn params(&self) -> Result<CertificateParams, AuthorityError> {
        let mut params = leaf(&[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth])?;
        // A name beyond the limit of a common name is only in the URI.
        if self.node.as_str().len() <= COMMON_NAME_CHARS_MAX {
            params.distinguished_name.push(DnType::CommonName, self.node.as_str());
        }
        let uri = NodeUri { cluster: self.cluster.clone(), node: self.node.clone() };
        params.subject_alt_names.push(SanType::URI(uri.to_string().try_into()?));
        let own_name = self.node.as_str().parse::<ServerAddress>().ok();
        let mut addresses: Vec<&ServerAddress> = Vec::new();
        for address in own_name.iter().chain(&self.addresses) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        for address in addresses {
            params.subject_alt_names.push(match address {
                ServerAddress::Host(name) => SanType::DnsName(name.as_str().try_into()?),
                ServerAddress::Ip(ip) => SanType::IpAddress(*ip),
            });
        }
        Ok(params)
    }
}

impl ClientRequest {
    /// A request with a validity of one year.
    #[must_use]
    pub fn new(name: CommonName) -> Self {
        Self { name, validity: Validity::CERTIFICATE }
    }

    pub(crate) fn params(&self) -> Result<CertificateParams, AuthorityError> {
        let mut params = leaf(&[ExtendedKeyUsagePurpose::ClientAuth])?;
        params.distinguished_name.push(DnType::CommonName, self.name.as_str());
        Ok(params)
    }
}

impl PrivateKeyPem {
    /// Uses a key read from a file.
    #[must_use]
    pub fn new(pem: String) -> Self {
        Self(Zeroizing::new(pem))
    }

    /// The key as text. Write it only to private files.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for PrivateKeyPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKeyPem")
    }
}

/// Parameters that node and client certificates share.
fn leaf(purposes: &[ExtendedKeyUsagePurpose]) -> Result<CertificateParams, AuthorityError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = purposes.to_vec();
    params.use_authority_key_identifier_extension = true;
    params.serial_number = Some(random_serial()?);
    Ok(params)
}

/// Generates an unpredictable, positive serial number of constant length.
pub(crate) fn random_serial() -> Result<SerialNumber, AuthorityError> {
    let mut bytes = [0; SERIAL_BYTES];
    getrandom::fill(&mut bytes)
        .map_err(|source| AuthorityError::NoRandomness { reason: source.to_string() })?;
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}
