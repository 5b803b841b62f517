//! The handshake between peers. `docs/peer-protocol.md` describes the format.

use super::PeerLane;
use crate::PEER_BYTE;
use bytes::{Buf, BufMut};
use std::io;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The supported version of the peer protocol.
const PEER_PROTOCOL_VERSION: u16 = 1;

const MAGIC: &[u8; 4] = b"VRVP";
pub(super) const HELLO_BYTES: usize = 4 + 2 + 1 + 1 + 16 + 8 + 8 + 4;

/// Identifies a node to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The node's id.
    pub node: u64,
}

/// Why the handshake between two nodes failed.
#[derive(Debug, Error)]
pub enum HelloError {
    /// The connection failed.
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
    /// The received data is not a valid hello.
    #[error("received no valid hello; is this the port of a node?")]
    Malformed,
    /// The peer uses another version of the protocol.
    #[error("peer uses protocol version {found}, this node {PEER_PROTOCOL_VERSION}")]
    Version {
        /// The peer's version.
        found: u16,
    },
    /// The peer belongs to another cluster.
    #[error("peer belongs to another cluster")]
    Cluster,
    /// This node refused the peer.
    #[error("refused a peer that claims to be node {node}: {reason}")]
    Refused {
        /// The node id that the peer claims.
        node: u64,
        /// Why it was refused.
        reason: String,
    },
    /// The address belongs to another node than expected.
    #[error("expected node {expected}, but found node {found}")]
    Node {
        /// The expected node.
        expected: u64,
        /// The actual node.
        found: u64,
    },
}

impl HelloError {
    /// Whether the next attempt will probably fail too, because a setting or a certificate is wrong. A node that is
    /// down, or cannot be reached, is no such error.
    pub(super) fn is_permanent(&self) -> bool {
        match self {
            // TLS errors, and refusals by the other node or by a local firewall.
            Self::Io(error) => {
                matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::PermissionDenied)
            }
            _ => true,
        }
    }
}

/// The first message in each direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) version: u16,
    pub(super) lane: PeerLane,
    pub(super) cluster: [u8; 16],
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Hello {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HELLO_BYTES);
        bytes.put_slice(MAGIC);
        bytes.put_u16_le(self.version);
        bytes.put_u8(self.lane as u8);
        bytes.put_u8(0);
        bytes.put_slice(&self.cluster);
        bytes.put_u64_le(self.from);
        bytes.put_u64_le(self.to);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        bytes
    }

    pub(super) fn decode(bytes: &[u8; HELLO_BYTES]) -> Option<Self> {
        let checked = crc32c::crc32c(&bytes[..HELLO_BYTES - 4]);
        let mut fields = &bytes[..];
        let has_magic = fields.get_u32_le() == u32::from_le_bytes(*MAGIC);
        let version = fields.get_u16_le();
        let lane = PeerLane::from_number(fields.get_u8());
        fields.advance(1);
        let mut cluster = [0; 16];
        fields.copy_to_slice(&mut cluster);
        let from = fields.get_u64_le();
        let to = fields.get_u64_le();
        if !has_magic || fields.get_u32_le() != checked {
            return None;
        }
        Some(Self { version, lane: lane?, cluster, from, to })
    }
}

/// Sends a hello to the node `to`, and verifies the answer.
pub(super) async fn connect_handshake(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    this: PeerIdentity,
    to: u64,
    lane: PeerLane,
) -> Result<(), HelloError> {
    let hello = Hello { version: PEER_PROTOCOL_VERSION, lane, cluster: this.cluster, from: this.node, to };
    stream.write_all(&[&[PEER_BYTE], &hello.encode()[..]].concat()).await?;
    stream.flush().await?;
    let answer = read(stream).await?;
    check(&answer, this)?;
    if answer.from != to {
        return Err(HelloError::Node { expected: to, found: answer.from });
    }
    Ok(())
}

/// Reads a hello, including the byte that marks the peer protocol, and answers it. Returns the node and the
/// lane. The answer is sent even if the hello is rejected, so that both sides can report the reason.
pub(super) async fn accept_handshake(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    this: PeerIdentity,
) -> Result<(u64, PeerLane), HelloError> {
    let mut first = [0];
    stream.read_exact(&mut first).await?;
    if first != [PEER_BYTE] {
        return Err(HelloError::Malformed);
    }
    let hello = read(stream).await?;
    let answer = Hello {
        version: PEER_PROTOCOL_VERSION,
        lane: hello.lane,
        cluster: this.cluster,
        from: this.node,
        to: hello.from,
    };
    stream.write_all(&answer.encode()).await?;
    stream.flush().await?;
    check(&hello, this)?;
    Ok((hello.from, hello.lane))
}

async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Hello, HelloError> {
    let mut bytes = [0; HELLO_BYTES];
    stream.read_exact(&mut bytes).await?;
    Hello::decode(&bytes).ok_or(HelloError::Malformed)
}

fn check(hello: &Hello, this: PeerIdentity) -> Result<(), HelloError> {
    if hello.version != PEER_PROTOCOL_VERSION {
        return Err(HelloError::Version { found: hello.version });
    }
    if hello.cluster != this.cluster {
        return Err(HelloError::Cluster);
    }
    if hello.to != this.node {
        return Err(HelloError::Node { expected: hello.to, found: this.node });
    }
    Ok(())
}
