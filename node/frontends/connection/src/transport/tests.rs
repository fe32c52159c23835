//! The transport over a pair of local sockets.

use futures_util::FutureExt as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use warren_proto::egress::FrameSink;

use super::time_slice::TURN_BYTES;
use super::*;

const OPTIONS: TransportOptions = TransportOptions {
    min_read: 2 << 10,
    max_read: 128 << 10,
    read_headroom: 2,
    large_frame: 128 << 10,
    close_timeout: Duration::from_secs(60),
};

/// A transport, and its client.
pub(crate) async fn pair() -> (Transport, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let socket = Socket::new(listener.accept().await.unwrap().0).unwrap();
    (Transport::new(socket, &OPTIONS), client)
}

/// Takes `len` bytes of input.
pub(crate) async fn receive(transport: &mut Transport, len: usize) -> io::Result<BytesMut> {
    transport.receive(|input| (input.len() >= len).then(|| input.split_to(len))).await
}

#[tokio::test]
async fn a_connection_yields_once_after_a_turn_of_input() {
    let (mut transport, mut client) = pair().await;
    tokio::spawn(async move { client.write_all(&vec![0; TURN_BYTES]).await });
    while transport.input.len() < TURN_BYTES {
        transport.exchange(true).await.unwrap();
    }
    let mut yields = || tokio::task::unconstrained(transport.cooperate()).now_or_never().is_none();
    assert_eq!([yields(), yields()], [true, false]);
}

#[test]
fn the_read_size_follows_the_traffic_within_its_bounds() {
    let mut size = OPTIONS.min_read;
    for _ in 0..20 {
        size = OPTIONS.next_read_size(size, size, size);
    }
    assert_eq!(size, OPTIONS.max_read);
    assert_eq!(OPTIONS.next_read_size(size, size / 4, size / 4), size, "only the room kept this read small");
    assert_eq!(OPTIONS.next_read_size(size, 10, size), size / 2);
    for _ in 0..20 {
        size = OPTIONS.next_read_size(size, 10, size);
    }
    assert_eq!(size, OPTIONS.min_read);
}

#[tokio::test]
async fn a_client_whose_input_waited_during_a_stall_is_not_lost() {
    let timeout = Duration::from_secs(10);
    let stall = |transport: &mut Transport| transport.last_read -= timeout * 2;
    let (mut transport, mut client) = pair().await;
    assert!(!transport.confirm_silence(timeout));

    for _ in 0..2 {
        client.write_all(b"beat").await.unwrap();
        stall(&mut transport);
        assert!(!transport.confirm_silence(timeout));
        assert!(!transport.confirm_silence(timeout), "the grace period has only begun");
        receive(&mut transport, 4).await.unwrap();
    }

    stall(&mut transport);
    assert!(!transport.confirm_silence(timeout));
    transport.last_read -= timeout;
    assert!(transport.confirm_silence(timeout), "a silent client gets one grace period");
}

#[tokio::test]
async fn shrinking_frees_an_empty_input_and_keeps_a_partial_frame() {
    let (mut transport, mut client) = pair().await;
    client.write_all(b"wholepart").await.unwrap();
    transport.receive(|input| (input.len() == 9).then(|| input.split_to(5))).await.unwrap();
    transport.shrink();
    assert_eq!(&receive(&mut transport, 4).await.unwrap()[..], b"part");
    transport.shrink();
    assert_eq!(transport.input.capacity(), 0);
    assert_eq!(transport.traffic().received.load(Relaxed), 9);
}

#[tokio::test]
async fn what_follows_a_large_frame_does_not_share_its_memory() {
    let (mut transport, _client) = pair().await;
    let len = 16 * OPTIONS.large_frame;
    transport.input.resize(len, 1);
    transport.input.extend_from_slice(b"next");
    let large = transport.input.split_to(len).freeze();
    transport.took(len);
    assert_eq!(&transport.input[..], b"next");
    assert!(large.is_unique());
}

#[tokio::test]
async fn replies_do_not_pile_up_for_a_client_that_does_not_read() {
    const REQUESTS: usize = 1 << 16;
    let (mut transport, _client) = pair().await;
    transport.input.resize(REQUESTS, 0);
    while let Some(request) = receive(&mut transport, 1).now_or_never() {
        request.unwrap();
        transport.output.buffer().put_bytes(0, 1024);
        assert!(transport.output.len() <= MAX_UNSENT_BEFORE_LOGIN + 1024);
    }
    assert!(!transport.input.is_empty());
}

#[tokio::test]
async fn the_last_output_arrives_although_input_is_unread() {
    let (mut transport, mut client) = pair().await;
    client.write_all(b"never parsed").await.unwrap();
    let output = Bytes::from(vec![7; 8 << 20]);
    transport.output.put_body(&output);
    let reading = async move {
        let mut all = Vec::new();
        client.read_to_end(&mut all).await.unwrap();
        all
    };
    let (linger, received) = tokio::join!(transport.close(CloseStatus::Normal), reading);
    assert_eq!(linger, Linger::Ended);
    assert!(received == output);
}

#[tokio::test]
async fn a_muted_transport_discards_output_and_reads_to_the_end() {
    let (mut transport, mut client) = pair().await;
    client.write_all(b"last").await.unwrap();
    drop(client);
    transport.mute();
    transport.output.buffer().put_slice(b"unwanted");
    assert_eq!(transport.try_write().unwrap(), 0);
    assert!(transport.output.is_empty());
    assert_eq!(&receive(&mut transport, 4).await.unwrap()[..], b"last");
    assert_eq!(receive(&mut transport, 1).await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
}

#[tokio::test]
async fn urgent_bytes_pass_held_output_and_a_released_socket_keeps_its_input() {
    let (mut transport, mut client) = pair().await;
    client.write_all(b"ab").await.unwrap();
    receive(&mut transport, 1).await.unwrap();

    transport.output.buffer().put_slice(b"held");
    transport.writable().await.unwrap();
    assert_eq!(transport.try_write_ahead(b"pong ").unwrap(), 5);
    transport.flush().await.unwrap();

    transport.release_socket();
    let mut received = String::new();
    client.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "pong held");
    assert_eq!(transport.try_read().unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert_eq!(transport.input, b"b"[..]);
}
