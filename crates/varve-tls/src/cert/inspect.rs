//! Describes the content of certificate files.

use std::time::SystemTime;

use x509_parser::pem::Pem;

use crate::cert::describe::{CrlDescription, Description};
use crate::cert::identity::IdentityError;

/// Limit of certificates in a file.
const BLOCKS_MAX: usize = 64;

/// An item in a file.
#[derive(Clone, Debug)]
pub enum Inspected {
    /// A certificate.
    Certificate(Box<Description>),
    /// A revocation list.
    Revocations(CrlDescription),
}

/// A file with unsupported content.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InspectError {
    /// It contains no certificate.
    #[error("it contains no certificate in PEM format (BEGIN CERTIFICATE)")]
    Nothing,
    /// It contains a private key.
    #[error("it contains a private key; use a file with certificates only")]
    PrivateKey,
    /// It contains something else.
    #[error("it contains an unsupported item: {label}")]
    Other {
        /// The PEM label.
        label: String,
    },
    /// It contains too many items.
    #[error("it contains more than {BLOCKS_MAX} certificates")]
    TooMany,
    /// The PEM format is invalid.
    #[error("it contains invalid PEM data")]
    Broken,
    /// A certificate is invalid.
    #[error(transparent)]
    Unreadable(#[from] IdentityError),
    /// A revocation list is invalid.
    #[error("it contains an invalid revocation list")]
    UnreadableList,
}

/// Describes all certificates and revocation lists in a file (PEM).
///
/// # Errors
///
/// If it contains anything else, too many items, or nothing.
pub fn inspect(text: &str, now: SystemTime) -> Result<Vec<Inspected>, InspectError> {
    let found = blocks(text)?.iter().map(|block| inspect_block(block, now)).collect::<Result<Vec<_>, _>>()?;
    if found.is_empty() { Err(InspectError::Nothing) } else { Ok(found) }
}

/// Returns the certificates in a file (PEM) in DER format.
///
/// # Errors
///
/// If it contains anything else, too many items, or nothing.
pub fn certificates(text: &str) -> Result<Vec<Vec<u8>>, InspectError> {
    let blocks = blocks(text)?;
    match blocks.iter().find(|block| block.label != "CERTIFICATE") {
        Some(other) => Err(InspectError::Other { label: other.label.clone() }),
        None if blocks.is_empty() => Err(InspectError::Nothing),
        None => Ok(blocks.into_iter().map(|block| block.contents).collect()),
    }
}

fn blocks(text: &str) -> Result<Vec<Pem>, InspectError> {
    let mut blocks = Vec::new();
    // Text before a block is ignored, since openssl writes some.
    for block in Pem::iter_from_buffer(text.as_bytes()) {
        if blocks.len() == BLOCKS_MAX {
            return Err(InspectError::TooMany);
        }
        let block = block.map_err(|_| InspectError::Broken)?;
        if block.label.ends_with("PRIVATE KEY") {
            return Err(InspectError::PrivateKey);
        }
        blocks.push(block);
    }
    Ok(blocks)
}

fn inspect_block(block: &Pem, now: SystemTime) -> Result<Inspected, InspectError> {
    match block.label.as_str() {
        "CERTIFICATE" => Ok(Inspected::Certificate(Box::new(Description::of(&block.contents, now)?))),
        "X509 CRL" => CrlDescription::of(&block.contents, now)
            .map(Inspected::Revocations)
            .ok_or(InspectError::UnreadableList),
        label => Err(InspectError::Other { label: label.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cert::{Authority, CommonName, Validity};

    #[test]
    fn all_items_of_a_file_are_described() {
        let now = SystemTime::now();
        let authority =
            Authority::generate(&CommonName::new("Varve CA").unwrap(), Validity::AUTHORITY, now).unwrap();
        let pem = authority.certificate_pem();
        let bundle = format!("# ours\n{pem}{pem}");
        assert_eq!(inspect(&bundle, now).unwrap().len(), 2);
        assert_eq!(certificates(&bundle).unwrap()[1], authority.certificate_der());
        let refused = |text: &str| inspect(text, now).unwrap_err();
        assert_eq!(refused(""), InspectError::Nothing);
        assert_eq!(refused("garbage\n"), InspectError::Nothing);
        assert_eq!(refused(authority.key().as_str()), InspectError::PrivateKey);
        assert_eq!(
            refused(&pem.replace("CERTIFICATE", "THING")),
            InspectError::Other { label: "THING".into() }
        );
        assert_eq!(refused(&pem.repeat(BLOCKS_MAX + 1)), InspectError::TooMany);
        assert_eq!(
            refused("-----BEGIN CERTIFICATE-----\n!!\n-----END CERTIFICATE-----\n"),
            InspectError::Broken
        );
        let empty = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n";
        assert_eq!(refused(empty), InspectError::Unreadable(IdentityError::Unreadable));
        assert_eq!(refused(&empty.replace("CERTIFICATE", "X509 CRL")), InspectError::UnreadableList);
    }
}
