//! The socket through which `local-cluster --start` asks the running `local-cluster` to start a node. That process must
//! be the node's parent, so that Ctrl-C stops the node.
//!
//! A request is a line with the node's name. The reply is empty if the node is running, and otherwise says why not.

use std::fs::{self, Permissions};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::time::Duration;

use warren_raft::transport::SocketPath;

use super::{Directory, Error};
use crate::data_dir;

/// Ends every reply, to tell an empty one from a supervisor that has gone.
const END: char = '\n';
const MAX_REQUEST: u64 = 256;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The supervisor's socket, which is removed when this is dropped.
pub struct Control {
    listener: UnixListener,
    path: PathBuf,
}

/// A command that waits for a node to start.
pub struct StartRequest {
    pub name: String,
    stream: UnixStream,
}

impl Control {
    /// Takes over the socket of an earlier run, but not of one that is running.
    pub fn open(directory: &Directory) -> Result<Self, Error> {
        let path = directory.control_socket();
        if data_dir::connect(&path).is_ok() {
            return Err(Error::InUse(directory.path().to_owned()));
        }
        let bind = || {
            fs::create_dir_all(directory.path())?;
            let _ = fs::remove_file(&path);
            let listener = UnixListener::bind(&SocketPath::new(&path)?.path)?;
            fs::set_permissions(&path, Permissions::from_mode(0o600))?;
            listener.set_nonblocking(true).map(|()| listener)
        };
        let listener = bind().map_err(|error| Error::Spawn(directory.path().to_owned(), error))?;
        Ok(Control { listener, path })
    }

    /// A request that is waiting, if any.
    pub fn poll(&self) -> Option<StartRequest> {
        let (stream, _) = self.listener.accept().ok()?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT)).ok()?;
        let mut line = String::new();
        BufReader::new((&stream).take(MAX_REQUEST)).read_line(&mut line).ok().filter(|read| *read > 0)?;
        Some(StartRequest { name: line.trim().trim_end_matches("@localhost").to_owned(), stream })
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl StartRequest {
    /// The command may have been interrupted meanwhile, which changes nothing.
    pub fn reply(mut self, outcome: Result<(), &Error>) {
        let text = outcome.err().map(ToString::to_string).unwrap_or_default();
        let _ = write!(self.stream, "{text}{END}");
    }
}

/// Has the cluster in `directory` start a node, and waits until that is ready.
pub fn request_start(directory: &Directory, name: &str) -> Result<(), Error> {
    let not_running = || Error::NotRunning(directory.path().to_owned());
    let mut stream = data_dir::connect(&directory.control_socket()).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => not_running(),
        _ => error.into(),
    })?;
    writeln!(stream, "{name}")?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    match reply.strip_suffix(END) {
        Some("") => Ok(()),
        Some(why) => Err(Error::Refused(why.to_owned())),
        None => Err(not_running()),
    }
}
