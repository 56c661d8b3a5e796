//! Asks the kernel which user has the other end of a TCP connection within this machine (ADR 106).
//!
//! The question goes to `sock_diag(7)`. A kernel or sandbox without that has its list of all sockets read, which takes longer.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read as _},
    net::{IpAddr, SocketAddr},
};

use socket2::{Domain, Protocol, Socket, Type};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const REQUEST_BYTES: u32 = 72;
/// The offsets of the message's type, and of the socket's state, user and inode, in a reply.
const TYPE_AT: usize = 4;
const STATE_AT: usize = 17;
const USER_AT: usize = 80;
const INODE_AT: usize = 84;
const LISTENING: u8 = 10;

/// The holder of one end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    User(u32),
    /// The socket is closed. The kernel may then report it as root's.
    Gone,
    /// No socket of this network namespace has these addresses.
    Unknown,
}

impl Owner {
    /// Returns the holder of the socket that is connected from `from` to `to`.
    pub fn of(from: SocketAddr, to: SocketAddr) -> Self {
        match asked(from, to) {
            Ok(owner) => owner,
            // The same error stands for a missing socket and a missing kernel module, but this process's socket exists.
            Err(_) if asked(to, from).is_ok() => Self::Unknown,
            Err(_) => listed(from, to).unwrap_or(Self::Unknown),
        }
    }

    fn of_socket(user: u32, inode: u64) -> Self {
        if inode == 0 { Self::Gone } else { Self::User(user) }
    }
}

fn asked(from: SocketAddr, to: SocketAddr) -> io::Result<Owner> {
    let protocol = Protocol::from(libc::NETLINK_SOCK_DIAG);
    let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM, Some(protocol))?;
    // The kernel answers within the call that sends.
    socket.set_nonblocking(true)?;
    socket.send(&request(from, to))?;
    let mut reply = [0; 512];
    let is_whole = socket.read(&mut reply)? >= INODE_AT + 4;
    if !is_whole || reply[TYPE_AT..TYPE_AT + 2] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let number = |at: usize| u32::from_ne_bytes(std::array::from_fn(|byte| reply[at + byte]));
    // Without such a connection, the kernel names whichever socket listens at `from`.
    Ok(match reply[STATE_AT] {
        LISTENING => Owner::Unknown,
        _ => Owner::of_socket(number(USER_AT), number(INODE_AT).into()),
    })
}

/// Encodes an `nlmsghdr` and an `inet_diag_req_v2` for one socket.
fn request(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let family = if from.ip().to_canonical().is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let padded = |address: SocketAddr| {
        let mut bytes = octets(address.ip().to_canonical());
        bytes.resize(16, 0);
        bytes
    };
    let [all_states, no_cookie] = [&[0xFF; 4][..], &[0xFF; 8]];
    let [sequence_and_sender, any_interface] = [&[0; 8][..], &[0; 4]];
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        sequence_and_sender,
        &[family as u8, libc::IPPROTO_TCP as u8, 0, 0],
        all_states,
        &from.port().to_be_bytes(),
        &to.port().to_be_bytes(),
        &padded(from),
        &padded(to),
        any_interface,
        no_cookie,
    ]
    .concat()
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn listed(from: SocketAddr, to: SocketAddr) -> Option<Owner> {
    let as_v6 = |address: IpAddr| match address {
        IpAddr::V4(address) => IpAddr::V6(address.to_ipv6_mapped()),
        IpAddr::V6(_) => address,
    };
    let find = |list: &str, form: &dyn Fn(IpAddr) -> IpAddr| {
        let ends = [from, to].map(|end| as_listed(form(end.ip()), end.port()));
        BufReader::new(File::open(list).ok()?).lines().map_while(Result::ok).find_map(|line| {
            match Vec::from_iter(line.split_whitespace())[..] {
                [_, from, to, _, _, _, _, user, _, inode, ..] if ends == [from, to] => {
                    Some(Owner::of_socket(user.parse().ok()?, inode.parse().ok()?))
                }
                _ => None,
            }
        })
    };
    find("/proc/net/tcp", &|address| address.to_canonical()).or_else(|| find("/proc/net/tcp6", &as_v6))
}

fn as_listed(address: IpAddr, port: u16) -> String {
    let bytes = octets(address);
    let words = bytes.as_chunks::<4>().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    format!("{}:{port:04X}", String::from_iter(words))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_connection_has_a_user() {
        let own = Owner::User(rustix::process::geteuid().as_raw());
        // Not every machine has IPv6.
        for listener in ["127.0.0.1:0", "[::1]:0"].into_iter().flat_map(TcpListener::bind) {
            let to = listener.local_addr().unwrap();
            let client = TcpStream::connect(to).unwrap();
            let (_accepted, from) = listener.accept().unwrap();
            assert_eq!(Owner::of(from, to), own);
            // A reading of the list can skip a line while other sockets close.
            assert_eq!((0..10).find_map(|_| listed(from, to)), Some(own));
            assert_eq!(Owner::of(to, SocketAddr::new(to.ip(), 1)), Owner::Unknown);
            drop(client);
            assert_eq!(Owner::of(from, to), Owner::Gone);
            assert_ne!(listed(from, to), Some(own));
        }
    }
}
