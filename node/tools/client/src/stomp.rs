//! A STOMP 1.2 client without heartbeats.

use std::io;

use bytes::BytesMut;
use warren_proto::stomp::{Decoder, Frame, FrameWriter};

use crate::Uri;
use crate::wire::Wire;

const READ_BYTES: usize = 128 << 10;

/// An open connection. Its owner [writes](Self::write) frames, and drives the socket.
pub struct Client {
    wire: Wire,
    decoder: Decoder,
}

impl Client {
    /// Connects to the URI's host and port, and logs in to its virtual host.
    #[warren_env::boxed]
    pub async fn open(uri: &Uri) -> io::Result<Self> {
        let wire = Wire::new(uri.dial().await?, BytesMut::new(), &[]);
        let mut client = Client { wire, decoder: Decoder::default() };
        let mut connect = client.write("CONNECT");
        connect.header("accept-version", "1.2").header("host", &uri.vhost);
        connect.header("login", &uri.user).header("passcode", &uri.password).body(&[]);
        match tokio::time::timeout(uri.timeout, client.next()).await??.command() {
            b"CONNECTED" => Ok(client),
            _ => Err(io::Error::other("the broker does not speak STOMP")),
        }
    }

    /// Begins a frame in the output.
    pub fn write(&mut self, command: &str) -> FrameWriter<'_> {
        FrameWriter::new(&mut self.wire.output, command)
    }

    /// Bytes that wait to be sent.
    pub fn unsent(&self) -> usize {
        self.wire.output.len()
    }

    /// Waits for the socket, then writes and reads once. Cancel safe.
    pub async fn exchange(&mut self) -> io::Result<()> {
        self.wire.exchange(READ_BYTES).await
    }

    /// The next frame that has arrived. An ERROR is an error.
    pub fn frame(&mut self) -> io::Result<Option<Frame>> {
        match self.decoder.decode(&mut self.wire.input, usize::MAX).map_err(io::Error::other)? {
            Some(frame) if frame.command() == b"ERROR" => {
                Err(io::Error::other(String::from_utf8_lossy(&frame.body).trim()))
            }
            frame => Ok(frame),
        }
    }

    /// Sends, until a frame has arrived. Cancel safe; the caller bounds the time.
    pub async fn next(&mut self) -> io::Result<Frame> {
        loop {
            match self.frame()? {
                Some(frame) => return Ok(frame),
                None => self.exchange().await?,
            }
        }
    }

    /// Disconnects, and waits until the broker has read everything. The caller bounds the time.
    pub async fn close(mut self) -> io::Result<()> {
        self.write("DISCONNECT").header("receipt", "disconnect").body(&[]);
        while self.next().await?.headers().get("receipt-id") != Some(b"disconnect") {}
        Ok(())
    }
}
