//! Decompresses the records of batches with limited memory, even if the input is malicious.

use std::borrow::Cow;
use std::io::Read;

use flate2::bufread::GzDecoder;
use zstd::zstd_safe::zstd_sys::ZSTD_ErrorCode;
use zstd::zstd_safe::{DCtx, DParameter, InBuffer, OutBuffer, get_frame_content_size};

use crate::{BatchError, Compression, lz4, xerial};

/// The base-2 logarithm of the greatest zstd window: 64 MiB. Compression levels up to 21 need no more.
pub(crate) const ZSTD_WINDOW_LOG_MAX: u32 = 26;

/// The error of the decoder for a greater window.
const ZSTD_WINDOW_TOO_LARGE: usize =
    (ZSTD_ErrorCode::ZSTD_error_frameParameter_windowTooLarge as usize).wrapping_neg();

/// The initial size of the output buffer, unless the limit is less.
const INITIAL_BUFFER_BYTES: usize = 64 * 1024;

/// Decompresses the records of a batch to at most `bytes_max`. Uncompressed ones are not copied, and not limited.
pub(crate) fn decompress(
    compression: Compression,
    input: &[u8],
    bytes_max: usize,
) -> Result<Cow<'_, [u8]>, BatchError> {
    let mut out = Vec::new();
    let result = match compression {
        Compression::None => return Ok(Cow::Borrowed(input)),
        Compression::Gzip => gzip(input, bytes_max, &mut out),
        Compression::Snappy => xerial::decompress(input, bytes_max, &mut out),
        Compression::Lz4 => lz4::decompress(input, bytes_max, &mut out),
        Compression::Zstd => zstd(input, bytes_max, &mut out),
    };
    match result {
        Ok(()) => Ok(Cow::Owned(out)),
        Err(Failure::Damaged) => Err(BatchError::Decompress { compression }),
        Err(Failure::Unsupported(feature)) => {
            Err(BatchError::Unsupported { feature, attributes: compression as u16 })
        }
        Err(Failure::OverLimit(found)) => Err(BatchError::OverLimit {
            field: "decompressed size in bytes",
            found: found as u64,
            limit: bytes_max as u64,
        }),
    }
}

/// Why a stream cannot be decompressed.
pub(crate) enum Failure {
    /// It is corrupt, truncated, or followed by other bytes.
    Damaged,
    /// It uses this feature of the codec, which some consumers do not support.
    Unsupported(&'static str),
    /// Its decompressed size is at least this many bytes, which exceeds the limit.
    OverLimit(usize),
}

fn gzip(input: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut decoder = GzDecoder::new(input);
    read_to_end(&mut decoder, bytes_max, out)?;
    expect_no_trailing_bytes(decoder.get_ref())
}

/// Rejects bytes after the stream, because some decoders would read them and others would skip them.
pub(crate) fn expect_no_trailing_bytes(rest: &[u8]) -> Result<(), Failure> {
    if rest.is_empty() { Ok(()) } else { Err(Failure::Damaged) }
}

/// Reads until `source` ends, into a buffer that doubles up to `bytes_max`. Unlike with [`Read::read_to_end`], the
/// buffer is zeroed only once, even if the source returns small pieces.
pub(crate) fn read_to_end(
    source: &mut impl Read,
    bytes_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let mut filled = out.len();
    let result = loop {
        if filled == bytes_max {
            break expect_end(source, bytes_max);
        }
        if filled == out.len() {
            let target = grown_len(filled, bytes_max);
            out.reserve_exact(target - filled);
            out.resize(target, 0);
        }
        match source.read(&mut out[filled..]) {
            Ok(0) => break Ok(()),
            Ok(read) => filled += read,
            Err(_) => break Err(Failure::Damaged),
        }
    };
    out.truncate(filled);
    result
}

/// Checks that the stream ends when the buffer is full.
fn expect_end(source: &mut impl Read, bytes_max: usize) -> Result<(), Failure> {
    match source.read(&mut [0]) {
        Ok(0) => Ok(()),
        Ok(_) => Err(Failure::OverLimit(bytes_max + 1)),
        Err(_) => Err(Failure::Damaged),
    }
}

/// Doubles the capacity of a full buffer, up to `bytes_max`.
fn grow(out: &mut Vec<u8>, bytes_max: usize) {
    if out.len() == out.capacity() {
        out.reserve_exact(grown_len(out.len(), bytes_max).saturating_sub(out.len()));
    }
}

/// The next size of a buffer that is full with `len_bytes`.
fn grown_len(len_bytes: usize, bytes_max: usize) -> usize {
    (len_bytes * 2).max(INITIAL_BUFFER_BYTES).min(bytes_max)
}

fn zstd(input: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> Result<(), Failure> {
    // If the frame contains its decompressed size, allocate the buffer at once, or reject the frame without
    // decompression.
    if let Ok(Some(claimed)) = get_frame_content_size(input) {
        let claimed = usize::try_from(claimed).unwrap_or(usize::MAX);
        if claimed > bytes_max {
            return Err(Failure::OverLimit(claimed));
        }
        out.reserve_exact(claimed);
    }
    let mut context = DCtx::try_create().ok_or(Failure::Damaged)?;
    context.set_parameter(DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX)).map_err(|_| Failure::Damaged)?;
    let mut source = InBuffer::around(input);
    loop {
        grow(out, bytes_max);
        let read = source.pos();
        let written = out.len();
        let mut target = OutBuffer::around_pos(out, written);
        let more = context.decompress_stream(&mut target, &mut source).map_err(|code| match code {
            ZSTD_WINDOW_TOO_LARGE => Failure::Unsupported("zstd level 22 or a window above 64 MiB"),
            _ => Failure::Damaged,
        })?;
        if out.len() > bytes_max {
            return Err(Failure::OverLimit(out.len()));
        }
        if more == 0 {
            return expect_no_trailing_bytes(&input[source.pos()..]);
        }
        if source.pos() == read && out.len() == written {
            // No progress: either the output has reached the limit, or the input ends before the frame does.
            return Err(if written == bytes_max {
                Failure::OverLimit(bytes_max + 1)
            } else {
                Failure::Damaged
            });
        }
    }
}
