//! Chooses and finds the path of a node's admin socket.
//!
//! Whoever can open the socket controls the node. The socket is normally in the node's directory. A folder that macOS
//! or Windows shares with a container may not support sockets or their permissions. The socket is then in a private
//! directory elsewhere, and a file in the node's directory points there.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use warren_raft::transport::SocketPath;

const SOCKET: &str = "admin.sock";
/// Holds the id of the node's user, a blank, and the other directory.
const POINTER: &str = "admin-socket-dir";
/// The first is writable under a read-only root, and systemd's `PrivateTmp` does not hide it from the commands.
const PARENTS: [&str; 2] = ["/dev/shm", "/tmp"];

/// The socket of the node that has this directory.
pub fn find(node_dir: &Path) -> PathBuf {
    other_directory(node_dir).map_or_else(|| node_dir.join(SOCKET), |(_, directory)| directory.join(SOCKET))
}

/// Chooses the place that [`find`] returns from now on. The caller holds the lock of the directory.
pub fn place(node_dir: &Path) -> io::Result<()> {
    let Err(error) = probe(node_dir) else {
        return match fs::remove_file(node_dir.join(POINTER)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
    };

    let user = rustix::process::geteuid().as_raw();
    if other_directory(node_dir).is_none_or(|(owner, _)| owner != user) {
        let [first, second] = PARENTS;
        let directory = create_in(first).or_else(|_| create_in(second))?;
        fs::write(node_dir.join(POINTER), format!("{user} {}\n", directory.display()))?;
    }
    tracing::info!(socket = %find(node_dir).display(), %error, "the data directory cannot hold the admin socket");
    Ok(())
}

/// Fails unless a socket in this directory can be closed to other users.
fn probe(directory: &Path) -> io::Result<()> {
    let path = directory.join("probe.sock");
    let _ = fs::remove_file(&path);
    UnixListener::bind(&SocketPath::new(&path)?.path)?;

    let found = fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).and_then(|()| fs::metadata(&path));
    let _ = fs::remove_file(&path);
    if is_shared(&found?) { Err(io::Error::other("its file system ignores modes")) } else { Ok(()) }
}

fn create_in(parent: &str) -> io::Result<PathBuf> {
    let directory = Path::new(parent).join(format!("warren-{:016x}", warren_env::random::id()));
    fs::DirBuilder::new().mode(0o700).create(&directory)?;
    Ok(directory)
}

/// The owner and the directory that the pointer names. It outlasts a reboot, after which anybody can take that name.
fn other_directory(node_dir: &Path) -> Option<(u32, PathBuf)> {
    let text = fs::read_to_string(node_dir.join(POINTER)).ok()?;
    let (owner, directory) = text.trim_end().split_once(' ')?;
    let owner: u32 = owner.parse().ok()?;
    let found = fs::symlink_metadata(directory).ok()?;
    (found.is_dir() && found.uid() == owner && !is_shared(&found)).then(|| (owner, directory.into()))
}

fn is_shared(file: &fs::Metadata) -> bool {
    file.mode() & 0o077 != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pointer_leads_only_to_a_private_directory_of_the_nodes_user() {
        let root = tempfile::tempdir().unwrap();
        let other = create_in(root.path().to_str().unwrap()).unwrap();
        let user = rustix::process::geteuid().as_raw();
        let is_followed = |owner: u32| {
            fs::write(root.path().join(POINTER), format!("{owner} {}\n", other.display())).unwrap();
            find(root.path()) == other.join(SOCKET)
        };
        assert!(!is_followed(user + 1));
        assert!(is_followed(user));

        place(root.path()).unwrap();
        assert_eq!(find(root.path()), root.path().join(SOCKET), "the socket returns where it can");

        fs::set_permissions(&other, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(!is_followed(user));
    }
}
