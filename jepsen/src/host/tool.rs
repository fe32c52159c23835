//! Running the host's own tools: `ip`, `iptables-restore`, `tc`, `mount`.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs a program to its end. What it printed; an error with what it complained about if it failed.
pub fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    finish(Command::new(program).args(arguments), "")
}

/// Runs a command to its end with that text as its input.
pub fn finish(command: &mut Command, input: &str) -> io::Result<String> {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::new(error.kind(), format!("{command:?}: {error}")))?;
    if let Some(mut stdin) = child.stdin.take() {
        // Who fails reads nothing: its exit status tells.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let words: Vec<_> = std::iter::once(command.get_program()).chain(command.get_args()).collect();
    let words = words.join(" ".as_ref());
    let complaint = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{}: {}: {}", words.to_string_lossy(), output.status, complaint.trim())))
}

/// Compiles a library that processes load first, from C. An error of kind `NotFound` where there is no C compiler.
pub(crate) fn compile(source: &str, library: &Path) -> io::Result<()> {
    let mut command = Command::new("cc");
    // C23, under the name that is also known to the older GCC of the systems that the packages support.
    command.args(["-std=gnu2x", "-shared", "-fPIC", "-O2", "-x", "c", "-", "-ldl", "-o"]).arg(library);
    finish(&mut command, source).map(drop)
}

/// Runs lines of `ip`, in a namespace or the harness's own one.
pub fn ip(namespace: Option<&str>, lines: &str) -> io::Result<()> {
    let mut command = Command::new("ip");
    if let Some(namespace) = namespace {
        command.args(["-n", namespace]);
    }
    finish(command.args(["-batch", "-"]), lines).map(drop)
}

/// Does what waits for the host away from the threads that serve others.
pub async fn aside<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}
