//! Identifies the subject of a certificate.

use std::fmt;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::cert::names::{CommonName, InvalidCommonName, InvalidNodeUri, NodeUri, has_node_scheme};

/// Limit of a subject URI, in bytes.
pub(crate) const SUBJECT_URI_BYTES_MAX: usize = 256;

/// The subject of a certificate for policies: its URI, or its common name.
///
/// A common name never looks like a URI, so the two cannot be confused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subject(String);

/// A certificate without an unambiguous subject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// It is not a certificate.
    #[error("it is not a valid certificate")]
    Unreadable,
    /// Its alternative names are invalid or duplicated.
    #[error("its subject alternative names are invalid")]
    AlternativeNames,
    /// It has several URIs as alternative names.
    #[error("it has {count} URIs as subject alternative names, but at most one is allowed")]
    SeveralUris {
        /// The number of URIs.
        count: usize,
    },
    /// Its URI is too long or contains invalid characters.
    #[error(
        "its URI is invalid; it needs a scheme and at most {SUBJECT_URI_BYTES_MAX} visible ASCII characters"
    )]
    Uri,
    /// Its URI has the scheme of nodes, but is not a valid node URI.
    #[error("its URI {uri:?} uses the scheme of nodes, but is invalid: {source}")]
    NodeUri {
        /// The URI.
        uri: String,
        /// The error.
        source: InvalidNodeUri,
    },
    /// A node URI is in a DNS name instead of a URI.
    #[error(
        "its URI {uri:?} was written as a DNS name, as CFSSL before 1.3.3 does: issue it with CFSSL 1.3.3 or newer, \
         or with `varve cert issue`"
    )]
    NodeUriInDnsName {
        /// The URI.
        uri: String,
    },
    /// It has neither a URI nor a common name.
    #[error("it has neither a URI as subject alternative name nor a common name")]
    Nameless,
    /// It has several common names.
    #[error("it has {count} common names, but exactly one is allowed")]
    SeveralCommonNames {
        /// The number of common names.
        count: usize,
    },
    /// Its common name is invalid.
    #[error("its common name is invalid: {0}")]
    CommonName(#[from] InvalidCommonName),
}

impl Subject {
    /// The subject as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Returns the subject of a certificate (DER): its only URI, or its only common name if there is no URI.
///
/// # Errors
///
/// If it has no subject, or an ambiguous one.
pub fn subject_of(certificate: &[u8]) -> Result<Subject, IdentityError> {
    subject_in(&parse(certificate)?)
}

/// Returns the node of a certificate (DER), or `None` if it does not belong to a node.
///
/// # Errors
///
/// If it has several URIs, or an invalid node URI.
pub fn node_of(certificate: &[u8]) -> Result<Option<NodeUri>, IdentityError> {
    node_in(&parse(certificate)?)
}

pub(crate) fn subject_in(certificate: &X509Certificate<'_>) -> Result<Subject, IdentityError> {
    Ok(Subject(match uri_in(certificate)? {
        Some(uri) => uri.to_owned(),
        None => common_name_in(certificate)?.to_string(),
    }))
}

pub(crate) fn node_in(certificate: &X509Certificate<'_>) -> Result<Option<NodeUri>, IdentityError> {
    uri_in(certificate)?.filter(|uri| has_node_scheme(uri)).map(node_uri).transpose()
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, IdentityError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        // Data after the certificate is not covered by its signature.
        Ok(_) | Err(_) => Err(IdentityError::Unreadable),
    }
}

/// The certificate's only URI, if it is valid.
fn uri_in<'a>(certificate: &'a X509Certificate<'_>) -> Result<Option<&'a str>, IdentityError> {
    let names = certificate.subject_alternative_name().map_err(|_| IdentityError::AlternativeNames)?;
    let Some(names) = names else { return Ok(None) };
    let mut uris = Vec::new();
    for name in &names.value.general_names {
        match name {
            GeneralName::URI(uri) => uris.push(*uri),
            GeneralName::DNSName(name) if has_node_scheme(name) => {
                return Err(IdentityError::NodeUriInDnsName { uri: (*name).to_owned() });
            }
            // It may be a damaged URI. If it was ignored, the common name would become the subject.
            GeneralName::Invalid(..) => return Err(IdentityError::AlternativeNames),
            _ => {}
        }
    }
    match uris[..] {
        [] => Ok(None),
        [uri] => checked(uri).map(Some),
        _ => Err(IdentityError::SeveralUris { count: uris.len() }),
    }
}

fn checked(uri: &str) -> Result<&str, IdentityError> {
    let scheme = uri.split_once(':').map_or("", |(scheme, _)| scheme);
    let is_valid = uri.len() <= SUBJECT_URI_BYTES_MAX
        && uri.bytes().all(|b| b.is_ascii_graphic())
        && scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'-' | b'.'));
    if !is_valid {
        return Err(IdentityError::Uri);
    }
    if has_node_scheme(uri) {
        node_uri(uri)?;
    }
    Ok(uri)
}

fn node_uri(uri: &str) -> Result<NodeUri, IdentityError> {
    uri.parse().map_err(|source| IdentityError::NodeUri { uri: uri.to_owned(), source })
}

fn common_name_in(certificate: &X509Certificate<'_>) -> Result<CommonName, IdentityError> {
    let names: Vec<_> = certificate.subject().iter_common_name().collect();
    match names[..] {
        [] => Err(IdentityError::Nameless),
        [name] => Ok(CommonName::new(name.as_str().map_err(|_| InvalidCommonName::Encoding)?)?),
        _ => Err(IdentityError::SeveralCommonNames { count: names.len() }),
    }
}

#[cfg(test)]
mod tests;
