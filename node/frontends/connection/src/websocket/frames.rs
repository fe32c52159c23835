//! WebSocket frames (RFC 6455) as a byte stream.
//!
//! The boundaries of incoming frames mean nothing to the protocols inside, so payloads are passed on as they arrive.
//! tungstenite reads and writes the headers; its `WebSocket` would buffer whole messages, and keep those buffers while
//! the connection is idle.

use std::collections::VecDeque;
use std::io::{self, Cursor};

use bytes::{Buf, BufMut, BytesMut};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};
use warren_proto::egress::Egress;

use super::Carrier;
use super::ForeignPage;
use super::deflate::{self, Deflate, Inflater};

/// The largest payload of a control frame.
const MAX_CONTROL: usize = 125;
/// Plain bytes that are inflated or compressed at a time. Packet limits and back pressure apply between the steps.
const DEFLATE_STEP: usize = 64 << 10;
/// Shorter output gains too little from compression.
const MIN_COMPRESSED: usize = 256;
/// Bytes of small messages that are copied together, to be written with one system call.
const MAX_GATHERED: usize = 64 << 10;

/// How a WebSocket message reaches a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageKind {
    /// As a string. It must be UTF-8.
    Text,
    /// As bytes.
    Binary,
}

/// What a close frame tells the client, unless the WebSocket itself has failed (section 7.4.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseStatus {
    /// The connection has served its purpose.
    Normal,
    /// The node stops.
    GoingAway,
    /// The client broke the protocol inside, or was refused.
    ProtocolError,
}

#[derive(Default)]
pub struct WebSocket {
    pub input: BytesMut,
    pub accepts_text: bool,
    /// Set if the client has none of the rights of this machine, wherever its socket is.
    pub foreign_page: Option<Box<ForeignPage>>,
    /// Whether the upgrade request came through a reverse proxy or named a foreign host, which makes the client remote too.
    pub is_remote_request: bool,
    /// That header of the upgrade request.
    pub authorization: Option<Box<str>>,
    max_frame_size: usize,
    deflate: Option<Deflate>,
    /// Payload bytes of the current incoming frame that are still to come, and their mask.
    unread: usize,
    mask: [u8; 4],
    /// The next data frame must be a continuation.
    fragmented: bool,
    /// Set within a compressed message.
    inflater: Option<Inflater>,
    backlog: bool,
    /// The rest of the current outgoing frame: these bytes, then `unwritten` bytes of output.
    frame: BytesMut,
    unwritten: usize,
    /// Bytes of output for the later fragments of a compressed message.
    uncompressed: usize,
    /// The lengths of the messages behind the current one, if the protocol marks them, and their sum.
    marked: VecDeque<(usize, MessageKind)>,
    marked_bytes: usize,
    /// The next control frame. A newer one replaces it, which bounds the replies to a flood of pings.
    control: Option<(Control, Vec<u8>)>,
    failure: Option<CloseCode>,
}

impl WebSocket {
    pub fn new(max_frame_size: usize, deflate: Option<Deflate>) -> Self {
        WebSocket { max_frame_size, deflate, ..WebSocket::default() }
    }

    /// Moves the payload of data frames from `input` to `out`. It may leave a [backlog](Self::has_backlog).
    pub fn decode(&mut self, out: &mut BytesMut) -> io::Result<()> {
        let before = out.len();
        if self.failure.is_none() {
            self.failure = self.decode_frames(out).err();
        }
        let Some(code) = self.failure else { return Ok(()) };

        // A page that publishes and leaves sends its close frame right behind the message. As with TCP, the caller
        // gets the data first and the end of the stream with its next call, or it would drop that message.
        self.backlog = out.len() > before;
        if self.backlog { Ok(()) } else { Err(io::Error::other(format!("WebSocket closed with status {code}"))) }
    }

    /// Whether a close frame or an invalid frame has ended the input.
    pub fn has_ended(&self) -> bool {
        self.failure.is_some()
    }

    fn decode_frames(&mut self, out: &mut BytesMut) -> Result<(), CloseCode> {
        let mut budget = DEFLATE_STEP;
        loop {
            self.read_payload(out, &mut budget)?;
            self.backlog = budget == 0;
            if self.backlog || !self.next_frame()? {
                return Ok(());
            }
        }
    }

    fn read_payload(&mut self, out: &mut BytesMut, budget: &mut usize) -> Result<(), CloseCode> {
        let len = self.unread.min(self.input.len());
        self.unread -= len;
        let Some(mut inflater) = self.inflater.take() else {
            self.unmask(len, out);
            return Ok(());
        };
        self.unmask(len, &mut inflater.input);
        let complete = self.unread == 0 && !self.fragmented;
        if complete {
            inflater.end_input();
        }
        let before = out.len();
        inflater.inflate(out, budget).map_err(|_| CloseCode::Invalid)?;
        if inflater.inflated > self.max_frame_size {
            out.truncate(before);
            return Err(CloseCode::Size);
        }
        self.inflater = (!complete || *budget == 0).then_some(inflater);
        Ok(())
    }

    /// Whether [`decode`](Self::decode) has more payload, or the end of the stream, without further input.
    pub fn has_backlog(&self) -> bool {
        self.backlog
    }

    /// Whether one fragment of a compressed message is written, and another follows.
    pub fn is_between_fragments(&self) -> bool {
        self.uncompressed > 0 && self.frame.is_empty()
    }

    pub fn shrink(&mut self) {
        self.marked.shrink_to_fit();
        for buffer in [&mut self.input, &mut self.frame] {
            if buffer.is_empty() {
                *buffer = BytesMut::new();
            }
        }
    }

    fn unmask(&mut self, len: usize, out: &mut impl BufMut) {
        let mask = self.mask;
        let (words, rest) = self.input[..len].as_chunks_mut::<4>();
        words.iter_mut().for_each(|word| *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(mask)).to_ne_bytes());
        rest.iter_mut().zip(mask).for_each(|(byte, key)| *byte ^= key);
        self.mask.rotate_left(len % 4);
        out.put_slice(&self.input[..len]);
        self.input.advance(len);
    }

    /// Reads the header of a data frame, or a whole control frame. False if that needs more input.
    fn next_frame(&mut self) -> Result<bool, CloseCode> {
        let mut cursor = Cursor::new(&self.input[..]);
        let Some((header, len)) = FrameHeader::parse(&mut cursor).map_err(|_| CloseCode::Protocol)? else {
            return Ok(false);
        };
        let start = cursor.position() as usize;
        let len = usize::try_from(len).ok().filter(|len| *len <= self.max_frame_size).ok_or(CloseCode::Size)?;

        // paho-mqtt does not mask its pongs. Their payload is discarded anyway.
        let mask = header.mask.or((header.opcode == OpCode::Control(Control::Pong)).then_some([0; 4]));
        let compressible = self.deflate.is_some() && matches!(header.opcode, OpCode::Data(Data::Binary | Data::Text));
        let reserved = (header.rsv1 && !compressible) || header.rsv2 || header.rsv3;
        self.mask = mask.filter(|_| !reserved).ok_or(CloseCode::Protocol)?;

        match (header.opcode, self.fragmented) {
            (OpCode::Data(Data::Text), _) if !self.accepts_text => return Err(CloseCode::Unsupported),
            (OpCode::Data(Data::Binary | Data::Text), false) | (OpCode::Data(Data::Continue), true) => {
                self.input.advance(start);
                self.unread = len;
                self.fragmented = !header.is_final;
                if header.rsv1 {
                    self.inflater = Some(Inflater::new());
                }
            }
            (OpCode::Control(kind @ (Control::Ping | Control::Pong)), _) if header.is_final && len <= MAX_CONTROL => {
                if self.input.len() < start + len {
                    return Ok(false);
                }
                let mut payload = Vec::new();
                self.input.advance(start);
                self.unmask(len, &mut payload);
                if kind == Control::Ping {
                    self.control = Some((Control::Pong, payload));
                }
            }
            (OpCode::Control(Control::Close), _) => return Err(CloseCode::Normal),
            _ => return Err(CloseCode::Protocol),
        }
        Ok(true)
    }

    pub fn has_output(&self) -> bool {
        self.control.is_some() || !self.frame.is_empty()
    }

    /// Makes one message of all that was added to `output` since the last call.
    pub fn end_message(&mut self, output: &Egress, kind: MessageKind) {
        let len = output.len() - self.unwritten - self.uncompressed - self.marked_bytes;
        self.marked.push_back((len, kind));
        self.marked_bytes += len;
    }

    /// Writes once. Unless messages are marked, all output that waits when a message begins goes into that message.
    pub fn write(&mut self, carrier: &mut Carrier, output: &mut Egress) -> io::Result<usize> {
        if self.unwritten == 0 && self.frame.is_empty() {
            let waiting = output.len();
            self.begin_frame(output)?;
            while !self.marked.is_empty() && waiting - output.len() + self.unwritten < MAX_GATHERED {
                self.frame.put(Buf::take(&mut *output, std::mem::take(&mut self.unwritten)));
                self.begin_frame(output)?;
            }
        }
        let buffered = self.frame.len();
        let len = carrier.try_write_buf(&mut Buf::chain(&mut self.frame, Buf::take(output, self.unwritten)))?;
        self.unwritten -= len.saturating_sub(buffered);
        Ok(len)
    }

    fn begin_frame(&mut self, output: &mut Egress) -> io::Result<()> {
        let mut header = FrameHeader::default();
        let payload = if let Some((kind, payload)) = self.control.take() {
            header.opcode = OpCode::Control(kind);
            payload
        } else if self.uncompressed > 0 {
            header.opcode = OpCode::Data(Data::Continue);
            self.compress_fragment(&mut header, output)?
        } else {
            self.begin_message(&mut header, output)?
        };
        let len = payload.len() + self.unwritten;
        header.format(len as u64, &mut (&mut self.frame).writer()).map_err(io::Error::other)?;
        self.frame.extend_from_slice(&payload);
        Ok(())
    }

    fn begin_message(&mut self, header: &mut FrameHeader, output: &mut Egress) -> io::Result<Vec<u8>> {
        let marked = self.marked.pop_front().inspect(|(len, _)| self.marked_bytes -= len);
        let (len, kind) = marked.unwrap_or((output.len(), MessageKind::Binary));
        header.opcode = OpCode::Data(if kind == MessageKind::Text { Data::Text } else { Data::Binary });
        if len >= MIN_COMPRESSED && self.deflate.is_some_and(Deflate::may_compress) {
            header.rsv1 = true;
            self.uncompressed = len;
            return self.compress_fragment(header, output);
        }
        self.unwritten = len;
        Ok(Vec::new())
    }

    fn compress_fragment(&mut self, header: &mut FrameHeader, output: &mut Egress) -> io::Result<Vec<u8>> {
        let plain = output.copy_to_bytes(self.uncompressed.min(DEFLATE_STEP));
        self.uncompressed -= plain.len();
        header.is_final = self.uncompressed == 0;
        deflate::compress(&plain, header.is_final)
    }

    pub fn ping(&mut self) {
        self.control.get_or_insert((Control::Ping, Vec::new()));
    }

    pub fn close(&mut self, status: CloseStatus) {
        let code = self.failure.unwrap_or(match status {
            CloseStatus::Normal => CloseCode::Normal,
            CloseStatus::GoingAway => CloseCode::Away,
            CloseStatus::ProtocolError => CloseCode::Protocol,
        });
        self.control = Some((Control::Close, u16::from(code).to_be_bytes().to_vec()));
    }
}
