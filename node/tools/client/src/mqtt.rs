//! A client of MQTT 3.1.1 and 5 that reads and writes in batches.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use warren_net::Socket;
use warren_proto::mqtt::{Connect, Frame, Version, kind, write};

use crate::Uri;
use crate::wire::Wire;

/// The version of the protocol on a connection from [`Client::open`].
pub const VERSION: Version = Version::V5;
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 64 << 10;
/// Enough for an acknowledgement, so that thousands of idle connections take little memory.
const REPLY_BYTES: usize = 64;

/// An open connection. Its owner writes packets to [`output`](Self::output).
pub struct Client {
    wire: Wire,
    reply_timeout: Duration,
}

impl Client {
    /// A client that has sent nothing yet. Its owner begins with CONNECT.
    pub fn new(socket: Socket, reply_timeout: Duration) -> Self {
        Client { wire: Wire::new(socket, BytesMut::new(), &[]), reply_timeout }
    }

    /// Connects to the URI's host and port, and logs in to its virtual host. The broker assigns the client identifier,
    /// and the session ends with the connection.
    #[warren_env::boxed]
    pub async fn open(uri: &Uri) -> io::Result<Self> {
        let mut client = Client::new(uri.dial().await?, REPLY_TIMEOUT);
        let user = format!("{}:{}", uri.vhost, uri.user);
        let user_name = Some(&*user);
        let password = Some(uri.password.as_bytes());
        let connect = Connect { version: VERSION, clean_start: true, user_name, password, ..Connect::default() };
        write::connect(client.output(), &connect);
        let reply = client.next().await?;
        match (reply.kind, reply.body.get(1)) {
            (kind::CONNACK, Some(0)) => Ok(client),
            (_, code) => Err(io::Error::other(format!("the login was refused with code {:#x}", code.unwrap_or(&0)))),
        }
    }

    /// The packets that are to be sent.
    #[inline]
    pub fn output(&mut self) -> &mut BytesMut {
        &mut self.wire.output
    }

    /// Waits for the socket, then writes and reads once. Cancel safe.
    pub async fn exchange(&mut self) -> io::Result<()> {
        // Reserve the full read size. The wire would accept a quarter of it, and need more reads under load.
        self.wire.input.reserve(READ_BYTES);
        self.wire.exchange(READ_BYTES).await
    }

    /// The next packet that an [`exchange`](Self::exchange) has read whole.
    #[inline]
    pub fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        Frame::split(&mut self.wire.input, usize::MAX).map_err(io::Error::other)
    }

    /// Sends, until a packet has arrived.
    pub async fn next(&mut self) -> io::Result<Frame> {
        self.receive(READ_BYTES).await
    }

    /// Sends, until a packet of this kind has arrived. Those before it are dropped.
    pub async fn reply(&mut self, kind: u8) -> io::Result<Frame> {
        loop {
            let frame = self.receive(REPLY_BYTES).await?;
            if frame.kind == kind {
                return Ok(frame);
            }
        }
    }

    /// Returns once the broker has read all that was written before.
    pub async fn ping(&mut self) -> io::Result<()> {
        write::frame(self.output(), kind::PINGREQ, &[]);
        self.reply(kind::PINGRESP).await.map(drop)
    }

    async fn receive(&mut self, read_size: usize) -> io::Result<Frame> {
        loop {
            match self.next_frame()? {
                Some(frame) if frame.kind == kind::DISCONNECT => {
                    let code = frame.body.first().unwrap_or(&0);
                    return Err(io::Error::other(format!("the broker disconnected with code {code:#x}")));
                }
                Some(frame) => return Ok(frame),
                None => tokio::time::timeout(self.reply_timeout, self.wire.exchange(read_size)).await??,
            }
        }
    }

    /// Disconnects.
    pub fn close(mut self) {
        write::frame(self.output(), kind::DISCONNECT, &[]);
        let _ = self.wire.flush();
    }
}
