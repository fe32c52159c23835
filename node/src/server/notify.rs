//! Reports the progress of a start or stop to systemd (`Type=notify`). Does nothing without a service manager.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

/// The time that a stopping node gets beyond `shutdown.timeout`, to leave its registry and to close its files.
const EXIT_MARGIN: Duration = Duration::from_secs(30);

/// Sends a state such as `READY=1`.
pub fn tell(state: &str) {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = UnixDatagram::unbound().and_then(|socket| send(&socket, path.as_ref(), state)) {
        tracing::warn!(%error, "failed to notify the service manager");
    }
}

/// Reports that the node is stopping, and extends the unit's `TimeoutStopSec` if the shutdown may take longer.
pub fn stopping(shutdown_timeout: Duration) {
    let micros = shutdown_timeout.saturating_add(EXIT_MARGIN).as_micros();
    tell(&format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={micros}"));
}

fn send(socket: &UnixDatagram, path: &std::path::Path, state: &str) -> std::io::Result<usize> {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::SocketAddr;

    // A name that starts with @ is an abstract socket address, which has no file.
    match path.to_str().and_then(|text| text.strip_prefix('@')) {
        Some(name) => socket.send_to_addr(state.as_bytes(), &SocketAddr::from_abstract_name(name)?),
        None => socket.send_to(state.as_bytes(), path),
    }
}
