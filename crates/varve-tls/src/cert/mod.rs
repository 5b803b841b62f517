//! Certificates: identifying their subjects, describing problems, and issuing them.
//!
//! [`subject_of`] returns the subject of a certificate for policies, and [`node_of`] the node that it belongs
//! to. Both support certificates from other tools, such as CFSSL. An [`Authority`] issues certificates, and
//! [`Revocations`] revokes them. A [`CertificateDir`] stores them in files. A [`Description`] shows the
//! content of a certificate and its problems.
//!
//! This module does not verify trust; the TLS handshake does that before. It must not depend on sockets, connections,
//! policies, or the cluster. Start reading at [`NodeUri`], then [`subject_of`], then [`Authority`].

mod authority;
mod describe;
mod directory;
mod identity;
mod inspect;
mod issue;
mod key_file;
mod names;
mod revocations;
#[cfg(feature = "testing")]
pub mod testing;
mod validity;

pub use authority::{Authority, AuthorityError};
pub use describe::{CrlDescription, Description, EXPIRES_SOON, Finding, Role};
pub use directory::{AUTHORITY_FILE, CertificateDir, CertificateFiles, DirectoryError, Existing, read};
pub use identity::{IdentityError, Subject, node_of, subject_of};
pub use inspect::{InspectError, Inspected, certificates, inspect};
pub use issue::{ClientRequest, Issued, NodeRequest, PrivateKeyPem};
pub use names::{
    ClusterName, CommonName, InvalidCommonName, InvalidName, InvalidNodeUri, InvalidServerAddress, NodeName,
    NodeUri, ServerAddress,
};
pub use revocations::{RevocationError, Revocations};
pub use validity::{InvalidValidity, Validity};
