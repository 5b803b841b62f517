//! The hashes of files and keys. Both are SHA-256, so that a client cannot construct a collision.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest, Sha256};

/// The name of an archive file: the SHA-256 of all its bytes. It is displayed as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileName(pub [u8; 32]);

impl FileName {
    /// The name of a file with these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }
}

/// A text is not a [`FileName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a SHA-256 must consist of 64 lower-case hexadecimal digits")]
pub struct ParseFileNameError;

impl FromStr for FileName {
    type Err = ParseFileNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_hex(text).map(Self).ok_or(ParseFileNameError)
    }
}

/// Parses exactly `N` bytes from lower-case hexadecimal digits.
pub(crate) fn parse_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut digits = text.chars().map(|digit| digit.to_digit(16).filter(|_| !digit.is_ascii_uppercase()));
    let mut bytes = [0; N];
    for byte in &mut bytes {
        *byte = (digits.next()?? * 16 + digits.next()??) as u8;
    }
    digits.next().is_none().then_some(bytes)
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileName({self})")
    }
}

/// Computes the [`FileName`] of a file from its bytes.
#[derive(Clone, Debug, Default)]
pub struct FileHasher(Sha256);

impl FileHasher {
    /// Adds the next bytes of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The name of a file with the bytes that were added.
    pub fn finish(self) -> FileName {
        FileName(self.0.finalize().into())
    }
}

/// The hash by which compaction compares keys: the first 16 bytes of the key's SHA-256, big-endian. The key index of a
/// file contains its prefix, the upper 64 bits.
pub fn key_hash(key: &[u8]) -> u128 {
    let digest: [u8; 32] = Sha256::digest(key).into();
    u128::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// The part of [`key_hash`] that the key index contains.
pub(crate) fn key_prefix(key: &[u8]) -> u64 {
    (key_hash(key) >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first example of FIPS 180-2.
    #[test]
    fn hashes_match_published_values() {
        let mut hasher = FileHasher::default();
        hasher.update(b"a");
        hasher.update(b"bc");
        let expected = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(hasher.finish().to_string(), expected);
        assert_eq!(expected.parse(), Ok(FileName::of(b"abc")));
        assert_eq!(key_hash(b"abc"), 0xba78_16bf_8f01_cfea_4141_40de_5dae_2223);
        assert_eq!(key_prefix(b"abc"), 0xba78_16bf_8f01_cfea);
    }
}
