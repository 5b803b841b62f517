//! Detects the protocol of a connection from its first bytes.

use std::time::Duration;

use bytes::BytesMut;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};
use varve_env::net::BoxStream;
use varve_tls::{Accepted, Alpn, HandshakeError, Prefixed, ServerTls};

use crate::{LimitReached, MuxLimits, Security};

/// The HTTP/2 connection preface (RFC 9113, section 3.4).
pub const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// First byte of a peer connection. No text starts with it, and no length of a Kafka request.
pub const PEER_BYTE: u8 = 0xf5;

/// Limit of bytes needed to detect the protocol.
const PREFACE_BYTES_MAX: usize = HTTP2_PREFACE.len();

/// The methods of HTTP/1 (RFC 9110, section 9; RFC 5789), with the space after them.
const HTTP1_METHODS: [&[u8]; 9] =
    [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"CONNECT ", b"OPTIONS ", b"TRACE ", b"PATCH "];

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// HTTP/2, which includes gRPC.
    Http2,
    /// HTTP/1.
    Http1,
    /// The protocol between nodes.
    Peer,
    /// Kafka's protocol.
    Kafka,
}

/// Bytes of Kafka's first request that are checked: its length, its API key and its version.
const KAFKA_HEAD_BYTES: usize = 8;

/// Length of the shortest request of Kafka's protocol, without the length itself.
const KAFKA_LENGTH_MIN: u32 = 10;

/// Largest first byte of the length of a request of Kafka's protocol: it is shorter than 128 MiB.
const KAFKA_FIRST_BYTE_MAX: u8 = 0x07;

/// The largest API key and version that count as Kafka's protocol. Kafka 4.4 has keys up to 92 and versions up to 18.
const KAFKA_API_KEY_MAX: u16 = 150;
const KAFKA_API_VERSION_MAX: u16 = 40;

/// First byte of a TLS handshake record (RFC 8446, section 5.1).
const TLS_BYTE: u8 = 0x16;

/// Result of classifying the first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Classified {
    /// More bytes are needed.
    Undecided,
    /// The protocol is known.
    Known(Protocol),
    /// The protocol is not supported.
    Unknown,
}

/// Classifies the first bytes of a connection. [`PREFACE_BYTES_MAX`] bytes are always sufficient.
fn classify(bytes: &[u8]) -> Classified {
    if bytes.first() == Some(&PEER_BYTE) {
        return Classified::Known(Protocol::Peer);
    }
    if bytes.first().is_some_and(|first| *first <= KAFKA_FIRST_BYTE_MAX) {
        return classify_kafka(bytes);
    }
    if bytes.starts_with(HTTP2_PREFACE) {
        return Classified::Known(Protocol::Http2);
    }
    if HTTP1_METHODS.iter().any(|method| bytes.starts_with(method)) {
        return Classified::Known(Protocol::Http1);
    }
    let may_become = |whole: &[u8]| whole.starts_with(bytes);
    if may_become(HTTP2_PREFACE) || HTTP1_METHODS.iter().any(|method| may_become(method)) {
        return Classified::Undecided;
    }
    Classified::Unknown
}

/// Classifies bytes that start like the length of a request of Kafka's protocol.
fn classify_kafka(bytes: &[u8]) -> Classified {
    let Some(head) = bytes.first_chunk::<KAFKA_HEAD_BYTES>() else { return Classified::Undecided };
    let [length_0, length_1, length_2, length_3, key_0, key_1, version_0, version_1] = *head;
    let length = u32::from_be_bytes([length_0, length_1, length_2, length_3]);
    let api_key = u16::from_be_bytes([key_0, key_1]);
    let api_version = u16::from_be_bytes([version_0, version_1]);
    let is_request =
        length >= KAFKA_LENGTH_MIN && api_key <= KAFKA_API_KEY_MAX && api_version <= KAFKA_API_VERSION_MAX;
    if is_request { Classified::Known(Protocol::Kafka) } else { Classified::Unknown }
}

/// Functions for fuzz targets.
#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzzing {
    use super::*;

    /// Classifies growing prefixes. A result must not change with more bytes, and there must be one in the
    /// end.
    pub fn first_bytes(bytes: &[u8]) {
        let mut before = Classified::Undecided;
        for len in 0..=bytes.len().min(2 * PREFACE_BYTES_MAX) {
            let now = classify(&bytes[..len]);
            assert!(before == Classified::Undecided || before == now, "{before:?}, then {now:?}");
            assert!(now != Classified::Undecided || len < PREFACE_BYTES_MAX, "undecided by {len} bytes");
            before = now;
        }
    }
}

/// Limit for sending an error message to a client that uses the wrong protocol.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit of further bytes read from such a client. Closing a connection with unread data would discard the
/// error message.
const DISCARDED_BYTES_MAX: u64 = 64 * 1024;

/// Answer to a plaintext HTTP/1 request if the port requires TLS.
const TLS_REQUIRED_HTTP1: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    content-type: text/plain; charset=utf-8\r\n\
    content-length: 34\r\n\
    connection: close\r\n\
    \r\n\
    this port requires TLS: use https\n";

/// Answer to a plaintext HTTP/2 client if the port requires TLS: empty settings, and a GOAWAY with the code
/// INADEQUATE_SECURITY and the reason (RFC 9113, sections 6.5, 6.8 and 7).
const TLS_REQUIRED_HTTP2: &[u8] = b"\0\0\0\x04\0\0\0\0\0\
    \0\0\x29\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0c\
    this port requires TLS: use https";

/// Answer to a TLS client if the port does not use TLS. TLS libraries report that this is not a TLS record.
const TLS_NOT_SUPPORTED: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\
    content-type: text/plain; charset=utf-8\r\n\
    content-length: 37\r\n\
    connection: close\r\n\
    \r\n\
    this port does not use TLS: use http\n";

/// A connection whose protocol is known.
pub(crate) struct Detected {
    pub(crate) protocol: Protocol,
    /// The stream, including the bytes read for the detection.
    pub(crate) stream: Prefixed<BoxStream>,
    pub(crate) security: Security,
}

/// Why a connection was rejected.
#[derive(Debug, Error)]
pub(crate) enum Rejection {
    /// The client sent nothing, too little in time, or closed the connection.
    #[error("the client sent no complete preface in time")]
    Silent,
    #[error("the protocol is not supported")]
    Unknown,
    #[error("the client uses TLS, but this port does not")]
    UnexpectedTls,
    #[error("this port requires TLS, but the client does not use it")]
    MissingTls,
    #[error("TLS handshake failed: {0}")]
    Handshake(HandshakeError),
    #[error("a peer connection needs the certificate of a node")]
    NotAPeer,
    #[error(transparent)]
    LimitReached(#[from] LimitReached),
}

impl Rejection {
    pub(crate) fn is_silent(&self) -> bool {
        matches!(self, Self::Silent | Self::Handshake(HandshakeError::Io { .. }))
    }
}

/// Detects the protocol of a connection within the time limits. With `tls`, the TLS handshake comes first and
/// is mandatory.
pub(crate) async fn detect(
    stream: BoxStream,
    limits: MuxLimits,
    tls: Option<&ServerTls>,
) -> Result<Detected, Rejection> {
    match tls {
        Some(tls) => detect_with_tls(stream, limits, tls).await,
        None => detect_plaintext(stream, limits).await,
    }
}

async fn detect_plaintext(mut stream: BoxStream, limits: MuxLimits) -> Result<Detected, Rejection> {
    let mut first = BytesMut::with_capacity(PREFACE_BYTES_MAX);
    match detect_by_bytes(&mut stream, &mut first, limits).await {
        Ok(protocol) => {
            let stream = Prefixed::new(first.freeze(), stream);
            Ok(Detected { protocol, stream, security: Security::Plaintext })
        }
        Err(Rejection::UnexpectedTls) => {
            answer(stream, TLS_NOT_SUPPORTED).await;
            Err(Rejection::UnexpectedTls)
        }
        Err(rejection) => Err(rejection),
    }
}

async fn detect_with_tls(
    mut stream: BoxStream,
    limits: MuxLimits,
    tls: &ServerTls,
) -> Result<Detected, Rejection> {
    let deadline = Instant::now() + limits.first_byte_timeout;
    let mut handshake = BytesMut::with_capacity(PREFACE_BYTES_MAX);
    read_some(&mut stream, &mut handshake, deadline).await?;
    if handshake.first() != Some(&TLS_BYTE) {
        return Err(reject_plaintext(stream, &handshake).await);
    }
    let accepted = timeout_at(deadline, tls.accept(Prefixed::new(handshake.freeze(), stream))).await;
    let Accepted { mut stream, alpn, certificate } =
        accepted.map_err(|_| Rejection::Silent)?.map_err(Rejection::Handshake)?;
    let mut first = BytesMut::new();
    let protocol = match alpn {
        Alpn::Peer => Protocol::Peer,
        // The client may wait for the server's first bytes, so nothing is read here.
        Alpn::Http2 => Protocol::Http2,
        Alpn::Http1 => Protocol::Http1,
        Alpn::None => match detect_by_bytes(&mut stream, &mut first, limits).await? {
            // Nodes must select their protocol by ALPN.
            Protocol::Peer => return Err(Rejection::NotAPeer),
            protocol => protocol,
        },
    };
    let by_peer = certificate.as_ref().is_some_and(varve_tls::VerifiedCertificate::is_issued_by_peer_ca);
    if protocol == Protocol::Peer && !by_peer {
        return Err(Rejection::NotAPeer);
    }
    let stream = Prefixed::new(first.freeze(), Box::new(stream) as BoxStream);
    Ok(Detected { protocol, stream, security: Security::Tls { certificate } })
}

/// Reads into `first` until the protocol is known.
async fn detect_by_bytes(
    stream: &mut (impl AsyncRead + Unpin),
    first: &mut BytesMut,
    limits: MuxLimits,
) -> Result<Protocol, Rejection> {
    read_some(stream, first, Instant::now() + limits.first_byte_timeout).await?;
    let deadline = Instant::now() + limits.preface_timeout;
    loop {
        match classify(first) {
            Classified::Known(protocol) => return Ok(protocol),
            Classified::Unknown if first.first() == Some(&TLS_BYTE) => return Err(Rejection::UnexpectedTls),
            Classified::Unknown => return Err(Rejection::Unknown),
            Classified::Undecided => read_some(stream, first, deadline).await?,
        }
    }
}

/// Reads available bytes, but not more than the detection needs, so that the handler reads the rest.
async fn read_some(
    stream: &mut (impl AsyncRead + Unpin),
    first: &mut BytesMut,
    deadline: Instant,
) -> Result<(), Rejection> {
    let mut room = stream.take((PREFACE_BYTES_MAX - first.len()) as u64);
    match timeout_at(deadline, room.read_buf(first)).await {
        Ok(Ok(read)) if read > 0 => Ok(()),
        _ => Err(Rejection::Silent),
    }
}

/// Informs an HTTP client that the port requires TLS. Other clients would not understand an answer.
async fn reject_plaintext(stream: BoxStream, first: &[u8]) -> Rejection {
    match classify(first) {
        Classified::Unknown => return Rejection::Unknown,
        Classified::Known(Protocol::Http1) => answer(stream, TLS_REQUIRED_HTTP1).await,
        Classified::Known(Protocol::Http2) => answer(stream, TLS_REQUIRED_HTTP2).await,
        // Kafka's Java client would take any answer for a length, and allocate that much memory (KIP-498).
        Classified::Known(Protocol::Peer | Protocol::Kafka) | Classified::Undecided => {}
    }
    Rejection::MissingTls
}

/// Sends an answer, and waits until the client closes the connection or a limit is reached.
async fn answer(mut stream: BoxStream, message: &[u8]) {
    let answered = async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(DISCARDED_BYTES_MAX), &mut tokio::io::sink()).await
    };
    // The client may be gone, or may send more than the limit.
    drop(timeout(ANSWER_TIMEOUT, answered).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_bytes_do_not_change_a_result() {
        for begins in [
            HTTP2_PREFACE,
            b"GET / HTTP/1.1\r\n\r\n",
            b"PATCH / HTTP/1.0\r\n\r\n",
            b"\xf5VARVE",
            b"\0\0\0\x12\0\x12\0\x04",
            b"\0\0\0\x05\0\x12\0\x04",
            b"\x16\x03\x01",
        ] {
            for cut in 0..=begins.len() {
                let mut bytes = begins[..cut].to_vec();
                bytes.extend_from_slice(&[0xff; 2 * PREFACE_BYTES_MAX]);
                fuzzing::first_bytes(&bytes);
            }
        }
    }

    #[test]
    fn classifies_the_first_bytes() {
        assert_eq!(classify(&[PEER_BYTE]), Classified::Known(Protocol::Peer));
        assert_eq!(classify(HTTP2_PREFACE), Classified::Known(Protocol::Http2));
        assert_eq!(classify(b"GET / HTTP/1.1\r\n"), Classified::Known(Protocol::Http1));
        assert_eq!(classify(b"PATCH /"), Classified::Known(Protocol::Http1));
        for unknown in [&b"\x16\x03\x01"[..], b"SSH-2.0", b"get / ", b"PRI * HTTP/2.0\r\n\r\nXX", b"GETS "] {
            assert_eq!(classify(unknown), Classified::Unknown, "{unknown:?}");
        }
    }

    #[test]
    fn kafka_requests_are_recognized_by_length_key_and_version() {
        let kafka = |head: &[u8; 8]| classify(head);
        assert_eq!(kafka(b"\0\0\0\x12\0\x12\0\x04"), Classified::Known(Protocol::Kafka), "ApiVersions");
        assert_eq!(kafka(b"\0\xff\xff\xff\0\0\0\x0d"), Classified::Known(Protocol::Kafka), "Produce");
        assert_eq!(kafka(b"\x01\0\0\0\0\0\0\x0d"), Classified::Known(Protocol::Kafka), "16 MiB");
        assert_eq!(kafka(b"\x06\x40\0\0\0\0\0\x0d"), Classified::Known(Protocol::Kafka), "100 MiB");
        for unknown in [b"\0\0\0\x09\0\x12\0\x04", b"\0\0\0\x12\x01\x12\0\x04", b"\0\0\0\x12\0\x12\x01\x04"] {
            assert_eq!(kafka(unknown), Classified::Unknown, "{unknown:?}");
        }
        assert_eq!(classify(b"\0\0\0\x12\0\x12\0"), Classified::Undecided);
    }

    #[test]
    fn is_undecided_while_several_protocols_match() {
        for len in 0..HTTP2_PREFACE.len() {
            assert_eq!(classify(&HTTP2_PREFACE[..len]), Classified::Undecided, "{len}");
        }
        for part in [&b"P"[..], b"PU", b"PUT", b"GET", b"OPTIONS"] {
            assert_eq!(classify(part), Classified::Undecided, "{part:?}");
        }
    }

    #[test]
    fn answers_have_the_right_length() {
        for answer in [TLS_REQUIRED_HTTP1, TLS_NOT_SUPPORTED] {
            let (head, body) = std::str::from_utf8(answer).unwrap().split_once("\r\n\r\n").unwrap();
            assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{}", body.len());
        }
        let goaway = &TLS_REQUIRED_HTTP2[9..];
        assert_eq!(usize::from(goaway[2]), goaway.len() - 9);
    }
}
