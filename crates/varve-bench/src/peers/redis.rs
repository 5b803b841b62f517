//! Redis streams: a primary with two replicas, and a client for Redis's protocol (RESP).

use super::processes::{Processes, eventually, find, free_ports};
use super::{Connection, RECORD_BYTES, Target};
use crate::Failure;
use std::path::Path;
use std::process::Command;
use std::time::Instant;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The stream of records.
const KEY: &[u8] = b"records";
/// Entries of one answer to a reader.
const READ_RECORDS: &[u8] = b"1000";
const BUFFER_BYTES: usize = 64 * 1024;

/// A primary and two replicas.
pub(super) struct Redis {
    _servers: Processes,
    /// Port of the primary.
    primary: u16,
}

/// Starts the servers. `synced` makes each server sync a record before it acknowledges it.
pub(super) async fn start(dir: &Path, synced: bool) -> Result<Redis, Failure> {
    let program = find("redis-server").ok_or("redis-server is not installed")?;
    let ports = free_ports()?.map(|[client, _]| client);
    let primary = ports[0];
    let mut servers = Processes::default();
    for port in ports {
        let data = dir.join(port.to_string());
        std::fs::create_dir(&data)?;
        let mut command = Command::new(&program);
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string()]).arg("--dir").arg(data);
        command.args(["--save", "", "--appendonly", "yes", "--repl-diskless-sync-delay", "0"]);
        command.args(["--appendfsync", if synced { "always" } else { "everysec" }]);
        if port != primary {
            command.args(["--replicaof", &format!("127.0.0.1 {primary}")]);
        }
        servers.start(&mut command, dir)?;
    }
    eventually(|| check_replicas(primary)).await?;
    Ok(Redis { _servers: servers, primary })
}

/// Fails unless both replicas follow the primary.
async fn check_replicas(primary: u16) -> Result<(), Failure> {
    let mut connection = RedisConnection::open(primary).await?;
    connection.stream.write_all(&command(&[b"INFO", b"replication"])).await?;
    connection.reply().await?;
    let info = String::from_utf8_lossy(&connection.string);
    if info.matches("state=online").count() == 2 { Ok(()) } else { Err("a replica is missing".into()) }
}

impl Target for Redis {
    type Connection = RedisConnection;
    // `WAIT` blocks the connection.
    const SHARES_CONNECTION: bool = false;

    async fn connect(&self) -> Result<RedisConnection, Failure> {
        RedisConnection::open(self.primary).await
    }
}

/// A connection to a server.
pub(super) struct RedisConnection {
    stream: BufReader<TcpStream>,
    line: String,
    /// The last string of a reply.
    string: Vec<u8>,
}

impl RedisConnection {
    async fn open(port: u16) -> Result<Self, Failure> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        Ok(Self { stream, line: String::new(), string: Vec::new() })
    }

    /// Reads a reply with all nested values. Returns the number, or the length of the string or of the outer array.
    async fn reply(&mut self) -> Result<usize, Failure> {
        let len = self.value().await?;
        let mut values_left = if self.line.starts_with('*') { len } else { 0 };
        while values_left > 0 {
            let len = self.value().await?;
            values_left += if self.line.starts_with('*') { len } else { 0 };
            values_left -= 1;
        }
        Ok(len)
    }

    /// Reads one value of a reply: a string, a number, or the length of an array, whose values follow.
    async fn value(&mut self) -> Result<usize, Failure> {
        self.line.clear();
        if self.stream.read_line(&mut self.line).await? == 0 {
            return Err("the server has closed the connection".into());
        }
        let (kind, rest) = self.line.trim_end().split_at_checked(1).ok_or("an empty reply")?;
        match kind {
            "*" | ":" => Ok(rest.parse()?),
            "$" => {
                let len: usize = rest.parse()?;
                // A line break follows the string.
                self.string.resize(len + 2, 0);
                self.stream.read_exact(&mut self.string).await?;
                self.string.truncate(len);
                Ok(len)
            }
            _ => Err(self.line.clone().into()),
        }
    }
}

impl Connection for RedisConnection {
    async fn append(&mut self, in_flight: usize, until: Instant) -> Result<usize, Failure> {
        let mut request = command(&[b"XADD", KEY, b"*", b"v", &[b'x'; RECORD_BYTES]]).repeat(in_flight);
        // Waits until one replica has all earlier records, so that a majority has them.
        request.extend(command(&[b"WAIT", b"1", b"0"]));
        let mut count = 0;
        loop {
            self.stream.write_all(&request).await?;
            for _ in 0..in_flight {
                self.reply().await?;
            }
            if self.reply().await? == 0 {
                return Err("no replica has the records".into());
            }
            count += in_flight;
            if Instant::now() >= until {
                return Ok(count);
            }
        }
    }

    async fn read(&mut self, count: usize) -> Result<(), Failure> {
        let mut from = b"-".to_vec();
        let mut found = 0;
        while found < count {
            let request = command(&[b"XRANGE", KEY, &from, b"+", b"COUNT", READ_RECORDS]);
            self.stream.write_all(&request).await?;
            let entries = self.value().await?;
            if entries == 0 {
                return Err("the stream ends too early".into());
            }
            for _ in 0..entries {
                // An entry is an array of its id and an array of a name and a value.
                self.value().await?;
                self.value().await?;
                from.clear();
                // The next request begins after this id.
                from.push(b'(');
                from.extend_from_slice(&self.string);
                self.reply().await?;
            }
            found += entries;
        }
        Ok(())
    }
}

/// Encodes a command.
fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[test]
    fn commands_are_arrays_of_strings() {
        assert_eq!(command(&[b"GET", b"k"]), b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
    }

    #[tokio::test]
    async fn nested_replies_are_read_completely() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut connection = RedisConnection::open(listener.local_addr().unwrap().port()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b"*2\r\n*2\r\n$1\r\na\r\n*0\r\n$2\r\nbc\r\n:7\r\n-ERR no\r\n").await.unwrap();
        assert_eq!(connection.reply().await.unwrap(), 2);
        assert_eq!(connection.string, b"bc");
        assert_eq!(connection.reply().await.unwrap(), 7);
        assert!(connection.reply().await.unwrap_err().to_string().contains("ERR no"));
    }
}
