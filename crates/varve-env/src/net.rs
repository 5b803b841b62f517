//! Network access for the listener and the client.

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use futures::task::AtomicWaker;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// A connected byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A boxed stream.
pub type BoxStream = Box<dyn Stream>;

/// Creates listeners and connections.
pub trait Network: Send + Sync + Debug {
    /// Listens on an address. Port 0 selects a free port.
    fn bind(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>>;
    /// Connects to `host:port`. The name is resolved for each call, and can have several addresses. The caller sets the
    /// timeout.
    fn connect(&self, host_port: String) -> BoxFuture<'_, io::Result<BoxStream>>;
}

/// Accepts connections.
pub trait Listener: Send + Sync + Debug {
    /// Returns the next connection and the address of the client.
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>>;
    /// The local address of the listener.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// Connections that may wait to be accepted. The operating system drops further ones, and their clients try again after
/// a second. After a restart, all clients of a server connect at the same time. Linux also applies
/// `net.core.somaxconn`, 4,096 by default.
const ACCEPT_QUEUE_MAX: u32 = 4_096;

/// How long an attempt to connect may take before the next address of the name is tried too (RFC 8305, section 5).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// TCP sockets of the operating system, without Nagle's algorithm, since requests and acknowledgements are
/// small and latency matters.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNetwork;

impl Network for TcpNetwork {
    fn bind(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
            // Allows a restart while connections of the former process are still being closed.
            socket.set_reuseaddr(true)?;
            socket.bind(addr)?;
            Ok(Box::new(socket.listen(ACCEPT_QUEUE_MAX)?) as Box<dyn Listener>)
        })
    }

    fn connect(&self, host_port: String) -> BoxFuture<'_, io::Result<BoxStream>> {
        Box::pin(async move {
            let addresses = tokio::net::lookup_host(host_port).await?;
            let stream = connect_to_any(addresses, TcpStream::connect).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxStream)
        })
    }
}

/// Returns the first connection that succeeds. An address that does not answer delays the next one only for
/// [`NEXT_ADDRESS_DELAY`].
async fn connect_to_any<S, F>(
    mut addresses: impl Iterator<Item = SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<S>
where
    F: Future<Output = io::Result<S>>,
{
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        if let Some(address) = addresses.next() {
            attempts.push(connect(address));
        }
        match tokio::time::timeout(NEXT_ADDRESS_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) => return Err(last_error),
            Err(_) => {}
        }
    }
}

impl Listener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(BoxStream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, peer) = Self::accept(self).await?;
            stream.set_nodelay(true)?;
            Ok((Box::new(stream) as BoxStream, peer))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Self::local_addr(self)
    }
}

/// Collects small writes, and sends them together after all other ready tasks have run.
///
/// Many requests are often answered at the same moment, each by its own task. Without this, each answer wakes the task
/// of the connection, which makes a system call for it. Writes that do not fit into the buffer are sent at once.
///
/// [`AsyncWrite::poll_flush`] returns before the data is sent. So this is only for a task that reads or flushes
/// whenever it is woken, as HTTP/2 connections do. [`AsyncWrite::poll_shutdown`] sends everything.
#[derive(Debug)]
pub struct BatchedWrites<S> {
    stream: BufWriter<S>,
    yield_waker: Arc<YieldWaker>,
    /// Whether a yield has begun for the data in the buffer.
    yield_begun: bool,
}

/// The waker that [`tokio::task::yield_now`] passes to the runtime. The runtime wakes it after the other ready tasks
/// have run, and it then wakes the task of the connection.
#[derive(Debug, Default)]
struct YieldWaker {
    yield_ended: AtomicBool,
    connection: AtomicWaker,
}

impl Wake for YieldWaker {
    fn wake(self: Arc<Self>) {
        self.yield_ended.store(true, Ordering::Release);
        self.connection.wake();
    }
}

impl<S: AsyncWrite + Unpin> BatchedWrites<S> {
    /// Collects at most `buffer_bytes`.
    pub fn new(stream: S, buffer_bytes: usize) -> Self {
        let stream = BufWriter::with_capacity(buffer_bytes, stream);
        Self { stream, yield_waker: Arc::default(), yield_begun: false }
    }

    /// Sends the collected data once the other ready tasks have run. Until then it returns `Ready` without sending, and
    /// the task is woken to call it again.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.stream.buffer().is_empty() && self.poll_yield(cx).is_pending() {
            return Poll::Ready(Ok(()));
        }
        let sent = Pin::new(&mut self.stream).poll_flush(cx);
        if sent.is_ready() && self.yield_waker.yield_ended.swap(false, Ordering::AcqRel) {
            self.yield_begun = false;
        }
        sent
    }

    /// Yields to the other ready tasks: ready when they have run.
    fn poll_yield(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.yield_waker.connection.register(cx.waker());
        if !self.yield_begun {
            self.yield_begun = true;
            let waker = Waker::from(Arc::clone(&self.yield_waker));
            // One poll is enough: it passes the waker to the runtime.
            let _pending = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
        }
        if self.yield_waker.yield_ended.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for BatchedWrites<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        // Read before sending: if the other end has closed the connection, sending fails, and its last answers would be
        // lost.
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        // The task may wait for the answer to a request that is still in the buffer.
        if read.is_pending()
            && this.yield_begun
            && let Poll::Ready(Err(error)) = this.poll_send(cx)
        {
            return Poll::Ready(Err(error));
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BatchedWrites<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_send(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
    use std::future::poll_fn;
    use std::sync::Mutex;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Records each write.
    #[derive(Clone, Default)]
    struct Recorder(Arc<Mutex<Vec<Vec<u8>>>>);

    impl Recorder {
        fn writes(&self) -> Vec<Vec<u8>> {
            self.0.lock().unwrap().clone()
        }

        /// Waits until this many bytes were written.
        async fn wait_for(&self, bytes: usize) {
            let written = async {
                while self.writes().concat().len() < bytes {
                    tokio::task::yield_now().await;
                }
            };
            tokio::time::timeout(Duration::from_secs(30), written).await.unwrap();
        }
    }

    impl AsyncWrite for Recorder {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            self.0.lock().unwrap().push(buf.to_vec());
            Poll::Ready(Ok(buf.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// Writes messages as an HTTP/2 connection does: whenever it is woken, it writes what there is, and flushes.
    async fn connection(mut stream: BatchedWrites<Recorder>, mut messages: UnboundedReceiver<Vec<u8>>) {
        poll_fn(|cx| {
            while let Poll::Ready(message) = messages.poll_next_unpin(cx) {
                let Some(message) = message else { return Pin::new(&mut stream).poll_shutdown(cx) };
                assert!(matches!(Pin::new(&mut stream).poll_write(cx, &message), Poll::Ready(Ok(_))));
            }
            assert!(Pin::new(&mut stream).poll_flush(cx).is_ready());
            Poll::Pending
        })
        .await
        .unwrap();
    }

    /// Sends each message from another task, so that the task of the connection runs in between.
    fn send_each(sender: UnboundedSender<Vec<u8>>, mut messages: Vec<Vec<u8>>) {
        if let Some(message) = messages.pop() {
            sender.unbounded_send(message).unwrap();
            drop(tokio::spawn(async move { send_each(sender, messages) }));
        }
    }

    #[tokio::test]
    async fn writes_of_tasks_that_are_ready_together_are_sent_together() {
        let recorder = Recorder::default();
        let (sender, messages) = unbounded();
        drop(tokio::spawn(connection(BatchedWrites::new(recorder.clone(), 100), messages)));
        for round in 1..=2 {
            send_each(sender.clone(), vec![b"c".to_vec(), b"b".to_vec(), b"a".to_vec()]);
            recorder.wait_for(3 * round).await;
            assert_eq!(recorder.writes(), vec![b"abc".to_vec(); round]);
        }
    }

    #[tokio::test]
    async fn a_task_that_waits_for_an_answer_sends_its_request() {
        let (here, mut there) = tokio::io::duplex(100);
        let mut stream = BatchedWrites::new(here, 100);
        let answer = tokio::spawn(async move {
            stream.write_all(b"request").await.unwrap();
            stream.flush().await.unwrap();
            stream.read_u8().await.unwrap()
        });
        let mut request = [0; 7];
        let arrived = tokio::time::timeout(Duration::from_secs(30), there.read_exact(&mut request));
        arrived.await.expect("the request is sent").unwrap();
        there.write_u8(7).await.unwrap();
        assert_eq!((&request, answer.await.unwrap()), (b"request", 7));
    }

    /// A connection that the other end has closed after its last answer.
    struct Closed(&'static [u8]);

    impl AsyncRead for Closed {
        fn poll_read(
            self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buf: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.get_mut().0).poll_read(cx, buf)
        }
    }

    impl AsyncWrite for Closed {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn last_answer_is_read_before_a_write_fails() {
        let mut stream = BatchedWrites::new(Closed(b"answer"), 100);
        stream.write_all(b"request").await.unwrap();
        stream.flush().await.unwrap();
        // From now on, the request is sent by the next call.
        tokio::task::yield_now().await;
        let mut answer = [0; 6];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"answer");
        assert_eq!(stream.flush().await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }

    #[tokio::test]
    async fn large_writes_are_sent_at_once_and_in_order() {
        let recorder = Recorder::default();
        let (sender, messages) = unbounded();
        for len in [10, 200, 20] {
            sender.unbounded_send(vec![b'x'; len]).unwrap();
        }
        drop(sender);
        connection(BatchedWrites::new(recorder.clone(), 100), messages).await;
        assert_eq!(recorder.writes().iter().map(Vec::len).collect::<Vec<_>>(), [10, 200, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_does_not_prevent_a_connection_to_the_next_one() {
        let [silent, refusing, open] = [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let connect = move |address: SocketAddr| async move {
            if address == silent {
                std::future::pending::<()>().await;
            }
            if address == open { Ok(address) } else { Err(io::Error::from(io::ErrorKind::ConnectionRefused)) }
        };
        let connected = connect_to_any([silent, refusing, open].into_iter(), connect);
        let connected = tokio::time::timeout(Duration::from_secs(1), connected).await;
        assert_eq!(connected.expect("it does not wait for the silent address").unwrap(), open);
        let refused = connect_to_any([refusing, refusing].into_iter(), connect).await;
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
