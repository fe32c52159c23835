//! One connection for many clients, each with a channel of its own.
//!
//! A task owns the socket. It passes frames to and from its *subchannels*, and does all the closing of channels
//! itself, so that a client may be dropped at any moment without breaking the connection for the others.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::{mpsc, oneshot};
use warren_proto::amqp091::{
    ChannelClose, ChannelCloseOk, ConnectionClose, ConnectionCloseOk, FieldTable, Frame, FrameKind, FrameLimits,
    method_ids,
};

use super::{Client, Error, FRAME_MAX, Transport};
use crate::Uri;
use crate::wire::Wire;

/// Bytes that wait in the subchannels above which the socket is not read.
const MAX_WAITING: usize = 64 << 20;
const WAITING_POLL: Duration = Duration::from_millis(50);
/// How long the broker may take to confirm the end of the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection that hands out channels. It closes once it and all its clients are dropped.
pub struct Connection {
    commands: mpsc::UnboundedSender<Command>,
    frame_max: u32,
    channel_max: u16,
    server_properties: FieldTable,
}

enum Command {
    Open(oneshot::Sender<Option<SubchannelId>>, mpsc::UnboundedSender<Waiting>),
    /// Whole frames. Their amount is not bounded here: a shared connection is for consumers.
    Write(SubchannelId, BytesMut),
    Close(SubchannelId),
}

/// Channel numbers are used again, so the serial number tells a subchannel from an earlier one.
#[derive(Clone, Copy, PartialEq)]
struct SubchannelId {
    channel: u16,
    serial: u64,
}

/// A frame that counts towards [`MAX_WAITING`] until it is dropped.
struct Waiting(Frame, Arc<AtomicUsize>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.payload.len(), Relaxed);
    }
}

fn lost() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the shared connection has ended")
}

impl Connection {
    /// Connects under a connection name and logs in.
    #[warren_env::boxed]
    pub async fn open(uri: &Uri, name: &str) -> Result<Arc<Self>, Error> {
        let (client, channel_max) = Client::connect(uri, name, &[]).await?;
        let Client { transport: Transport::Socket(wire), frame_max, server_properties, .. } = client else {
            return Err(Error::Unexpected);
        };
        let (commands, inbox) = mpsc::unbounded_channel();
        let channel_max = if channel_max == 0 { u16::MAX } else { channel_max };
        let task = Task { wire: *wire, channel_max, channels: HashMap::new(), serial: 0, waiting: Arc::default() };
        tokio::spawn(task.run(inbox));
        Ok(Arc::new(Connection { commands, frame_max, channel_max, server_properties }))
    }

    /// How many channels it can have at a time.
    pub fn channel_max(&self) -> u16 {
        self.channel_max
    }

    /// Fails once the connection has ended.
    pub fn check(&self) -> io::Result<()> {
        if self.commands.is_closed() { Err(lost()) } else { Ok(()) }
    }

    /// Opens a channel.
    pub async fn channel(self: &Arc<Self>) -> Result<Client, Error> {
        let mut client = Client::new(Transport::Shared(Subchannel::open(Arc::clone(self)).await?));
        (client.frame_max, client.server_properties) = (self.frame_max, self.server_properties.clone());
        client.request_channel().await?;
        Ok(client)
    }
}

/// A client's end of a shared connection. Dropping it closes the channel.
pub(super) struct Subchannel {
    pub connection: Arc<Connection>,
    pub output: BytesMut,
    pub paused: bool,
    id: SubchannelId,
    frames: mpsc::UnboundedReceiver<Waiting>,
    /// The frame that the last wait ended with.
    first: Option<Waiting>,
}

impl Subchannel {
    #[warren_env::boxed]
    pub async fn open(connection: Arc<Connection>) -> io::Result<Self> {
        let (reply, replied) = oneshot::channel();
        let (sender, frames) = mpsc::unbounded_channel();
        connection.commands.send(Command::Open(reply, sender)).map_err(|_| lost())?;
        let id = replied.await.map_err(|_| lost())?.ok_or_else(|| io::Error::other("all channels are in use"))?;
        Ok(Subchannel { connection, output: BytesMut::new(), paused: false, id, frames, first: None })
    }

    pub fn channel(&self) -> u16 {
        self.id.channel
    }

    pub fn flush(&mut self) -> io::Result<()> {
        if self.output.is_empty() {
            return Ok(());
        }
        self.connection.commands.send(Command::Write(self.id, self.output.split())).map_err(|_| lost())
    }

    /// Sends, and waits for a frame. Cancel safe.
    pub async fn exchange(&mut self) -> io::Result<()> {
        self.flush()?;
        if self.paused {
            self.connection.commands.closed().await;
            return Err(lost());
        }
        if self.first.is_none() {
            self.first = Some(self.frames.recv().await.ok_or_else(lost)?);
        }
        Ok(())
    }

    pub fn next_frame(&mut self) -> Option<Frame> {
        self.first.take().or_else(|| self.frames.try_recv().ok()).map(|waiting| waiting.0.clone())
    }
}

impl Drop for Subchannel {
    fn drop(&mut self) {
        let _ = self.flush();
        let _ = self.connection.commands.send(Command::Close(self.id));
    }
}

enum Channel {
    Open(u64, mpsc::UnboundedSender<Waiting>),
    /// `channel.close` was sent.
    Closing,
}

struct Task {
    wire: Wire,
    channel_max: u16,
    channels: HashMap<u16, Channel>,
    serial: u64,
    waiting: Arc<AtomicUsize>,
}

impl Task {
    /// An error ends the task, which every subchannel notices.
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) -> Result<(), Error> {
        loop {
            self.wire.paused = self.waiting.load(Relaxed) > MAX_WAITING;
            let paused = self.wire.paused;
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.obey(command),
                    None => break,
                },
                exchanged = self.wire.exchange(FRAME_MAX as usize) => {
                    exchanged?;
                    self.dispatch()?;
                }
                () = tokio::time::sleep(WAITING_POLL), if paused => {}
            }
        }
        tokio::time::timeout(CLOSE_TIMEOUT, self.close()).await.map_err(io::Error::from)?
    }

    async fn close(&mut self) -> Result<(), Error> {
        self.wire.paused = false;
        // Wait for all channels to close first: RabbitMQ may drop the last acknowledgements of a channel that ends with
        // its connection.
        while !self.channels.is_empty() {
            self.wire.exchange(FRAME_MAX as usize).await?;
            self.dispatch()?;
        }
        ConnectionClose { reply_code: 200, ..Default::default() }.write_frame(0, &mut self.wire.output);
        loop {
            self.wire.exchange(FRAME_MAX as usize).await?;
            self.dispatch()?;
        }
    }

    fn is_open(&self, id: SubchannelId) -> bool {
        matches!(self.channels.get(&id.channel), Some(Channel::Open(serial, _)) if *serial == id.serial)
    }

    fn obey(&mut self, command: Command) {
        match command {
            Command::Open(reply, frames) => {
                self.serial += 1;
                let free = (1..=self.channel_max).find(|number| !self.channels.contains_key(number));
                let id = free.map(|channel| SubchannelId { channel, serial: self.serial });
                if let (Ok(()), Some(id)) = (reply.send(id), id) {
                    self.channels.insert(id.channel, Channel::Open(id.serial, frames));
                }
            }
            Command::Write(id, frames) if self.is_open(id) => self.wire.output.extend_from_slice(&frames),
            Command::Close(id) if self.is_open(id) => {
                ChannelClose { reply_code: 200, ..Default::default() }.write_frame(id.channel, &mut self.wire.output);
                self.channels.insert(id.channel, Channel::Closing);
            }
            // The broker has closed that channel.
            Command::Write(..) | Command::Close(_) => {}
        }
    }

    /// Hands out the frames that were read. Fails when the connection ends.
    fn dispatch(&mut self) -> Result<(), Error> {
        while let Some(frame) = FrameLimits::new(FRAME_MAX).decode(&mut self.wire.input)? {
            let number = frame.channel;
            let ids = method_ids(&frame.payload).filter(|_| frame.kind == FrameKind::Method);
            if ids == Some(ConnectionClose::IDS) {
                ConnectionCloseOk {}.write_frame(0, &mut self.wire.output);
                self.wire.flush()?;
            }
            if matches!(ids, Some(ConnectionClose::IDS | ConnectionCloseOk::IDS)) {
                return Err(lost().into());
            }
            if ids == Some(ChannelClose::IDS) {
                ChannelCloseOk {}.write_frame(number, &mut self.wire.output);
            }
            let ends = match self.channels.get(&number) {
                Some(Channel::Open(_, subchannel)) => {
                    self.waiting.fetch_add(frame.payload.len(), Relaxed);
                    let _ = subchannel.send(Waiting(frame, Arc::clone(&self.waiting)));
                    ids == Some(ChannelClose::IDS)
                }
                Some(Channel::Closing) => ids == Some(ChannelCloseOk::IDS),
                None => false,
            };
            if ends {
                self.channels.remove(&number);
            }
        }
        Ok(())
    }
}
