//! Reading and writing of Kafka's primitive types, on which the generated code is built.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{ErrorCode, Frame};

/// The memory that the arrays of one message may take when decoded. An element can be a hundred times larger than on
/// the wire. Kafka's clients stay far below: a fetch of 100,000 partitions takes 6 MiB.
pub(crate) const ARRAY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The longest string, in bytes, as in Kafka. The compact encoding has no limit of its own.
const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// An invalid message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A field, or a length, extends beyond the end.
    #[error("the message is truncated, or a length in it is too large")]
    Truncated,
    /// A length is negative, or is a varint of more than 32 bits, or a string has more than 32,767 bytes.
    #[error("a length in the message is invalid")]
    InvalidLength,
    /// A string is not UTF-8.
    #[error("a string in the message is not valid UTF-8")]
    InvalidString,
    /// A field that cannot be null is null.
    #[error("a field of the message must not be null")]
    UnexpectedNull,
    /// The arrays take more than 32 MiB of memory.
    #[error("the message has too many array elements")]
    TooManyElements,
    /// [`ApiKey::versions`](crate::ApiKey::versions) does not contain the version.
    #[error("version {0} of the message is not supported")]
    UnsupportedVersion(i16),
}

/// A type that a field can have. The encoding depends on the version of the message.
pub trait Wire: Sized {
    /// Reads a value that cannot be null.
    fn read(from: &mut Decoder) -> Result<Self, DecodeError>;

    fn write(&self, to: &mut Encoder);

    /// Reads a value that can be null. The default implementation is for structs.
    fn read_nullable(from: &mut Decoder) -> Result<Option<Self>, DecodeError> {
        if i8::read(from)? < 0 { Ok(None) } else { Self::read(from).map(Some) }
    }

    /// Writes a value, or null, to a field that can be null.
    fn write_nullable(value: Option<&Self>, to: &mut Encoder) {
        match value {
            None => to.write(&-1i8),
            Some(value) => {
                to.write(&1i8);
                value.write(to);
            }
        }
    }
}

/// Reads the fields of one message.
pub struct Decoder {
    bytes: Bytes,
    pub(crate) version: i16,
    /// Whether lengths are varints, and structs end with tagged fields.
    flexible: bool,
    array_bytes_left: usize,
}

impl Decoder {
    pub(crate) fn new(bytes: Bytes, version: i16, flexible: bool) -> Self {
        Self { bytes, version, flexible, array_bytes_left: ARRAY_BYTES_MAX }
    }

    /// The bytes that were not read.
    pub(crate) fn into_rest(self) -> Bytes {
        self.bytes
    }

    pub(crate) fn read<T: Wire>(&mut self) -> Result<T, DecodeError> {
        T::read(self)
    }

    /// Reads a field if this version has it.
    pub(crate) fn read_if<T: Wire + Default>(&mut self, present: bool) -> Result<T, DecodeError> {
        self.read_or(present, T::default())
    }

    /// Like [`read_if`](Self::read_if), for a field with a default of its own.
    pub(crate) fn read_or<T: Wire>(&mut self, present: bool, default: T) -> Result<T, DecodeError> {
        if present { T::read(self) } else { Ok(default) }
    }

    /// Reads a tagged field.
    pub(crate) fn read_into<T: Wire>(&mut self, field: &mut T) -> Result<(), DecodeError> {
        *field = T::read(self)?;
        Ok(())
    }

    /// Reads the stored batches of a response. Null means that there are none.
    pub(crate) fn read_batches(&mut self) -> Result<Vec<Bytes>, DecodeError> {
        let batches: Option<Bytes> = self.read()?;
        Ok(batches.into_iter().filter(|batches| !batches.is_empty()).collect())
    }

    /// Reads the tagged fields at the end of a struct. `read` gets the tag of each, and ignores the ones that it does
    /// not know.
    pub(crate) fn read_tags(
        &mut self,
        mut read: impl FnMut(u32, &mut Self) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        if !self.flexible {
            return Ok(());
        }
        for _ in 0..self.read_varint()? {
            let tag = self.read_varint()?;
            let length = self.read_varint()? as usize;
            let field = self.take(length)?;
            let rest = std::mem::replace(&mut self.bytes, field);
            read(tag, self)?;
            self.bytes = rest;
        }
        Ok(())
    }

    pub(crate) fn skip_tags(&mut self) -> Result<(), DecodeError> {
        self.read_tags(|_, _| Ok(()))
    }

    fn take(&mut self, length: usize) -> Result<Bytes, DecodeError> {
        if length > self.bytes.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(self.bytes.split_to(length))
    }

    /// Reads the length of a string, byte string or array. `None` is null.
    fn read_length<L: Wire + Into<i64>>(&mut self) -> Result<Option<usize>, DecodeError> {
        let length =
            if self.flexible { i64::from(self.read_varint()?) - 1 } else { self.read::<L>()?.into() };
        match length {
            -1 => Ok(None),
            _ => usize::try_from(length).map(Some).map_err(|_| DecodeError::InvalidLength),
        }
    }

    fn read_varint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let byte = self.bytes.try_get_u8().map_err(|_| DecodeError::Truncated)?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(value).map_err(|_| DecodeError::InvalidLength);
            }
        }
        Err(DecodeError::InvalidLength)
    }
}

/// Writes the fields of one message to a [`Frame`].
pub struct Encoder<'a> {
    frame: &'a mut Frame,
    pub(crate) version: i16,
    flexible: bool,
}

impl<'a> Encoder<'a> {
    pub(crate) fn new(frame: &'a mut Frame, version: i16, flexible: bool) -> Self {
        Self { frame, version, flexible }
    }

    pub(crate) fn write<T: Wire>(&mut self, value: &T) {
        value.write(self);
    }

    /// Writes a field if this version has it.
    pub(crate) fn write_if<T: Wire>(&mut self, present: bool, value: &T) {
        if present {
            value.write(self);
        }
    }

    /// Writes a field that can only be null in some versions. The others get an empty value instead.
    pub(crate) fn write_or_empty<T: Wire + Default>(&mut self, nullable: bool, value: &Option<T>) {
        match value {
            None if !nullable => T::default().write(self),
            _ => value.write(self),
        }
    }

    /// Writes stored batches without copying them.
    pub(crate) fn write_batches(&mut self, batches: &[Bytes]) {
        self.write_length(Some(batches.iter().map(Bytes::len).sum()), |to, length| to.put_i32(length as i32));
        for batch in batches {
            self.frame.put_shared(batch);
        }
    }

    /// Starts the tagged fields at the end of a struct.
    pub(crate) fn tags(&self) -> Tags {
        Tags { version: self.version, count: 0, encoded: Frame::default() }
    }

    pub(crate) fn write_tags(&mut self, tags: Tags) {
        if self.flexible {
            self.write_varint(tags.count);
            self.frame.fields.put(tags.encoded);
        }
    }

    pub(crate) fn write_no_tags(&mut self) {
        if self.flexible {
            self.frame.fields.put_u8(0);
        }
    }

    /// Writes a length as a varint, or else with `write_fixed`. Null has the length -1.
    fn write_length(&mut self, length: Option<usize>, write_fixed: impl FnOnce(&mut BytesMut, i64)) {
        if self.flexible {
            self.write_varint(length.map_or(0, |length| length as u32 + 1));
        } else {
            write_fixed(&mut self.frame.fields, length.map_or(-1, |length| length as i64));
        }
    }

    fn write_varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.frame.fields.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.frame.fields.put_u8(value as u8);
    }
}

/// Tagged fields of one struct, in the order of their tags.
pub(crate) struct Tags {
    version: i16,
    count: u32,
    encoded: Frame,
}

impl Tags {
    pub(crate) fn push<T: Wire>(&mut self, tag: u32, value: &T) {
        let mut field = Frame::default();
        value.write(&mut Encoder::new(&mut field, self.version, true));
        let mut to = Encoder::new(&mut self.encoded, self.version, true);
        to.write_varint(tag);
        to.write_varint(field.remaining() as u32);
        self.encoded.fields.put(field);
        self.count += 1;
    }
}

macro_rules! numbers {
    ($($number:ty, $get:ident, $put:ident;)*) => {$(
        impl Wire for $number {
            fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
                from.bytes.$get().map_err(|_| DecodeError::Truncated)
            }

            fn write(&self, to: &mut Encoder) {
                to.frame.fields.$put(*self);
            }
        }
    )*};
}

numbers! {
    i8, try_get_i8, put_i8;
    i16, try_get_i16, put_i16;
    i32, try_get_i32, put_i32;
    i64, try_get_i64, put_i64;
    f64, try_get_f64, put_f64;
}

impl Wire for bool {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(i8::read(from)? != 0)
    }

    fn write(&self, to: &mut Encoder) {
        i8::from(*self).write(to);
    }
}

impl Wire for ErrorCode {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        i16::read(from).map(Self)
    }

    fn write(&self, to: &mut Encoder) {
        self.0.write(to);
    }
}

/// A UUID.
impl Wire for [u8; 16] {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        let mut uuid = [0; 16];
        from.bytes.try_copy_to_slice(&mut uuid).map_err(|_| DecodeError::Truncated)?;
        Ok(uuid)
    }

    fn write(&self, to: &mut Encoder) {
        to.frame.fields.put_slice(self);
    }
}

/// Implements [`Wire::read`] and [`Wire::write`] with [`Wire::read_nullable`] and [`Wire::write_nullable`].
macro_rules! read_and_write {
    () => {
        fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
            Self::read_nullable(from)?.ok_or(DecodeError::UnexpectedNull)
        }

        fn write(&self, to: &mut Encoder) {
            Self::write_nullable(Some(self), to);
        }
    };
}

impl Wire for String {
    read_and_write!();

    fn read_nullable(from: &mut Decoder) -> Result<Option<Self>, DecodeError> {
        let Some(length) = from.read_length::<i16>()? else { return Ok(None) };
        if length > STRING_BYTES_MAX {
            return Err(DecodeError::InvalidLength);
        }
        let string = from.take(length)?;
        let string = str::from_utf8(&string).map_err(|_| DecodeError::InvalidString)?;
        Ok(Some(string.to_owned()))
    }

    /// Truncates a string that is too long.
    fn write_nullable(value: Option<&Self>, to: &mut Encoder) {
        let value = value.map(|value| &value[..value.floor_char_boundary(STRING_BYTES_MAX)]);
        to.write_length(value.map(str::len), |to, length| to.put_i16(length as i16));
        to.frame.fields.put_slice(value.unwrap_or_default().as_bytes());
    }
}

impl Wire for Bytes {
    read_and_write!();

    fn read_nullable(from: &mut Decoder) -> Result<Option<Self>, DecodeError> {
        match from.read_length::<i32>()? {
            None => Ok(None),
            Some(length) => from.take(length).map(Some),
        }
    }

    fn write_nullable(value: Option<&Self>, to: &mut Encoder) {
        to.write_length(value.map(Bytes::len), |to, length| to.put_i32(length as i32));
        if let Some(value) = value {
            to.frame.put_shared(value);
        }
    }
}

impl<T: Wire> Wire for Vec<T> {
    read_and_write!();

    fn read_nullable(from: &mut Decoder) -> Result<Option<Self>, DecodeError> {
        let Some(count) = from.read_length::<i32>()? else { return Ok(None) };
        // Every element takes at least one byte. Checked before memory is allocated.
        if count > from.bytes.len() {
            return Err(DecodeError::Truncated);
        }
        let bytes_left = from.array_bytes_left.checked_sub(count * size_of::<T>());
        from.array_bytes_left = bytes_left.ok_or(DecodeError::TooManyElements)?;
        let mut elements = Self::with_capacity(count);
        for _ in 0..count {
            elements.push(T::read(from)?);
        }
        Ok(Some(elements))
    }

    fn write_nullable(value: Option<&Self>, to: &mut Encoder) {
        to.write_length(value.map(Vec::len), |to, length| to.put_i32(length as i32));
        for element in value.into_iter().flatten() {
            element.write(to);
        }
    }
}

impl<T: Wire> Wire for Option<T> {
    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {
        T::read_nullable(from)
    }

    fn write(&self, to: &mut Encoder) {
        T::write_nullable(self.as_ref(), to);
    }
}
