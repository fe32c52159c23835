//! The data directory: `<data_dir>/<node name>/` for each node, its lock and pid file, and the cluster's secret.

pub mod admin_socket;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::process::Pid;

use crate::config::settings::NodeName;

/// The file that a process locks, and writes its id to, while it uses a node's directory.
const LOCK_FILE: &str = "node.lock";
/// The file that holds the cluster's secret.
const SECRET_FILE: &str = ".erlang.cookie";
/// The file that holds the secret before it.
const PREVIOUS_SECRET_FILE: &str = ".erlang.cookie.previous";
/// A longer secret is not one.
const MAX_SECRET: u64 = 4096;

/// The directory of a node.
pub fn node_dir(data_dir: &Path, node: &NodeName) -> PathBuf {
    data_dir.join(node.as_str())
}

/// Whether a node has booted in this directory. One that cannot be searched may have a node, and fails to open anyway.
pub fn has_node(dir: &Path) -> bool {
    !dir.join("node.json").symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// The process that uses a node's directory, if this user can see that process.
pub fn holder(dir: &Path) -> Option<Pid> {
    let lock = dir.join(LOCK_FILE);
    let pid: u32 = fs::read_to_string(&lock).ok()?.trim().parse().ok()?;
    // On a volume that is shared with a container or another host, the number may belong to an unrelated process.
    let mut open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    open.find(|file| fs::read_link(file.path()).is_ok_and(|path| path == lock))?;
    Pid::from_raw(pid.try_into().ok()?)
}

/// A node's admin socket.
pub fn admin_socket(data_dir: &Path, node: &NodeName) -> PathBuf {
    admin_socket::find(&node_dir(data_dir, node))
}

/// Connects to a Unix socket, however long its path is.
pub fn connect(socket: &Path) -> io::Result<std::os::unix::net::UnixStream> {
    std::os::unix::net::UnixStream::connect(&warren_raft::transport::SocketPath::new(socket)?.path)
}

/// The secret, where there is one to read: in the data directory, else in the home directory.
pub fn find_secret(data_dir: &Path) -> Option<String> {
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(SECRET_FILE));
    [Some(data_dir.join(SECRET_FILE)), home].into_iter().flatten().find_map(|path| read_secret(&path).ok())
}

fn read_secret(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    File::open(path)?.take(MAX_SECRET).read_to_string(&mut text)?;
    let secret = text.trim();
    if secret.is_empty() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is empty"));
    }
    Ok(secret.to_owned())
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process uses it.
    #[error("the data directory {} is in use by process {holder}", .dir.display())]
    InUse {
        /// The node's directory.
        dir: PathBuf,
        /// The other process's id, or `?`.
        holder: String,
    },
    /// It cannot be created, read or written.
    #[error("{}: {error}", .path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// Others may read the secret.
    #[error("{} must be readable by its owner only (chmod 600)", .0.display())]
    SecretExposed(PathBuf),
}

/// A node's directory, locked for as long as this lives.
#[derive(Debug)]
pub struct DataDir {
    /// `<data_dir>/<node name>`.
    pub node: PathBuf,
    pid_file: Option<PathBuf>,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if need be, locks it and writes the pid file.
    pub fn open(data_dir: &Path, node: &NodeName, pid_file: Option<&Path>) -> Result<Self, DataDirError> {
        let locked = DataDir::lock(data_dir, node)?;
        let pid_file = pid_file.map_or_else(|| data_dir.join(format!("{node}.pid")), Path::to_owned);
        fs::write(&pid_file, format!("{}\n", std::process::id())).map_err(at(&pid_file))?;
        Ok(DataDir { pid_file: Some(pid_file), ..locked })
    }

    /// The same without a pid file, for a process that is not the node.
    pub fn lock(data_dir: &Path, node: &NodeName) -> Result<Self, DataDirError> {
        let dir = node_dir(data_dir, node);
        create_private(&dir)?;
        let lock_path = dir.join(LOCK_FILE);
        let mut lock = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o640)
            .open(&lock_path)
            .map_err(at(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                let _ = (&mut lock).take(32).read_to_string(&mut holder);
                let holder = if holder.trim().is_empty() { "?".to_owned() } else { holder.trim().to_owned() };
                return Err(DataDirError::InUse { dir, holder });
            }
            Err(TryLockError::Error(error)) => return Err(DataDirError::Io { path: lock_path, error }),
        }
        let pid = format!("{}\n", std::process::id());
        lock.set_len(0)
            .and_then(|()| lock.rewind())
            .and_then(|()| lock.write_all(pid.as_bytes()))
            .map_err(at(&lock_path))?;
        Ok(DataDir { node: dir, pid_file: None, _lock: lock })
    }

    /// Decides where the admin socket will be.
    pub fn place_admin_socket(&self) -> Result<(), DataDirError> {
        admin_socket::place(&self.node).map_err(at(&self.node))
    }

    /// Removes the pid file; the lock goes with the process.
    pub fn close(self) {
        if let Some(pid_file) = &self.pid_file {
            let _ = fs::remove_file(pid_file);
        }
    }
}

/// Creates a directory that only its owner and group can enter, or closes an existing one to others.
pub fn create_private(dir: &Path) -> Result<(), DataDirError> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(dir).map_err(at(dir))?;
    let mode = fs::metadata(dir).map_err(at(dir))?.permissions().mode();
    // A failure is only a warning, since a mounted volume may belong to another user.
    if mode & 0o007 != 0
        && let Err(error) = fs::set_permissions(dir, fs::Permissions::from_mode(mode & !0o007))
    {
        complain!("Warning: {} is open to all users, and its mode cannot be changed: {error}", dir.display());
    }
    Ok(())
}

/// The cluster's secret: from the environment, the data directory or the home directory; a new one is made where there
/// is none.
pub fn secret(data_dir: &Path, given: Option<&str>) -> Result<String, DataDirError> {
    existing_secret(data_dir, given)?.map_or_else(|| create_secret(&data_dir.join(SECRET_FILE)), Ok)
}

/// The same without making one.
pub fn existing_secret(data_dir: &Path, given: Option<&str>) -> Result<Option<String>, DataDirError> {
    if let Some(secret) = given {
        return Ok(Some(secret.to_owned()));
    }
    let own = data_dir.join(SECRET_FILE);
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(SECRET_FILE));
    for path in [Some(&own), home.as_ref()].into_iter().flatten() {
        match fs::metadata(path) {
            Ok(metadata) if metadata.permissions().mode() & 0o077 != 0 => {
                return Err(DataDirError::SecretExposed(path.clone()));
            }
            Ok(_) => return read_secret(path).map(Some).map_err(at(path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(DataDirError::Io { path: path.clone(), error }),
        }
    }
    Ok(None)
}

/// Writes a new secret. Several nodes of one data directory may start at once: the first to create the file wins.
fn create_secret(path: &Path) -> Result<String, DataDirError> {
    let mut bytes = [0; 20];
    File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut bytes)).map_err(at(path))?;
    let secret: String = bytes.iter().map(|byte| char::from(b'A' + byte % 26)).collect();
    // Write a temporary file and link it into place, so that no node reads a partial secret.
    let aside = path.with_extension(format!("{}.tmp", std::process::id()));
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&aside).map_err(at(&aside))?;
    file.write_all(secret.as_bytes()).and_then(|()| file.sync_all()).map_err(at(&aside))?;
    let linked = fs::hard_link(&aside, path);
    let _ = fs::remove_file(&aside);
    match linked {
        Ok(()) => Ok(secret),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => read_secret(path).map_err(at(path)),
        Err(error) => Err(DataDirError::Io { path: path.to_owned(), error }),
    }
}

/// The secret that the cluster had before, if the environment, the data directory or the home directory has it.
pub fn previous_secret(data_dir: &Path, given: Option<&str>) -> Result<Option<String>, DataDirError> {
    if let Some(secret) = given {
        return Ok(Some(secret.to_owned()));
    }
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(PREVIOUS_SECRET_FILE));
    // `exists` is false in a home directory that the node may not enter, which counts as having no previous secret.
    let mut paths = [Some(data_dir.join(PREVIOUS_SECRET_FILE)), home].into_iter().flatten();
    let Some(path) = paths.find(|path| path.exists()) else { return Ok(None) };

    if fs::metadata(&path).map_err(at(&path))?.permissions().mode() & 0o077 != 0 {
        return Err(DataDirError::SecretExposed(path));
    }
    read_secret(&path).map(Some).map_err(at(&path))
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |error| DataDirError::Io { path, error }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> NodeName {
        NodeName::parse("w1@localhost", "").unwrap()
    }

    #[test]
    fn a_second_process_is_refused_with_the_pid_of_the_first() {
        let directory = tempfile::tempdir().unwrap();
        let first = DataDir::open(directory.path(), &node(), None).unwrap();
        let pid = std::process::id().to_string();
        assert_eq!(fs::read_to_string(directory.path().join("w1@localhost.pid")).unwrap(), format!("{pid}\n"));
        let why = DataDir::open(directory.path(), &node(), None).unwrap_err().to_string();
        assert!(why.contains(&pid), "{why}");
        first.close();
        assert!(!directory.path().join("w1@localhost.pid").exists());
        DataDir::open(directory.path(), &node(), None).unwrap().close();
    }

    #[test]
    fn a_secret_is_made_once_and_kept_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SECRET_FILE);
        let made = create_secret(&path).unwrap();
        assert_eq!(create_secret(&path).unwrap(), made);
        assert_eq!(secret(directory.path(), None).unwrap(), made);
        assert_eq!(secret(directory.path(), Some("given")).unwrap(), "given");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(secret(directory.path(), None), Err(DataDirError::SecretExposed(_))));
    }
}
