//! Trace contexts.

use std::fmt;

/// Length of a context in W3C format: `00-<trace>-<parent>-<flags>`.
const W3C_BYTES: usize = 55;

/// The context of a span in a sampled trace. Work that is not sampled has no context and no overhead.
///
/// The text format is that of W3C Trace Context, level 1 (`traceparent`). A context that is not sampled
/// parses as `None`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceContext {
    trace: u128,
    span: u64,
}

impl TraceContext {
    /// Name of the gRPC metadata and record header with a trace context.
    pub const NAME: &'static str = "traceparent";
    /// Length in the protocol between nodes, in bytes.
    pub const WIRE_BYTES: usize = 24;

    /// Creates a context; `None` if an id is 0, which is invalid.
    #[must_use]
    pub fn new(trace: u128, span: u64) -> Option<Self> {
        (trace != 0 && span != 0).then_some(Self { trace, span })
    }

    /// The trace id.
    #[must_use]
    pub fn trace_id(self) -> u128 {
        self.trace
    }

    /// The span id.
    #[must_use]
    pub fn span_id(self) -> u64 {
        self.span
    }

    /// Parses a `traceparent`. Returns `None` if it is malformed or not sampled.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (text, appended) = text.split_at_checked(W3C_BYTES)?;
        let text = std::str::from_utf8(text).ok()?;
        let mut parts = text.split('-');
        let version = hex(parts.next()?, 2)?;
        let trace = hex(parts.next()?, 32)?;
        let span = hex(parts.next()?, 16)?;
        let flags = hex(parts.next()?, 2)?;
        // Only later versions may append fields.
        let is_complete = appended.is_empty() || (version > 0 && appended.starts_with(b"-"));
        if !is_complete || version == 0xff || flags & 1 == 0 || parts.next().is_some() {
            return None;
        }
        Self::new(trace, u64::try_from(span).ok()?)
    }

    /// Formats the context as `traceparent`.
    #[must_use]
    pub fn to_traceparent(self) -> String {
        format!("00-{:032x}-{:016x}-01", self.trace, self.span)
    }

    /// Encodes the context for other nodes: the trace id and the span id, big endian.
    #[must_use]
    pub fn to_wire(self) -> [u8; Self::WIRE_BYTES] {
        let mut bytes = [0; Self::WIRE_BYTES];
        bytes[..16].copy_from_slice(&self.trace.to_be_bytes());
        bytes[16..].copy_from_slice(&self.span.to_be_bytes());
        bytes
    }

    /// Decodes the result of [`TraceContext::to_wire`].
    #[must_use]
    pub fn from_wire(bytes: [u8; Self::WIRE_BYTES]) -> Option<Self> {
        let (trace, span) = bytes.split_at(16);
        Self::new(u128::from_be_bytes(trace.try_into().ok()?), u64::from_be_bytes(span.try_into().ok()?))
    }
}

/// Parses a number with exactly this many lower-case hexadecimal digits.
fn hex(text: &str, digits: usize) -> Option<u128> {
    let is_valid =
        text.len() == digits && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    if is_valid { u128::from_str_radix(text, 16).ok() } else { None }
}

impl fmt::Debug for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_traceparent())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn contexts_round_trip() {
        let context = TraceContext::parse(VALID.as_bytes()).expect("the context is valid");
        assert_eq!(context.to_traceparent(), VALID);
        assert_eq!(TraceContext::from_wire(context.to_wire()), Some(context));
    }

    #[test]
    fn accepts_later_versions() {
        let later = format!("cc{}-more", &VALID[2..]);
        assert!(TraceContext::parse(later.as_bytes()).is_some());
    }

    #[test]
    fn malformed_and_unsampled_contexts_are_none() {
        for malformed in [
            "",
            "00",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00",
            "00-00000000000000000000000000000000-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01",
            "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
            "00-0AF7651916CD43DD8448EB211C80319C-b7ad6b7169203331-01",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01more",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
            "cc-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01more",
            "00-0af7651916cd43dd8448eb211c80319cx-b7ad6b716920333-01",
            "00_0af7651916cd43dd8448eb211c80319c_b7ad6b7169203331_01",
        ] {
            assert_eq!(TraceContext::parse(malformed.as_bytes()), None, "{malformed}");
        }
        assert_eq!(TraceContext::parse(&[0xff; 55]), None);
        assert_eq!(TraceContext::from_wire([0; TraceContext::WIRE_BYTES]), None);
    }
}
