//! A directory with certificates and keys.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::cert::authority::{Authority, AuthorityError};
use crate::cert::describe::Description;
use crate::cert::inspect::certificates;
use crate::cert::issue::{Issued, PrivateKeyPem};
use crate::cert::revocations::{RevocationError, Revocations};

/// Limit of a file, in bytes.
const PEM_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The file of the CA certificate.
pub const AUTHORITY_FILE: &str = "ca.pem";
/// The file of the CA key, which servers do not need.
const AUTHORITY_KEY_FILE: &str = "ca-key.pem";
/// The file of the revocation list.
pub(crate) const REVOCATIONS_FILE: &str = "crl.pem";

const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// How to handle an existing file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Return an error.
    Refuse,
    /// Replace it.
    Replace,
}

/// The directory of a CA: `ca.pem`, `ca-key.pem`, `crl.pem`, and `NAME.pem` with `NAME-key.pem` for issued
/// certificates, like CFSSL. Keys are only readable by their owner. Files are written atomically.
#[derive(Clone, Debug)]
pub struct CertificateDir(PathBuf);

/// The files of an issued certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

/// An error of a certificate directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// A file exists.
    #[error("{path} already exists and was not changed")]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// The name conflicts with another file.
    #[error(
        "{name:?} is not allowed as the name of a certificate, because its files would conflict with others"
    )]
    Reserved {
        /// The name.
        name: String,
    },
    /// Other users can read or change a key.
    #[error("{path} can be read or changed by other users (mode {mode:04o}): run `chmod 600 {path}`")]
    ExposedKey {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// An existing certificate cannot be used.
    #[error("cannot use the existing {path}: {why}")]
    Unusable {
        /// The certificate.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// A file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A file or directory cannot be written.
    #[error("cannot write {path}: {source}")]
    Write {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The files of the CA are invalid.
    #[error("{path}: {source}")]
    Authority {
        /// The file of the CA certificate.
        path: PathBuf,
        /// The error.
        source: AuthorityError,
    },
    /// The revocation list is invalid.
    #[error("{path}: {source}")]
    Revocations {
        /// The file.
        path: PathBuf,
        /// The error.
        source: RevocationError,
    },
}

impl CertificateDir {
    /// Creates the directory and missing parents, accessible only by the owner. It may exist.
    ///
    /// # Errors
    ///
    /// If it cannot be created.
    pub fn create(path: &Path) -> Result<Self, DirectoryError> {
        let failed = |source| DirectoryError::Write { path: path.to_owned(), source };
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            fs::create_dir_all(parent).map_err(failed)?;
        }
        match DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
            created => created.map_err(failed)?,
        }
        Ok(Self(path.to_owned()))
    }

    /// Uses an existing directory.
    #[must_use]
    pub fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The path of a file in it.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Writes a CA.
    ///
    /// # Errors
    ///
    /// If one exists and must be kept, or it cannot be written.
    pub fn write_authority(
        &self,
        authority: &Authority,
        existing: Existing,
    ) -> Result<CertificateFiles, DirectoryError> {
        let written =
            CertificateFiles { certificate: self.file(AUTHORITY_FILE), key: self.file(AUTHORITY_KEY_FILE) };
        write_pair(&written, authority.certificate_pem(), &authority.key(), existing)?;
        Ok(written)
    }

    /// Loads the CA.
    ///
    /// # Errors
    ///
    /// If its files are unreadable or invalid, or other users can read the key.
    pub fn authority(&self) -> Result<Authority, DirectoryError> {
        let path = self.file(AUTHORITY_FILE);
        let key = PrivateKeyPem::new(read_private(&self.file(AUTHORITY_KEY_FILE))?);
        Authority::from_pem(&read(&path)?, &key).map_err(|source| DirectoryError::Authority { path, source })
    }

    /// Writes a certificate and its key to `NAME.pem` and `NAME-key.pem`.
    ///
    /// # Errors
    ///
    /// If a certificate with this name exists and must be kept, the name is reserved, or the files cannot be written.
    pub fn write_issued(
        &self,
        name: &str,
        issued: &Issued,
        existing: Existing,
    ) -> Result<CertificateFiles, DirectoryError> {
        let is_path = name.is_empty() || name.contains(['/', '\0']) || name.starts_with('.');
        if is_path || matches!(name, "ca" | "crl") || name.ends_with("-key") {
            return Err(DirectoryError::Reserved { name: name.to_owned() });
        }
        let written = CertificateFiles {
            certificate: self.file(&format!("{name}.pem")),
            key: self.file(&format!("{name}-key.pem")),
        };
        write_pair(&written, &issued.certificate_pem, &issued.key, existing)?;
        Ok(written)
    }

    /// Writes only the CA certificate, for servers and clients. Changes nothing if the file contains it, possibly with
    /// other CAs.
    ///
    /// # Errors
    ///
    /// If another certificate exists and must be kept, or it cannot be written.
    pub fn write_ca_certificate(
        &self,
        authority: &Authority,
        existing: Existing,
    ) -> Result<PathBuf, DirectoryError> {
        let path = self.file(AUTHORITY_FILE);
        let in_pem = |pem: &str| certificates(pem).unwrap_or_default();
        let trusted = read(&path).map(|pem| in_pem(&pem)).unwrap_or_default();
        if !in_pem(authority.certificate_pem()).iter().all(|ca| trusted.contains(ca)) {
            write(&path, authority.certificate_pem().as_bytes(), PUBLIC, existing)?;
        }
        Ok(path)
    }

    /// Finds an issued certificate by name. Returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// If it is unusable: invalid, from another CA, expired, or without its key.
    pub fn issued(
        &self,
        name: &str,
        authority: &Authority,
        now: SystemTime,
    ) -> Result<Option<Description>, DirectoryError> {
        let path = self.file(&format!("{name}.pem"));
        let key = self.file(&format!("{name}-key.pem"));
        let unusable = |why: String| DirectoryError::Unusable { path: path.clone(), why };
        let Some(pem) = read_if_exists(&path)? else { return Ok(None) };
        let chain = certificates(&pem).map_err(|error| unusable(error.to_string()))?;
        let leaf = chain.first().ok_or_else(|| unusable("it contains no certificate".to_owned()))?;
        let described = Description::of(leaf, now).map_err(|error| unusable(error.to_string()))?;
        if !authority.has_signed(leaf) {
            return Err(unusable("it was issued by another CA".to_owned()));
        }
        if let Some(finding) = described.findings.iter().find(|finding| !finding.is_warning()) {
            return Err(unusable(finding.to_string()));
        }
        if !key.is_file() {
            return Err(unusable(format!("its key {} is missing", key.display())));
        }
        Ok(Some(described))
    }

    /// Locks the directory for a change of the revocation list, until the returned file is dropped. Waits while another
    /// process has the lock. Without it, two changes at the same time could lose a revocation.
    ///
    /// # Errors
    ///
    /// If the directory cannot be locked.
    pub fn lock_revocations(&self) -> Result<File, DirectoryError> {
        let failed = |source| DirectoryError::Write { path: self.0.clone(), source };
        let dir = File::open(&self.0).map_err(failed)?;
        dir.lock().map_err(failed)?;
        Ok(dir)
    }

    /// Loads the revocation list, or an empty one if it does not exist.
    ///
    /// # Errors
    ///
    /// If the list is unreadable or belongs to another CA.
    pub fn revocations(&self, authority: &Authority) -> Result<Revocations, DirectoryError> {
        let path = self.file(REVOCATIONS_FILE);
        let Some(pem) = read_if_exists(&path)? else { return Ok(Revocations::default()) };
        Revocations::from_pem(&pem, authority).map_err(|source| DirectoryError::Revocations { path, source })
    }

    /// Writes a signed revocation list, replacing the old one.
    ///
    /// # Errors
    ///
    /// If it cannot be written.
    pub fn write_revocations(&self, pem: &str) -> Result<PathBuf, DirectoryError> {
        let path = self.file(REVOCATIONS_FILE);
        write(&path, pem.as_bytes(), PUBLIC, Existing::Replace)?;
        Ok(path)
    }
}

/// Reads a certificate file as text.
///
/// # Errors
///
/// If it cannot be read or is not text.
pub fn read(path: &Path) -> Result<String, DirectoryError> {
    let failed = |source| DirectoryError::Read { path: path.to_owned(), source };
    read_open(File::open(path).map_err(failed)?).map_err(failed)
}

fn read_if_exists(path: &Path) -> Result<Option<String>, DirectoryError> {
    match read(path) {
        Err(DirectoryError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

fn read_private(path: &Path) -> Result<String, DirectoryError> {
    let failed = |source| DirectoryError::Read { path: path.to_owned(), source };
    let file = File::open(path).map_err(failed)?;
    let mode = file.metadata().map_err(failed)?.permissions().mode() & 0o7777;
    // Read access for the group is permitted, since Kubernetes mounts secrets that way.
    if mode & 0o037 != 0 {
        return Err(DirectoryError::ExposedKey { path: path.to_owned(), mode });
    }
    read_open(file).map_err(failed)
}

fn read_open(file: File) -> io::Result<String> {
    let mut text = String::new();
    file.take(PEM_FILE_BYTES_MAX + 1).read_to_string(&mut text)?;
    if text.len() as u64 > PEM_FILE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "file is too large for certificates"));
    }
    Ok(text)
}

/// Writes the key first, since a certificate without its key is useless.
fn write_pair(
    written: &CertificateFiles,
    certificate: &str,
    key: &PrivateKeyPem,
    existing: Existing,
) -> Result<(), DirectoryError> {
    for path in [&written.certificate, &written.key] {
        if existing == Existing::Refuse && path.symlink_metadata().is_ok() {
            return Err(DirectoryError::Exists { path: path.clone() });
        }
    }
    write(&written.key, key.as_str().as_bytes(), PRIVATE, existing)?;
    write(&written.certificate, certificate.as_bytes(), PUBLIC, existing)
}

/// Writes a file atomically, with these permissions from the start.
fn write(path: &Path, bytes: &[u8], mode: u32, existing: Existing) -> Result<(), DirectoryError> {
    let failed = |source| DirectoryError::Write { path: path.to_owned(), source };
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut builder = tempfile::Builder::new();
    builder.prefix(".varve-").permissions(Permissions::from_mode(mode));
    let mut file = builder.tempfile_in(dir).map_err(failed)?;
    file.write_all(bytes).and_then(|()| file.as_file().sync_all()).map_err(failed)?;
    let persisted = match existing {
        Existing::Replace => file.persist(path),
        Existing::Refuse => file.persist_noclobber(path),
    };
    match persisted {
        Ok(_) => {}
        Err(error) if error.error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(DirectoryError::Exists { path: path.to_owned() });
        }
        Err(error) => return Err(failed(error.error)),
    }
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)
}

#[cfg(test)]
mod tests;
