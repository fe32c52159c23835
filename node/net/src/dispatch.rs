//! Chooses the AMQP version by the protocol header.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{timeout, timeout_at};
use tracing::{debug, error, info};
use warren_proto::amqp091::{HEADER_0_9_1, Mistake, Opening};

use crate::{Handler, Socket, is_reset};

/// How long a refused client may take to read the reply and close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The frontends of an AMQP port. Each gets the socket with the eight bytes of the header consumed and not replied to.
#[derive(Clone)]
pub struct AmqpDispatch {
    /// Takes AMQP 0-9-1 clients.
    pub amqp091: Handler,
    /// Takes AMQP 1.0 clients that sent the SASL header.
    pub amqp10: Option<Handler>,
    /// Time from accepting a socket to the end of the header.
    pub timeout: Duration,
}

impl AmqpDispatch {
    /// The handler for the port's listeners.
    pub fn into_handler(self) -> Handler {
        Handler::new(move |socket| self.clone().dispatch(socket))
    }

    async fn dispatch(self, mut socket: Socket) {
        let peer = socket.peer_addr();
        let header = match timeout_at(socket.opened_at() + self.timeout, read_header(&mut socket)).await {
            Ok(Ok(Some(header))) => header,
            Ok(Ok(None)) => return debug!(%peer, "connection closed without a byte"),
            Ok(Err(error)) => return info!(%peer, %error, "connection lost during the handshake"),
            Err(_) => {
                info!(%peer, "connection dropped: the handshake took too long");
                return socket.abort();
            }
        };
        let (reply, mistake) = match (Opening::judge(&header), &self.amqp10) {
            (Opening::Amqp091, _) => return self.amqp091.spawn(socket),
            (Opening::Amqp10Sasl, Some(amqp10)) => return amqp10.spawn(socket),
            (Opening::Amqp10Sasl, None) => (HEADER_0_9_1, Mistake::OtherVersion),
            (Opening::Refuse { answer: response, mistake }, _) => (response, mistake),
        };
        match mistake {
            Mistake::Tls => error!(%peer, "a TLS client connected to the plain AMQP port"),
            Mistake::Http => error!(%peer, "an HTTP client connected to the AMQP port"),
            Mistake::Amqp10WithoutSasl => error!(%peer, "an AMQP 1.0 client connected without SASL"),
            Mistake::OtherVersion | Mistake::Unknown => {
                error!(%peer, header = %header.escape_ascii(), "unsupported protocol header");
            }
        }
        let _ = timeout(CLOSE_TIMEOUT, refuse(&mut socket, &reply)).await;
    }
}

/// `None` if the client closed without a byte, as a load balancer's probe does.
async fn read_header(socket: &mut Socket) -> io::Result<Option<[u8; 8]>> {
    let mut header = [0; 8];
    match socket.read(&mut header).await {
        Ok(0) => Ok(None),
        Ok(n) => socket.read_exact(&mut header[n..]).await.map(|_| Some(header)),
        Err(error) if is_reset(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn refuse(socket: &mut Socket, reply: &[u8]) -> io::Result<()> {
    socket.write_all(reply).await?;
    socket.shutdown().await?;
    // Drain the input before closing. Unread input would make the kernel send a reset, which can overtake the reply.
    tokio::io::copy(socket, &mut tokio::io::sink()).await.map(drop)
}
