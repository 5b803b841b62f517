//! A stream wrapper that intercepts reads, and passes writes on unchanged.

use bytes::{Buf, Bytes};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Changes or observes the reads of a stream.
pub trait ReadInterceptor: Sized + Unpin {
    /// Replaces [`AsyncRead::poll_read`] of `stream`.
    fn poll_read(
        &mut self,
        stream: Pin<&mut (impl AsyncRead + AsyncWrite)>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>>;

    /// Returns a stream whose reads pass this interceptor.
    fn intercept<S>(self, stream: S) -> Intercepted<S, Self> {
        Intercepted { stream, interceptor: self }
    }
}

/// A stream with a [`ReadInterceptor`].
#[derive(Debug)]
pub struct Intercepted<S, I> {
    stream: S,
    interceptor: I,
}

/// A stream with a prefix that is read first: bytes that were already read to detect the protocol.
pub type Prefixed<S> = Intercepted<S, Prefix>;

/// The unread rest of the prefix of a [`Prefixed`] stream.
#[derive(Debug)]
pub struct Prefix(Bytes);

impl<S> Prefixed<S> {
    /// Puts `prefix` before the rest of `stream`.
    pub fn new(prefix: Bytes, stream: S) -> Self {
        Prefix(prefix).intercept(stream)
    }
}

impl ReadInterceptor for Prefix {
    fn poll_read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.has_remaining() && buf.remaining() > 0 {
            let len = self.0.len().min(buf.remaining());
            buf.put_slice(&self.0.split_to(len));
            return Poll::Ready(Ok(()));
        }
        stream.poll_read(cx, buf)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin, I: ReadInterceptor> AsyncRead for Intercepted<S, I> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, interceptor } = self.get_mut();
        interceptor.poll_read(Pin::new(stream), cx, buf)
    }
}

impl<S: AsyncWrite + Unpin, I: Unpin> AsyncWrite for Intercepted<S, I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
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
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn reads_the_prefix_first() {
        let stream = tokio::io::join(&b" and ended"[..], tokio::io::sink());
        let mut stream = Prefixed::new(Bytes::from_static(b"begun"), stream);
        let mut two = [0; 2];
        stream.read_exact(&mut two).await.unwrap();
        let mut rest = String::new();
        stream.read_to_string(&mut rest).await.unwrap();
        assert_eq!((&two[..], rest.as_str()), (&b"be"[..], "gun and ended"));
    }

    #[tokio::test]
    async fn writes_to_the_stream() {
        let (here, mut there) = tokio::io::duplex(16);
        let mut stream = Prefixed::new(Bytes::from_static(b"x"), here);
        stream.write_all(b"hello").await.unwrap();
        stream.shutdown().await.unwrap();
        let mut heard = String::new();
        there.read_to_string(&mut heard).await.unwrap();
        assert_eq!(heard, "hello");
    }
}
