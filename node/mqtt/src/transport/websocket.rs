//! WebSocket frames (RFC 6455) as a byte stream.
//!
//! Frame boundaries mean nothing to MQTT, so payloads are passed on as they arrive. tungstenite reads and writes the
//! headers; its `WebSocket` would buffer whole messages, and keep those buffers while the connection is idle.

use std::io::{self, Cursor};

use bytes::{Buf, BufMut, BytesMut};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};
use warren_net::Socket;
use warren_proto::amqp091::Egress;
use warren_proto::mqtt::Reason;

/// The largest payload of a control frame.
const MAX_CONTROL: usize = 125;

#[derive(Default)]
pub struct WebSocket {
    pub input: BytesMut,
    max_frame_size: usize,
    /// Payload bytes of the current incoming frame that are still to come, and their mask.
    unread: usize,
    mask: [u8; 4],
    /// The next data frame must be a continuation.
    fragmented: bool,
    /// The rest of the current outgoing frame: these bytes, then `unwritten` bytes of output.
    header: BytesMut,
    unwritten: usize,
    /// The next control frame. A newer one replaces it, which bounds the replies to a flood of pings.
    control: Option<(Control, Vec<u8>)>,
    failure: Option<CloseCode>,
}

impl WebSocket {
    pub fn new(max_frame_size: usize) -> Self {
        WebSocket { max_frame_size, ..WebSocket::default() }
    }

    /// Moves the payload of binary frames from `input` to `out`.
    pub fn decode(&mut self, out: &mut BytesMut) -> io::Result<()> {
        loop {
            let len = self.unread.min(self.input.len());
            self.unmask(len, out);
            self.unread -= len;
            match self.next_frame() {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(code) => {
                    self.failure = Some(code);
                    return Err(io::Error::other(format!("WebSocket closed with status {code}")));
                }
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
        self.mask = mask.filter(|_| !(header.rsv1 || header.rsv2 || header.rsv3)).ok_or(CloseCode::Protocol)?;
        match (header.opcode, self.fragmented) {
            (OpCode::Data(Data::Binary), false) | (OpCode::Data(Data::Continue), true) => {
                self.input.advance(start);
                (self.unread, self.fragmented) = (len, !header.is_final);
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
            (OpCode::Data(Data::Text), _) => return Err(CloseCode::Unsupported),
            _ => return Err(CloseCode::Protocol),
        }
        Ok(true)
    }

    pub fn has_output(&self) -> bool {
        self.control.is_some() || !self.header.is_empty()
    }

    /// Writes once. All output that waits when a frame begins goes into that frame.
    pub fn write(&mut self, socket: &mut Socket, output: &mut Egress) -> io::Result<usize> {
        if self.unwritten == 0 && self.header.is_empty() {
            if let Some((kind, payload)) = self.control.take() {
                self.begin_frame(OpCode::Control(kind), payload.len())?;
                self.header.extend_from_slice(&payload);
            } else {
                self.unwritten = output.len();
                self.begin_frame(OpCode::Data(Data::Binary), output.len())?;
            }
        }
        let header_len = self.header.len();
        let len = super::write(socket, &mut Buf::chain(&mut self.header, Buf::take(output, self.unwritten)))?;
        self.unwritten -= len.saturating_sub(header_len);
        Ok(len)
    }

    fn begin_frame(&mut self, opcode: OpCode, len: usize) -> io::Result<()> {
        let header = FrameHeader { opcode, ..FrameHeader::default() };
        header.format(len as u64, &mut (&mut self.header).writer()).map_err(io::Error::other)
    }

    pub fn ping(&mut self) {
        self.control.get_or_insert((Control::Ping, Vec::new()));
    }

    pub fn close(&mut self, reason: Reason) {
        let code = self.failure.unwrap_or(match reason {
            Reason::SUCCESS
            | Reason::SESSION_TAKEN_OVER
            | Reason::KEEP_ALIVE_TIMEOUT
            | Reason::ADMINISTRATIVE_ACTION => CloseCode::Normal,
            Reason::SERVER_SHUTTING_DOWN => CloseCode::Away,
            _ => CloseCode::Protocol,
        });
        self.control = Some((Control::Close, u16::from(code).to_be_bytes().to_vec()));
    }
}
