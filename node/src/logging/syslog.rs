//! Syslog messages (RFC 3164 and 5424), and their way to a server over UDP, TCP (RFC 6587) or TLS (RFC 5425).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::ZonedDateTime;
use tokio::io::AsyncWriteExt;
use tokio::net::UdpSocket;
use tracing::Level;
use warren_net::{Socket, TlsConnector, tcp};

use super::spool::Spool;
use crate::config::syslog::{Protocol, Syslog, Transport};

/// Below rsyslog's default limit. A server may take the rest of a longer message for a message of its own.
const MAX_MESSAGE_BYTES: usize = 8000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The messages for one event of the log. `text` has no control characters but tabs and line feeds.
pub fn messages(settings: &Syslog, host: &str, level: Level, time: &ZonedDateTime, text: &str) -> Vec<String> {
    let severity = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    };
    let priority = settings.facility * 8 + severity;
    let identity = &settings.identity;
    let pid = std::process::id();
    let header = match settings.protocol() {
        // This format has no zone, so servers take its time as local (RFC 3164, 4.1.2).
        Protocol::Rfc3164 => format!("<{priority}>{} {host} {identity}[{pid}]:", time.strftime("%b %e %H:%M:%S")),
        Protocol::Rfc5424 => {
            format!("<{priority}>1 {} {host} {identity} {pid} - -", time.timestamp().strftime("%Y-%m-%dT%H:%M:%S%.6fZ"))
        }
    };

    let room = MAX_MESSAGE_BYTES.saturating_sub(header.len() + 1);
    let message = |part: &str| format!("{header} {}", &part[..part.floor_char_boundary(room)]);
    if settings.multiline { vec![message(text)] } else { text.lines().map(message).collect() }
}

/// Starts to send the messages that are put into the returned spool.
pub fn start(settings: &Syslog) -> io::Result<Arc<Spool>> {
    let tls = settings.connector().map_err(io::Error::other)?;
    let mut client = Client { settings: settings.clone(), tls, connection: None, warned: None };

    // Syslog needs a runtime of its own, because logging starts before the node's runtime and ends after it.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Spool::start("syslog", move |message| runtime.block_on(client.deliver(message)))
}

enum Connection {
    Datagrams(UdpSocket),
    Stream(Box<Socket>),
}

struct Client {
    settings: Syslog,
    tls: Option<TlsConnector>,
    connection: Option<Connection>,
    warned: Option<Instant>,
}

impl Client {
    /// Over TCP it tries until the message is sent, while later ones wait in the spool.
    async fn deliver(&mut self, message: &str) -> io::Result<()> {
        while let Err(error) = self.send(message).await {
            if self.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL) {
                self.warned = Some(Instant::now());
                tracing::warn!(host = self.settings.server(), port = self.settings.port, %error, "failed to send to syslog");
            }
            if self.settings.transport == Transport::Udp {
                return Err(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// An error drops the connection, so the next attempt looks the server up again.
    async fn send(&mut self, message: &str) -> io::Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => tokio::time::timeout(CONNECT_TIMEOUT, self.connect()).await??,
        };
        match &mut connection {
            Connection::Datagrams(socket) => {
                socket.send(message.as_bytes()).await?;
            }
            Connection::Stream(socket) => {
                check_open(socket).await?;
                socket.write_all(format!("{} {message}", message.len()).as_bytes()).await?;
                socket.flush().await?;
            }
        }
        self.connection = Some(connection);
        Ok(())
    }

    async fn connect(&self) -> io::Result<Connection> {
        let server = self.settings.server();
        let address = (server.as_str(), self.settings.port);
        if self.settings.transport == Transport::Udp {
            // UDP cannot tell on which of the host's addresses the server listens. Prefer IPv4, which most servers use.
            let found = tcp::resolve(address).await?.into_iter().min_by_key(|address| address.is_ipv6());
            let address = found.ok_or(io::ErrorKind::AddrNotAvailable)?;
            let any: IpAddr =
                if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            let socket = UdpSocket::bind((any, 0)).await?;
            socket.connect(address).await?;
            return Ok(Connection::Datagrams(socket));
        }

        let mut socket = Socket::new(tcp::connect(address).await?)?;
        if let Some(tls) = &self.tls {
            let name = self.settings.host.as_deref().unwrap_or(&server);
            socket = tls.connect(socket, name).await.map_err(io::Error::other)?;
        }
        Ok(Connection::Stream(Box::new(socket)))
    }
}

/// The first write after the server has closed would succeed, and its message would be lost.
async fn check_open(socket: &mut Socket) -> io::Result<()> {
    // Yield so that the runtime polls its sockets. It has not run since the last message.
    tokio::task::yield_now().await;
    match socket.try_read(&mut [0; 256]) {
        Ok(0) => Err(io::ErrorKind::ConnectionReset.into()),
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_a_bounded_message_unless_lines_are_kept_together() {
        let time = jiff::Timestamp::UNIX_EPOCH.to_zoned_datetime(jiff::tz::offset(9).to_time_zone());
        let format = |settings: &Syslog, text: &str| messages(settings, "h", Level::WARN, &time, text);
        let pid = std::process::id();

        let header = format!("<28>Jan  1 09:00:00 h rabbitmq-server[{pid}]:");
        assert_eq!(format(&Syslog::default(), "a\n b"), [format!("{header} a"), format!("{header}  b")]);
        assert!(format(&Syslog::default(), &"é".repeat(9000))[0].len() <= MAX_MESSAGE_BYTES);

        let settings = Syslog { transport: Transport::Tls, facility: 23, multiline: true, ..Syslog::default() };
        let expected = format!("<188>1 1970-01-01T00:00:00.000000Z h rabbitmq-server {pid} - - a\n b");
        assert_eq!(format(&settings, "a\n b"), [expected]);
    }
}
