//! NATS JetStream: a stream with three replicas, and a client for NATS's text protocol.

use super::processes::{Processes, eventually, find, free_ports};
use super::{Connection, RECORD_BYTES, Target};
use crate::Failure;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The stream, and the subject of its records.
const STREAM: &str = "records";
const STREAM_CONFIG: &str =
    r#"{"name":"records","subjects":["records"],"num_replicas":3,"storage":"file","retention":"limits"}"#;
const CONSUMER_CONFIG: &str =
    r#"{"stream_name":"records","config":{"deliver_policy":"all","ack_policy":"none"}}"#;
/// Each connection subscribes to an inbox, a subject with this prefix, where it receives its answers.
const INBOX_PREFIX: &str = "_INBOX.bench.";
/// Records of one request to a consumer. Two requests are open, so that the server always has one.
const READ_RECORDS: usize = 1_000;
const READ_REQUEST: &[u8] = br#"{"batch":1000,"expires":30000000000}"#;
const BUFFER_BYTES: usize = 64 * 1024;

/// Three servers.
pub(super) struct Nats {
    _servers: Processes,
    ports: Ports,
    /// Number of the server that leads the stream.
    leader: usize,
}

/// Ports for clients, by the number of the server.
type Ports = [u16; 3];

/// Starts the servers, and creates the stream. `synced` makes each server sync a record before it acknowledges it.
pub(super) async fn start(dir: &Path, synced: bool) -> Result<Nats, Failure> {
    let program = find("nats-server").ok_or("nats-server is not installed")?;
    let ports = free_ports()?;
    let routes = ports.map(|[_, route]| format!("\"nats://127.0.0.1:{route}\"")).join(", ");
    // The default is two minutes.
    let sync_interval = if synced { "always" } else { "2m" };
    let mut servers = Processes::default();
    for (number, [client, route]) in ports.iter().enumerate() {
        let config = format!(
            "server_name: \"node-{number}\"\n\
             listen: \"127.0.0.1:{client}\"\n\
             jetstream {{\n store_dir: \"{data}\"\n sync_interval: {sync_interval}\n}}\n\
             cluster {{\n name: bench\n listen: \"127.0.0.1:{route}\"\n routes: [{routes}]\n}}\n",
            data = dir.join(number.to_string()).display(),
        );
        let path = dir.join(format!("{number}.conf"));
        std::fs::write(&path, config)?;
        servers.start(Command::new(&program).arg("-c").arg(path), dir)?;
    }
    let ports = ports.map(|[client, _]| client);
    let leader = eventually(|| create_stream(ports)).await?;
    Ok(Nats { _servers: servers, ports, leader })
}

/// Returns the number of the server that leads the stream.
async fn create_stream(ports: Ports) -> Result<usize, Failure> {
    let mut connection = NatsConnection::open(ports, 0).await?;
    connection.request(&format!("$JS.API.STREAM.CREATE.{STREAM}"), STREAM_CONFIG).await?;
    let info = connection.request(&format!("$JS.API.STREAM.INFO.{STREAM}"), "").await?;
    leader(&info)
}

impl Target for Nats {
    type Connection = NatsConnection;
    const SHARES_CONNECTION: bool = true;

    async fn connect(&self) -> Result<NatsConnection, Failure> {
        NatsConnection::open(self.ports, self.leader).await
    }
}

/// A connection to a server.
pub(super) struct NatsConnection {
    ports: Ports,
    inbox: String,
    stream: BufReader<TcpStream>,
    /// The last line, and the last message with its headers.
    line: String,
    message: Vec<u8>,
}

impl NatsConnection {
    async fn open(ports: Ports, server: usize) -> Result<Self, Failure> {
        static OPENED: AtomicU64 = AtomicU64::new(0);
        let inbox = format!("{INBOX_PREFIX}{}", OPENED.fetch_add(1, Ordering::Relaxed));
        let port = ports.get(server).ok_or("the server is unknown")?;
        let stream = TcpStream::connect(("127.0.0.1", *port)).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let options = r#"{"verbose":false,"pedantic":false,"headers":true,"no_responders":true}"#;
        let hello = format!("CONNECT {options}\r\nSUB {inbox} 1\r\n");
        let mut connection = Self { ports, inbox, stream, line: String::new(), message: Vec::new() };
        connection.stream.write_all(hello.as_bytes()).await?;
        Ok(connection)
    }

    /// Sends a request to the API of JetStream, and returns the answer.
    async fn request(&mut self, subject: &str, body: &str) -> Result<String, Failure> {
        self.stream.write_all(&publish(subject, &self.inbox, body.as_bytes())).await?;
        let answer = String::from_utf8(self.receive().await?.to_vec())?;
        // An empty answer has status 503: no server has subscribed to this subject yet.
        if answer.is_empty() || answer.contains("\"error\"") {
            return Err(format!("{subject}: {answer:?}").into());
        }
        Ok(answer)
    }

    /// Returns the next message without its headers.
    async fn receive(&mut self) -> Result<&[u8], Failure> {
        let (headers, len) = loop {
            self.line.clear();
            if self.stream.read_line(&mut self.line).await? == 0 {
                return Err("the server has closed the connection".into());
            }
            let words: Vec<_> = self.line.split_whitespace().collect();
            match words.as_slice() {
                ["MSG", .., len] => break (0, len.parse::<usize>()?),
                ["HMSG", .., headers, len] => break (headers.parse::<usize>()?, len.parse()?),
                ["PING"] => self.stream.write_all(b"PONG\r\n").await?,
                ["-ERR", ..] => return Err(self.line.clone().into()),
                _ => {}
            }
        };
        // A line break follows the message.
        self.message.resize(len + 2, 0);
        self.stream.read_exact(&mut self.message).await?;
        self.message.get(headers..len).ok_or_else(|| "a message is shorter than its headers".into())
    }
}

impl Connection for NatsConnection {
    async fn append(&mut self, in_flight: usize, until: Instant) -> Result<usize, Failure> {
        let record = publish(STREAM, &self.inbox, &[b'x'; RECORD_BYTES]);
        let mut sent = 0;
        let mut acknowledged = 0;
        loop {
            // Sends more records only after it has read all acknowledgements in the buffer, so that each write contains
            // many records. If no record is in flight, the buffer contains no acknowledgement, but perhaps a ping.
            let free = in_flight - (sent - acknowledged);
            let has_read_all = free == in_flight || self.stream.buffer().is_empty();
            if free > 0 && has_read_all && (sent == 0 || Instant::now() < until) {
                self.stream.write_all(&record.repeat(free)).await?;
                sent += free;
            }
            if acknowledged == sent {
                return Ok(sent);
            }
            let answer = self.receive().await?;
            if !answer.starts_with(br#"{"stream""#) {
                return Err(format!("a record was rejected: {}", String::from_utf8_lossy(answer)).into());
            }
            acknowledged += 1;
        }
    }

    async fn read(&mut self, count: usize) -> Result<(), Failure> {
        let created = self.request(&format!("$JS.API.CONSUMER.CREATE.{STREAM}"), CONSUMER_CONFIG).await?;
        let consumer = field(&created, "name").ok_or("the consumer has no name")?;
        // Any server can lead the consumer. The others learn its subject later, and reject requests until then (status
        // 503), so this connects to the leader. Records can still arrive after the last one that is needed, so the
        // connection is not reused.
        let mut reader = Self::open(self.ports, leader(&created)?).await?;
        let more =
            publish(&format!("$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{consumer}"), &reader.inbox, READ_REQUEST);
        reader.stream.write_all(&more.repeat(2)).await?;
        let mut found = 0;
        while found < count {
            if reader.receive().await?.len() != RECORD_BYTES {
                let status = String::from_utf8_lossy(&reader.message);
                return Err(format!("the consumer has ended too early: {}", status.trim_end()).into());
            }
            found += 1;
            if found.is_multiple_of(READ_RECORDS) {
                reader.stream.write_all(&more).await?;
            }
        }
        Ok(())
    }
}

/// Encodes a message whose answer is sent to `inbox`.
fn publish(subject: &str, inbox: &str, body: &[u8]) -> Vec<u8> {
    let mut message = format!("PUB {subject} {inbox} {}\r\n", body.len()).into_bytes();
    message.extend_from_slice(body);
    message.extend_from_slice(b"\r\n");
    message
}

/// Returns the number of the server that leads a stream or a consumer.
fn leader(info: &str) -> Result<usize, Failure> {
    let name = field(info, "leader").ok_or("there is no leader")?;
    Ok(name.trim_start_matches("node-").parse()?)
}

/// Returns the first string of this name in a JSON text.
fn field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = json.split_once(&format!("\"{name}\":\""))?;
    Some(rest.split_once('"')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::net::TcpListener;

    #[test]
    fn messages_have_their_length_and_an_inbox() {
        assert_eq!(publish("a.b", "inbox", b"xyz"), b"PUB a.b inbox 3\r\nxyz\r\n");
    }

    #[test]
    fn a_field_of_an_answer_is_found() {
        let info = r#"{"config":{"name":"records"},"cluster":{"name":"c","leader":"node-2"}}"#;
        assert_eq!((field(info, "name"), field(info, "none")), (Some("records"), None));
        assert_eq!(leader(info).unwrap(), 2);
    }

    /// A message to a client.
    fn message(body: &str) -> String {
        format!("MSG inbox 1 {}\r\n{body}\r\n", body.len())
    }

    #[tokio::test]
    async fn a_record_is_sent_although_a_ping_has_arrived() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut connection = NatsConnection::open([port; 3], 0).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let acknowledgement = message(r#"{"stream":"records"}"#);
        server.write_all(format!("{acknowledgement}PING\r\n{acknowledgement}").as_bytes()).await.unwrap();
        assert_eq!(connection.append(1, Instant::now()).await.unwrap(), 1);
        assert_eq!(connection.append(1, Instant::now()).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn records_are_read_from_the_server_of_the_consumer() {
        let stream_leader = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let consumer_leader = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ports = [&stream_leader, &consumer_leader, &stream_leader];
        let ports = ports.map(|listener| listener.local_addr().unwrap().port());
        let mut connection = NatsConnection::open(ports, 0).await.unwrap();
        let (mut server, _) = stream_leader.accept().await.unwrap();
        let created = message(r#"{"name":"c","cluster":{"leader":"node-1"}}"#);
        server.write_all(created.as_bytes()).await.unwrap();
        let serve = async {
            let (mut server, _) = consumer_leader.accept().await.unwrap();
            server.write_all(message(&"x".repeat(RECORD_BYTES)).as_bytes()).await.unwrap();
            server
        };
        let both = async { tokio::join!(connection.read(1), serve) };
        let (read, _server) = tokio::time::timeout(Duration::from_secs(30), both).await.unwrap();
        read.unwrap();
    }
}
