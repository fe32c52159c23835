//! Stops and starts a node's app, which is RabbitMQ's word for the part that serves clients and takes part in the
//! cluster. After `stop_app`, the process still replies to operators on its peer port and admin socket.
//!
//! To stop or start the app, the process shuts down in order and then executes its own program again, with the same
//! process id, arguments and environment. So no thread, open file or state survives. The peer port and the admin socket
//! are closed meanwhile. A change to the data, such as a `reset`, is recorded before the `exec`. The new program
//! carries it out before it opens any database (`warren_broker::membership::reset_or_join`).
//!
//! A rolling restart does the same with the binary that is now installed.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use warren_management::App;

/// Set in the environment of a process whose app is stopped.
const STOPPED: &str = "WARREN_APP_STOPPED";
/// Hands [`INSTALLED`] on to the next program, which could not find it after the file was replaced.
const STARTED_FROM: &str = "WARREN_STARTED_FROM";
/// The file that runs, whatever has become of its name since.
pub const RUNNING: &str = "/proc/self/exe";

/// The path that the process was started from. Its links are not resolved, since an upgrade may redirect one. It must
/// be read before the file is replaced.
pub static INSTALLED: LazyLock<PathBuf> = LazyLock::new(|| {
    let inherited = std::env::var_os(STARTED_FROM).map(PathBuf::from);
    inherited.or_else(invoked_path).or_else(|| std::env::current_exe().ok()).unwrap_or_else(|| RUNNING.into())
});

/// Looks up the first argument as a shell does. A caller can put anything there, so it must lead to the running file.
fn invoked_path() -> Option<PathBuf> {
    let name = PathBuf::from(std::env::args_os().next()?);
    let candidates = match name.components().count() {
        1 => std::env::split_paths(&std::env::var_os("PATH")?).map(|directory| directory.join(&name)).collect(),
        _ => vec![name],
    };

    let inode = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    let running = inode(Path::new(RUNNING))?;
    std::path::absolute(candidates.into_iter().find(|path| inode(path) == Some(running))?).ok()
}

/// The state of the app that this process was started with.
pub fn of_process() -> App {
    if std::env::var_os(STOPPED).is_some() { App::Stopped } else { App::Started }
}

/// This process's command line, for a program.
pub fn command(program: &Path) -> Command {
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program);
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).env(STARTED_FROM, &*INSTALLED);
    command
}

/// Runs a program in place of this process; returns why that did not work.
pub fn start_again(program: &Path, app: App) -> io::Error {
    let mut command = command(program);
    match app {
        App::Started => command.env_remove(STOPPED),
        App::Stopped => command.env(STOPPED, "1"),
    };
    command.exec()
}
