//! The frame: the encoding of one entry in a file.
//!
//! A frame is a header of [`FRAME_HEADER_BYTES`], the body, and zeros up to a multiple of [`FRAME_ALIGN`]. Header and
//! body have a CRC-32C each. The checksums are salted with the file's *incarnation*, a new random number for each use
//! of the file, so that old frames in a reused file are never accepted.

use crate::EntryKind;
use bytes::{Buf, BufMut};
use varve_types::{Index, Offset, Term, Timestamp};

/// Bytes of a frame's header.
pub(crate) const FRAME_HEADER_BYTES: usize = 64;
/// Frames begin at multiples of this many bytes.
pub(crate) const FRAME_ALIGN: u64 = 8;
/// Maximum bytes of a frame's body: an entry ([`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX)), or a checkpoint with a
/// membership, a full manifest, and full tables of producers and transactions.
pub(crate) const FRAME_BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The first bytes of every frame: "VRVF".
pub(crate) const FRAME_MAGIC: u32 = u32::from_le_bytes(*b"VRVF");

/// Start of the checksummed part of a header, after the magic and the checksum itself.
const CHECKED_FROM: usize = 8;
const PADDING: [u8; FRAME_ALIGN as usize] = [0; FRAME_ALIGN as usize];

/// The type of a frame. The discriminants of entries are those of [`EntryKind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameKind {
    Entry(EntryKind),
    /// The state before a segment's first entry. Only at the start of a segment.
    Checkpoint,
    /// States that all earlier entries were durable. Only at the end of the log, where the next entry overwrites it.
    Marker,
    /// Votes. Only in the vote file.
    Votes,
}

impl FrameKind {
    fn code(self) -> u8 {
        match self {
            Self::Entry(kind) => kind as u8,
            Self::Checkpoint => 7,
            Self::Marker => 8,
            Self::Votes => 9,
        }
    }

    fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Entry(EntryKind::Blank),
            2 => Self::Entry(EntryKind::Batch),
            3 => Self::Entry(EntryKind::Membership),
            4 => Self::Entry(EntryKind::Command),
            5 => Self::Entry(EntryKind::Trim),
            6 => Self::Entry(EntryKind::Archive),
            7 => Self::Checkpoint,
            8 => Self::Marker,
            9 => Self::Votes,
            10 => Self::Entry(EntryKind::Import),
            _ => return None,
        })
    }
}

/// The seed of the frame checksums in a file, computed from its incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Salt(u32);

impl Salt {
    pub(crate) fn new(incarnation: u64) -> Self {
        Self(crc32c::crc32c(&incarnation.to_le_bytes()))
    }

    /// The checksum of a body and its padding.
    pub(crate) fn body_crc(self, body: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c_append(self.0, body), padding(body.len()))
    }

    fn header_crc(self, header: &[u8; FRAME_HEADER_BYTES]) -> u32 {
        crc32c::crc32c_append(self.0, &header[CHECKED_FROM..])
    }
}

/// A frame's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub(crate) kind: FrameKind,
    pub(crate) body_len: u32,
    pub(crate) body_crc: u32,
    pub(crate) record_count: u32,
    pub(crate) term: Term,
    pub(crate) index: Index,
    pub(crate) append_time: Timestamp,
    pub(crate) base_offset: Offset,
    /// All entries below this index were durable when the frame was written.
    pub(crate) durable_below: Index,
}

/// Why bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameFault {
    /// The magic is missing: nothing was written here, or it was overwritten.
    NoMagic,
    /// The header's checksum is wrong, or the header belongs to another incarnation.
    HeaderChecksum,
    /// The body's checksum is wrong.
    BodyChecksum,
    /// The file ends inside the frame.
    CutShort,
    /// The checksum is correct, but this version does not know the frame's kind.
    UnknownKind(u8),
    /// The checksum is correct, but a field has an invalid value.
    Field,
    /// A valid frame that does not follow the previous one.
    OutOfPlace,
}

impl FrameFault {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::NoMagic => "no frame begins here",
            Self::HeaderChecksum => "a frame's header has a wrong checksum",
            Self::BodyChecksum => "a frame's body has a wrong checksum",
            Self::CutShort => "the file ends inside a frame",
            Self::UnknownKind(_) => "a frame has an unknown kind",
            Self::Field => "a frame's header has an invalid value",
            Self::OutOfPlace => "a frame does not follow the previous one",
        }
    }
}

impl FrameHeader {
    /// Bytes of the frame in the file: header, body and padding.
    pub(crate) fn frame_len(&self) -> u64 {
        frame_len(self.body_len as usize)
    }

    /// The offset after the frame's last record.
    pub(crate) fn next_offset(&self) -> Offset {
        // `decode` has checked that this does not exceed the maximum.
        self.base_offset + u64::from(self.record_count)
    }

    pub(crate) fn encode(&self, salt: Salt) -> [u8; FRAME_HEADER_BYTES] {
        let mut bytes = [0; FRAME_HEADER_BYTES];
        let mut out = &mut bytes[..];
        out.put_u32_le(FRAME_MAGIC);
        out.put_u32_le(0);
        out.put_u32_le(self.body_len);
        out.put_u32_le(self.body_crc);
        out.put_u8(self.kind.code());
        out.put_u8(0);
        out.put_u16_le(0);
        out.put_u32_le(self.record_count);
        out.put_u64_le(self.term.get());
        out.put_u64_le(self.index.get());
        out.put_i64_le(self.append_time.get());
        out.put_u64_le(self.base_offset.get());
        out.put_u64_le(self.durable_below.get());
        let crc = salt.header_crc(&bytes);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8; FRAME_HEADER_BYTES], salt: Salt) -> Result<Self, FrameFault> {
        let mut fields = &bytes[..];
        if fields.get_u32_le() != FRAME_MAGIC {
            return Err(FrameFault::NoMagic);
        }
        if fields.get_u32_le() != salt.header_crc(bytes) {
            return Err(FrameFault::HeaderChecksum);
        }
        let body_len = fields.get_u32_le();
        let body_crc = fields.get_u32_le();
        let code = fields.get_u8();
        let flags = fields.get_u8();
        let reserved = fields.get_u16_le();
        let kind = FrameKind::from_code(code).ok_or(FrameFault::UnknownKind(code))?;
        let header = Self {
            kind,
            body_len,
            body_crc,
            record_count: fields.get_u32_le(),
            term: Term::new(fields.get_u64_le()),
            index: Index::new(fields.get_u64_le()),
            append_time: Timestamp::new(fields.get_i64_le()),
            base_offset: Offset::new(fields.get_u64_le()),
            durable_below: Index::new(fields.get_u64_le()),
        };
        let is_valid = flags == 0
            && reserved == 0
            && body_len as usize <= FRAME_BODY_BYTES_MAX
            && header.index.get() < u64::MAX
            && header.base_offset.checked_add(u64::from(header.record_count)).is_some();
        if is_valid { Ok(header) } else { Err(FrameFault::Field) }
    }

    /// Whether `body` matches the header's length and checksum.
    pub(crate) fn matches(&self, body: &[u8], salt: Salt) -> bool {
        body.len() == self.body_len as usize && salt.body_crc(body) == self.body_crc
    }
}

/// Bytes in the file of a frame with `body_len` bytes of body.
pub(crate) fn frame_len(body_len: usize) -> u64 {
    (FRAME_HEADER_BYTES + body_len + padding(body_len).len()) as u64
}

/// The padding after a body of `body_len` bytes.
pub(crate) fn padding(body_len: usize) -> &'static [u8] {
    let align = FRAME_ALIGN as usize;
    &PADDING[..(align - body_len % align) % align]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> FrameHeader {
        FrameHeader {
            kind: FrameKind::Entry(EntryKind::Batch),
            body_len: 13,
            body_crc: 99,
            record_count: 3,
            term: Term::new(4),
            index: Index::new(5),
            append_time: Timestamp::new(-6),
            base_offset: Offset::new(7),
            durable_below: Index::new(2),
        }
    }

    #[test]
    fn decodes_what_it_encodes() {
        let salt = Salt::new(1);
        assert_eq!(FrameHeader::decode(&header().encode(salt), salt), Ok(header()));
        assert_eq!(header().frame_len(), 64 + 16);
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let salt = Salt::new(1);
        let good = header().encode(salt);
        for bit in 0..good.len() * 8 {
            let mut bad = good;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(FrameHeader::decode(&bad, salt).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_frame_of_another_incarnation_is_rejected() {
        let bytes = header().encode(Salt::new(1));
        assert_eq!(FrameHeader::decode(&bytes, Salt::new(2)), Err(FrameFault::HeaderChecksum));
        assert_ne!(Salt::new(1).body_crc(b"abc"), Salt::new(2).body_crc(b"abc"));
    }

    #[test]
    fn an_unknown_kind_is_distinguished_from_damage() {
        let salt = Salt::new(1);
        let mut bytes = header().encode(salt);
        bytes[16] = 200;
        let crc = salt.header_crc(&bytes);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(FrameHeader::decode(&bytes, salt), Err(FrameFault::UnknownKind(200)));
    }

    #[test]
    fn padding_aligns_frames() {
        assert_eq!((0..9).map(|n| padding(n).len()).collect::<Vec<_>>(), [0, 7, 6, 5, 4, 3, 2, 1, 0]);
    }
}
