//! An MQTT 3.1.1 connection with a persistent session. The caller keeps the session's state.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;
use rumqttc::mqttbytes::Error;
use rumqttc::{Connect, ConnectReturnCode, Packet};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Where nodes serve MQTT.
pub const MQTT_PORT: u16 = 1883;
const TIMEOUT: Duration = Duration::from_secs(4);
const MAX_PACKET: usize = 1024;

/// An open connection.
pub struct Connection {
    socket: TcpStream,
    input: BytesMut,
}

impl Connection {
    /// Resumes or begins the session of a client.
    pub async fn open(node: IpAddr, client_id: &str) -> io::Result<Self> {
        let socket = timeout(TIMEOUT, TcpStream::connect((node, MQTT_PORT))).await??;
        socket.set_nodelay(true)?;
        let mut connection = Connection { socket, input: BytesMut::new() };
        match connection
            .call(Packet::Connect(Connect { clean_session: false, keep_alive: 0, ..Connect::new(client_id) }))
            .await?
        {
            Packet::ConnAck(ack) if ack.code == ConnectReturnCode::Success => Ok(connection),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends a packet.
    pub async fn send(&mut self, packet: Packet) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        packet.write(&mut bytes, MAX_PACKET).map_err(io::Error::other)?;
        timeout(TIMEOUT, self.socket.write_all(&bytes)).await?
    }

    /// The next packet, or `TimedOut`.
    pub async fn receive(&mut self) -> io::Result<Packet> {
        loop {
            match Packet::read(&mut self.input, MAX_PACKET) {
                Err(Error::InsufficientBytes(_)) => {}
                result => return result.map_err(io::Error::other),
            }
            if timeout(TIMEOUT, self.socket.read_buf(&mut self.input)).await?? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Sends a packet and waits for the next one.
    pub async fn call(&mut self, packet: Packet) -> io::Result<Packet> {
        self.send(packet).await?;
        self.receive().await
    }
}

/// The error for a packet that does not fit.
pub fn unexpected(packet: &Packet) -> io::Error {
    io::Error::other(format!("unexpected {packet:?}"))
}
