//! Detects why a server rejects an established connection, if the reason is TLS.
//!
//! HTTP/2 reports only that a connection broke. These streams inspect the bytes and errors below it, to
//! recognise a TLS alert or a server that requires TLS.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use varve_env::net::BoxStream;
use varve_tls::{HandshakeError, ReadInterceptor};

/// Start of a TLS alert: content type and major version (RFC 8446, section 5.1). As an HTTP/2 frame header it
/// would announce more than a megabyte, which no server sends first.
const TLS_ALERT: &[u8] = &[0x15, 0x03];

/// Type of a GOAWAY frame, and the error code that asks for TLS (RFC 9113, sections 6.8 and 7).
const GOAWAY: u8 = 7;
const INADEQUATE_SECURITY: [u8; 4] = [0, 0, 0, 0x0c];
/// Size of a frame header: length, type, flags and stream id.
const FRAME_HEADER_BYTES: usize = 9;

/// Bytes read after a failed write to find the server's reason.
const CLOSE_REASON_BYTES_MAX: usize = 64;

/// Why a server rejected an established connection.
#[derive(Debug, Clone)]
pub(crate) enum TlsRejection {
    /// The server requires TLS, and the connection is plaintext.
    TlsRequired,
    /// The server aborted an established TLS connection.
    Aborted(HandshakeError),
}

/// The last rejection of a connection to a server. Clones share the value.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastTlsRejection(Arc<Mutex<Option<TlsRejection>>>);

impl LastTlsRejection {
    pub(crate) fn last(&self) -> Option<TlsRejection> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Clears the rejection before a new connection.
    pub(crate) fn clear(&self) {
        self.set(None);
    }

    fn set(&self, rejection: Option<TlsRejection>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = rejection;
    }
}

/// A plaintext connection that detects whether the server requires TLS.
pub(crate) struct PlaintextStream {
    stream: BoxStream,
    tls_rejection: LastTlsRejection,
    /// Whether no bytes were received yet.
    is_first_read: bool,
    /// A failed write, held back until the server's reason was read.
    failed: Option<io::Error>,
}

/// Detects alerts on a TLS connection.
pub(crate) struct AlertDetector(pub(crate) LastTlsRejection);

impl PlaintextStream {
    pub(crate) fn new(stream: BoxStream, tls_rejection: LastTlsRejection) -> Self {
        Self { stream, tls_rejection, is_first_read: true, failed: None }
    }

    /// Inspects the first received bytes.
    fn inspect(&mut self, bytes: &[u8]) {
        if std::mem::take(&mut self.is_first_read) && requires_tls(bytes) {
            self.tls_rejection.set(Some(TlsRejection::TlsRequired));
        }
    }

    /// After a failed write, reads what the server sent before it closed, since HTTP/2 would not read it.
    /// Reading from a broken connection does not block.
    fn fail(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        if self.is_first_read {
            let mut bytes = [0; CLOSE_REASON_BYTES_MAX];
            let mut buf = ReadBuf::new(&mut bytes);
            // The write error is returned in any case.
            let _ = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buf));
            self.inspect(buf.filled());
        }
        Poll::Ready(self.failed.take().unwrap_or_else(|| io::ErrorKind::BrokenPipe.into()))
    }

    /// Calls `write`, and handles its failure with [`Self::fail`].
    fn poll_write_with(
        &mut self,
        cx: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut BoxStream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if self.failed.is_none() {
            match ready!(write(Pin::new(&mut self.stream), cx)) {
                Ok(bytes) => return Poll::Ready(Ok(bytes)),
                Err(error) => self.failed = Some(error),
            }
        }
        self.fail(cx).map(Err)
    }
}

/// Whether the first bytes from a server say that it requires TLS. A Varve server answers a plaintext HTTP/2 client
/// with empty settings, which are only a header, and a GOAWAY. Frame lengths are not checked.
fn requires_tls(first: &[u8]) -> bool {
    if first.starts_with(TLS_ALERT) {
        return true;
    }
    let Some(goaway) = first.get(FRAME_HEADER_BYTES..) else { return false };
    let frame_type = goaway.get(3);
    // After the last stream id, which has four bytes.
    let code = goaway.get(FRAME_HEADER_BYTES + 4..FRAME_HEADER_BYTES + 8);
    frame_type == Some(&GOAWAY) && code == Some(&INADEQUATE_SECURITY)
}

impl AsyncRead for PlaintextStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if matches!(read, Poll::Ready(Ok(()))) {
            self.inspect(&buf.filled()[before..]);
        }
        read
    }
}

impl ReadInterceptor for AlertDetector {
    fn poll_read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = stream.poll_read(cx, buf);
        if let Poll::Ready(Err(error)) = &read
            && let Some(reason) = HandshakeError::find(error)
        {
            self.0.set(Some(TlsRejection::Aborted(reason)));
        }
        read
    }
}

impl AsyncWrite for PlaintextStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_with(cx, |stream, cx| stream.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_with(cx, |stream, cx| stream.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::requires_tls;

    #[test]
    fn detects_only_servers_that_require_tls() {
        assert!(requires_tls(&[0x15, 3, 3, 0, 2, 2, 70]));
        let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let goaway =
            |code: u8| [&settings[..], &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, code]].concat();
        assert!(requires_tls(&goaway(0x0c)));
        assert!(!requires_tls(&goaway(0)));
        assert!(!requires_tls(&settings));
        assert!(!requires_tls(b"HTTP/1.1 400"));
        assert!(!requires_tls(b""));
    }
}
