//! `rabbitmq-server -detached`: the command checks what it can, runs itself again in the background, and returns.
//!
//! It waits until commands can reach the node, but not for the node to be ready: that may take a majority, whose other
//! nodes the same script starts next.

use std::ffi::{OsStr, OsString};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::config::settings::Log;

/// RabbitMQ's spelling, which a parser of options would read as eight letters.
const ERLANG_FLAG: &str = "-detached";
const FLAG: &str = "--detached";
/// What the process in the background gets in its place.
const BACKGROUND_FLAG: &str = "--background";
/// Bounds the wait for the peer port. A node opens it only after discovery, which may need the script to go on.
const PORT_TIMEOUT: Duration = Duration::from_secs(15);
const PORT_POLL: Duration = Duration::from_millis(20);

/// Rewrites RabbitMQ's spelling of the flag.
pub fn accept_erlang_flag(arguments: &mut [OsString]) {
    for argument in arguments.iter_mut().filter(|argument| *argument == ERLANG_FLAG) {
        *argument = FLAG.into();
    }
}

/// Sends to the log file what would go to the console, unless there is a log file already.
pub fn log_to_file(log: &mut Log) {
    if log.console.enabled && !log.file.enabled {
        log.file = log.console.clone();
    }
    log.console.enabled = false;
}

/// Runs this command line again without a terminal.
pub fn spawn() -> io::Result<Child> {
    let mut arguments = std::env::args_os();
    let mut command = Command::new(std::env::current_exe()?);
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    let is_flag = |argument: &OsStr| argument == ERLANG_FLAG || argument == FLAG;
    command.args(arguments.filter(|argument| !is_flag(argument))).arg(BACKGROUND_FLAG);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

/// Returns whether the node has opened its peer port, before it ended or the time was up.
pub fn await_port(node: &mut Child, address: SocketAddr) -> bool {
    let deadline = Instant::now() + PORT_TIMEOUT;
    while Instant::now() < deadline && matches!(node.try_wait(), Ok(None)) {
        if TcpStream::connect_timeout(&address, PORT_POLL).is_ok() {
            return true;
        }
        std::thread::sleep(PORT_POLL);
    }
    false
}

/// Leaves the caller's session, so that its signals do not reach the node.
pub fn leave_session() {
    // This fails only if the process leads a session already, as after the `exec` of `stop_app`.
    let _ = rustix::process::setsid();
}
