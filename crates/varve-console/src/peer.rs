//! The owner of a connection from this machine.
//!
//! The secret that logs a browser in is not safe from other users of the machine: it is an argument of the browser's
//! process, and browsers send cookies to every port. Linux lists the owner of each socket, so that the secret is of no
//! use to others there.

use std::net::{IpAddr, SocketAddr};

/// Whether another user than this process or root has opened the connection from `peer` to `local`. False if the owner
/// is unknown.
pub(crate) fn is_other_user(peer: SocketAddr, local: SocketAddr) -> bool {
    find_owner(peer, local).is_some_and(|owner| owner != 0 && owner != rustix::process::getuid().as_raw())
}

/// The user id of the socket at `peer`. An IPv6 socket can also connect to an IPv4 address, and is then only in the
/// table for IPv6.
fn find_owner(peer: SocketAddr, local: SocketAddr) -> Option<u32> {
    let look_up = |table, peer, local| owner(&std::fs::read_to_string(table).ok()?, peer, local);
    let mapped = |addr: SocketAddr| match addr.ip() {
        IpAddr::V4(ip) => SocketAddr::from((ip.to_ipv6_mapped(), addr.port())),
        IpAddr::V6(_) => addr,
    };
    look_up("/proc/self/net/tcp", peer, local)
        .or_else(|| look_up("/proc/self/net/tcp6", mapped(peer), mapped(local)))
}

/// Finds the user id of the socket at `peer` in a table of the kernel (proc_pid_net(5)).
fn owner(sockets: &str, peer: SocketAddr, local: SocketAddr) -> Option<u32> {
    let peer = entry(peer);
    let local = entry(local);
    sockets.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if fields.get(1) != Some(&peer.as_str()) || fields.get(2) != Some(&local.as_str()) {
            return None;
        }
        fields.get(7)?.parse().ok()
    })
}

/// An address as in the table: words in the byte order of the machine.
fn entry(addr: SocketAddr) -> String {
    let word = |bytes: &[u8]| {
        let bytes = bytes.try_into().expect("a word has four bytes");
        format!("{:08X}", u32::from_ne_bytes(bytes))
    };
    let ip: String = match addr.ip() {
        IpAddr::V4(ip) => word(&ip.octets()),
        IpAddr::V6(ip) => ip.octets().chunks_exact(4).map(word).collect(),
    };
    format!("{ip}:{:04X}", addr.port())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owner_of_a_socket_is_found() {
        let sockets = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid\n   \
                       0: 0100007F:20D4 0100007F:A02A 01 00000000:00000000 00:00000000 00000000  1000        0 7\n   \
                       1: 0100007F:A02A 0100007F:20D4 01 00000000:00000000 00:00000000 00000000  1001        0 8\n";
        let addr = |port| SocketAddr::from(([127, 0, 0, 1], port));
        if cfg!(target_endian = "little") {
            assert_eq!(owner(sockets, addr(41_002), addr(8404)), Some(1001));
        }
        assert_eq!(owner(sockets, addr(41_003), addr(8404)), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn an_ipv6_socket_does_not_hide_its_owner() {
        use std::net::Ipv4Addr;

        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        // A machine may lack IPv6.
        let Ok(client) = TcpStream::connect((Ipv4Addr::LOCALHOST.to_ipv6_mapped(), port)) else { return };
        let (accepted, peer) = listener.accept().expect("a connection");
        let owner = find_owner(peer, accepted.local_addr().expect("it is connected"));
        assert_eq!(owner, Some(rustix::process::getuid().as_raw()));
        drop(client);
    }

    #[test]
    fn connections_of_this_process_are_accepted() {
        for local in ["127.0.0.1:0", "[::1]:0"] {
            // A machine may lack IPv6.
            let Ok(listener) = TcpListener::bind(local) else { continue };
            let local = listener.local_addr().expect("it is bound");
            let peer = TcpStream::connect(local).expect("it accepts").local_addr().expect("it is connected");
            assert!(!is_other_user(peer, local));
        }
    }
}
