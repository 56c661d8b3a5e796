//! A listener on a Unix socket. Its connections have the address 127.0.0.1:0 at both ends, because they come from
//! this machine and have no port.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use tokio::net::{UnixListener, UnixStream};

use crate::env::{Accepted, BoxFuture, Listener};

/// The address of both ends of a connection.
pub const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The listening socket. Dropping it removes its file.
struct UnixSocket {
    socket: UnixListener,
    path: PathBuf,
}

/// Listens at `path` with the permissions `mode`. Replaces a socket that a dead process has left there, and nothing
/// else.
pub async fn bind(path: &Path, mode: u32) -> io::Result<Box<dyn Listener>> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && UnixStream::connect(path).await.is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    let listener = UnixSocket { socket: UnixListener::bind(path)?, path: path.to_owned() };
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    Ok(Box::new(listener))
}

impl Listener for UnixSocket {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Accepted>> {
        Box::pin(async {
            let (stream, _) = self.socket.accept().await?;
            Ok(Accepted { io: Box::new(stream), peer: ADDRESS, local: ADDRESS })
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(ADDRESS)
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        // A file that stays is replaced at the next start.
        let _ = fs::remove_file(&self.path);
    }
}
