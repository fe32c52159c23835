//! Listeners on Unix sockets, and their files.

#![allow(clippy::disallowed_methods, reason = "the configuration names these files")]

use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Type};
use tokio::net::UnixListener;

use crate::tcp::TcpStream;

/// A listening Unix socket. Dropping it removes its file.
#[derive(Debug)]
pub(crate) struct SocketFile {
    listener: UnixListener,
    path: PathBuf,
    /// The file's device and inode, which tell it from a file that another process has put in its place.
    id: (u64, u64),
}

impl SocketFile {
    /// Takes the place of a socket that a crashed process left behind, but of no other file.
    pub fn bind(path: &Path, backlog: u32) -> io::Result<Self> {
        check_socket_path(path)?;
        let address = SockAddr::unix(path)?;
        // The probe does not block, so a live listener whose backlog is full counts as live.
        if stream_socket()?.connect(&address).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            fs::remove_file(path)?;
        }

        let socket = stream_socket()?;
        socket.bind(&address)?;
        socket.listen(i32::try_from(backlog).unwrap_or(i32::MAX))?;
        let listener = UnixListener::from_std(OwnedFd::from(socket).into())?;
        Ok(SocketFile { listener, path: path.to_owned(), id: file_id(path)? })
    }

    /// The next connection. Cancel safe.
    ///
    /// Reading, writing, polling and shutting down are the same system calls for every stream socket. So the connection
    /// takes the type of a TCP stream, and the path of a message has no further case. Only its addresses and its TCP
    /// options cannot be used.
    #[allow(clippy::useless_conversion, reason = "the types differ in a build that can simulate")]
    pub async fn accept(&self) -> io::Result<TcpStream> {
        let (stream, _) = self.listener.accept().await?;
        let stream = std::net::TcpStream::from(OwnedFd::from(stream.into_std()?));
        tokio::net::TcpStream::from_std(stream).map(Into::into)
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if file_id(&self.path).is_ok_and(|id| id == self.id) {
            // A file that stays is replaced by the next bind.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Fails if a socket cannot have this path: it is too long, its directory is missing, or another kind of file is there.
pub fn check_socket_path(path: &Path) -> io::Result<()> {
    SockAddr::unix(path).map_err(|_| io::Error::other("the path is too long for a Unix socket"))?;
    match fs::symlink_metadata(path) {
        Ok(file) if file.file_type().is_socket() => Ok(()),
        Ok(_) => Err(io::Error::new(ErrorKind::AlreadyExists, "the file exists and is not a socket")),
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Err(_) if path.parent().is_some_and(Path::is_dir) => Ok(()),
        Err(_) => Err(io::Error::new(ErrorKind::NotFound, "its directory does not exist")),
    }
}

fn stream_socket() -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;

    use super::*;
    use crate::Socket;

    #[tokio::test]
    async fn only_a_stale_socket_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let live = SocketFile::bind(&path, 8).unwrap();
        assert_eq!(SocketFile::bind(&path, 8).unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(live);
        assert!(!path.exists());

        // A socket that never listened is stale even while a child of another test has inherited it.
        stream_socket().unwrap().bind(&SockAddr::unix(&path).unwrap()).unwrap();
        drop(SocketFile::bind(&path, 8).unwrap());

        fs::write(&path, "kept").unwrap();
        assert_eq!(SocketFile::bind(&path, 8).unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"kept");
    }

    #[tokio::test]
    async fn a_client_is_on_loopback_and_its_hangup_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let listener = SocketFile::bind(&path, 8).unwrap();
        let mut client = UnixStream::connect(&path).await.unwrap();
        let mut server = Socket::of_unix(listener.accept().await.unwrap());
        assert!(server.is_loopback());

        server.write_u8(1).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 1);
        client.write_u8(2).await.unwrap();
        drop(client);
        server.closed().await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 2);
    }
}
