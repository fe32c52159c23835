//! Networks without being root: the harness starts itself again as the root of a user namespace of its own, with a
//! network and mounts that nobody else sees, and makes the same networks there as root does.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::{netns, tool};
use crate::options::NetKind;

/// Set where this program lives in namespaces of its own: who started it.
const WITHIN: &str = "JEPSEN_USERNS";

/// Whether this process is root in a user namespace of its own only: it may make networks, and no loop devices.
pub fn is_within() -> bool {
    std::env::var_os(WITHIN).is_some()
}

/// The user who started this program, whatever this process seems to be.
pub(super) fn user() -> String {
    std::env::var(WITHIN).unwrap_or_else(|_| nix::unistd::getuid().to_string())
}

/// Whether a run with that network needs namespaces that this process does not have yet.
pub fn is_needed(net: NetKind) -> bool {
    let probe = format!("mount -t tmpfs tmpfs /run && {}", netns::SUPPORT_PROBE);
    let possible = || tool::run("unshare", &["-Urnm", "sh", "-c", &probe]).is_ok();
    let is_privileged = || super::is_root() && netns::check_support().is_ok();
    !is_within()
        && match net {
            NetKind::Userns => true,
            NetKind::Auto => !is_privileged() && possible(),
            NetKind::Netns | NetKind::Tap | NetKind::Proxy => false,
        }
}

/// Becomes this program with the same arguments in namespaces of its own. Comes back only with the reason why it
/// cannot.
pub fn start_again() -> io::Error {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return error,
    };
    let mut command = Command::new("unshare");
    command
        .args(["--user", "--map-root-user", "--net", "--mount", "--"])
        .arg(program)
        .args(std::env::args_os().skip(1));
    command.env(WITHIN, user()).exec()
}

/// Makes new namespaces usable: the tools for networks keep their names and locks below `/run`.
pub fn settle() -> io::Result<()> {
    tool::run("mount", &["-t", "tmpfs", "tmpfs", "/run"])?;
    tool::run("ip", &["link", "set", "lo", "up"]).map(drop)
}
