//! A connection of the stream protocol.

use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use warren_proto::stream::{Code, FrameWriter, RESPONSE, key, split_frame};

use crate::Uri;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 256 << 10;

/// An open connection. Its owner drives the socket.
pub struct Client {
    socket: TcpStream,
    input: BytesMut,
    output: BytesMut,
}

impl Client {
    /// Connects and logs in. The default port of AMQP stands for 5552.
    pub async fn open(uri: &Uri) -> io::Result<Self> {
        if uri.tls.is_some() {
            return Err(io::Error::other("warren perf stream has no TLS"));
        }
        let socket = TcpStream::connect((uri.host.as_str(), if uri.port == 5672 { 5552 } else { uri.port })).await?;
        socket.set_nodelay(true)?;
        let mut client = Client { socket, input: BytesMut::new(), output: BytesMut::new() };
        let login = format!("\0{}\0{}", uri.user, uri.password);
        client.call(key::PEER_PROPERTIES, Code::Ok, |frame| frame.map(&[("product", "warren perf")])).await?;
        client.call(key::SASL_HANDSHAKE, Code::Ok, |frame| frame).await?;
        client
            .call(key::SASL_AUTHENTICATE, Code::Ok, |frame| {
                frame.string("PLAIN").u32(login.len() as u32).raw(login.as_bytes())
            })
            .await?;
        let frame_max = client.expect(key::TUNE).await?.try_get_u32()?;
        client.send(FrameWriter::new(key::TUNE).u32(frame_max).u32(0));
        client.call(key::OPEN, Code::Ok, |frame| frame.string(&uri.vhost)).await?;
        Ok(client)
    }

    /// Buffers a frame.
    pub fn send(&mut self, frame: FrameWriter) {
        self.output.extend_from_slice(&frame.finish());
    }

    /// Fails unless the response has `Ok` or the `tolerated` code.
    pub async fn call(
        &mut self,
        key: u16,
        tolerated: Code,
        fields: impl FnOnce(FrameWriter) -> FrameWriter,
    ) -> io::Result<()> {
        self.send(fields(FrameWriter::new(key).u32(1)));
        let mut response = self.expect(key | RESPONSE).await?;
        let (_correlation, code) = (response.try_get_u32()?, response.try_get_u16()?);
        if code == Code::Ok as u16 || code == tolerated as u16 {
            return Ok(());
        }
        Err(io::Error::other(format!("command {key} was refused with code {code}")))
    }

    /// The content of the next frame with this key. Other frames are dropped.
    pub async fn expect(&mut self, wanted: u16) -> io::Result<Bytes> {
        loop {
            match self.frame()? {
                Some((key, content)) if key == wanted => return Ok(content),
                Some(_) => {}
                None => tokio::time::timeout(CALL_TIMEOUT, self.exchange(2 * CALL_TIMEOUT)).await??,
            }
        }
    }

    /// The key and content of the next frame that has been read.
    pub fn frame(&mut self) -> io::Result<Option<(u16, Bytes)>> {
        let Some(mut frame) = split_frame(&mut self.input, usize::MAX).map_err(io::Error::other)? else {
            return Ok(None);
        };
        match (frame.try_get_u16()?, frame.try_get_u16()?) {
            (key::CLOSE, _) => Err(io::Error::other("the broker closed the connection")),
            (key::METADATA_UPDATE, _) => Err(io::Error::other("the stream is not available")),
            (key, _) => Ok(Some((key, frame))),
        }
    }

    /// Reads or writes once, or gives up after `wait`.
    pub async fn exchange(&mut self, wait: Duration) -> io::Result<()> {
        self.input.reserve(READ_BYTES);
        let ((mut reader, mut writer), writes) = (self.socket.split(), !self.output.is_empty());
        let bytes = tokio::select! {
            written = writer.write_buf(&mut self.output), if writes => written?,
            read = reader.read_buf(&mut self.input) => read?,
            () = tokio::time::sleep(wait) => return Ok(()),
        };
        if bytes == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
    }
}
