//! AMQP 1.0 frames on the shared transport.

use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::time::timeout;
use warren_connection::{Transport, TransportOptions};
use warren_proto::amqp10::{Frame, FrameError, FrameKind, Performative};

use super::End;

/// How long the client may take to reply to `close`. Shorter than a drain or a shutdown waits.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

pub const OPTIONS: TransportOptions = TransportOptions {
    min_read: 2 << 10,
    max_read: 128 << 10,
    read_headroom: 2,
    // No frame needs special treatment as a large one, because a large message comes in many frames.
    large_frame: usize::MAX,
    close_timeout: Duration::from_secs(1),
};

pub async fn flush(transport: &mut Transport) -> Result<(), End> {
    transport.flush().await.map_err(End::Lost)
}

/// Takes the complete frames that have arrived, and returns the error of a bad one behind them.
pub fn take_frames(input: &mut BytesMut, max_size: u32) -> (Bytes, Result<(), FrameError>) {
    let mut rest = &input[..];
    let result = loop {
        match Frame::read(&mut rest, FrameKind::Amqp, max_size) {
            Ok(Some(_)) => {}
            end => break end.map(drop),
        }
    };
    (input.split_to(input.len() - rest.len()).freeze(), result)
}

pub async fn read_protocol_header(transport: &mut Transport) -> Result<BytesMut, End> {
    transport.receive(|input| (input.len() >= 8).then(|| input.split_to(8))).await.map_err(End::Lost)
}

/// Reads the body of the next frame that has one.
pub async fn read_frame(transport: &mut Transport, kind: FrameKind, max_size: u32) -> Result<Vec<u8>, End> {
    let body = transport.receive(|input| take_body(input, kind, max_size).transpose()).await;
    Ok(body.map_err(End::Lost)??)
}

fn take_body(input: &mut BytesMut, kind: FrameKind, max_size: u32) -> Result<Option<Vec<u8>>, FrameError> {
    loop {
        let mut rest = &input[..];
        let body = Frame::read(&mut rest, kind, max_size)?.map(|frame| frame.body.to_vec());
        input.advance(input.len() - rest.len());
        if !body.as_ref().is_some_and(Vec::is_empty) {
            return Ok(body);
        }
    }
}

/// Discards frames up to the client's `close`, for a bounded time. Each is shown to `discarded`.
pub async fn await_close(transport: &mut Transport, max_size: u32, mut discarded: impl FnMut(&Performative<'_>)) {
    let discard = async {
        while let Ok(body) = read_frame(transport, FrameKind::Amqp, max_size).await {
            match Performative::decode(&body) {
                Ok((Performative::Close(_), _)) => return,
                Ok((performative, _)) => discarded(&performative),
                Err(_) => {}
            }
        }
    };
    let _ = timeout(CLOSE_TIMEOUT, discard).await;
}
