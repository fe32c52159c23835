//! Two hosts on a simulated network, through the interface that the node uses.

use std::io::ErrorKind;
use std::pin::pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::state::WINDOW;
use super::*;
use crate::tcp::{self, TcpListener, TcpStream};
use crate::{Handler, ListenerOptions, Socket};

const A: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const B: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

/// Polls once.
fn poll<T>(future: impl Future<Output = T>) -> Poll<T> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

/// The result of something that must not wait.
fn now<T>(future: impl Future<Output = T>) -> T {
    let Poll::Ready(result) = poll(future) else { panic!("it waits") };
    result
}

/// The network, host `a`, and a listener at `b:1`.
fn hosts() -> (Network, Arc<Host>, TcpListener) {
    let network = Network::default();
    let a = Host::new(1);
    let b = Host::new(2);
    network.attach(&a, "a", A);
    network.attach(&b, "b", B);
    let _entered = b.enter();
    let listener = tcp::listen_dual_stack((Ipv4Addr::UNSPECIFIED, 1).into(), 1).unwrap();
    (network, a, listener)
}

/// The network and the ends of a connection from `a` to `b`.
fn connected() -> (Network, TcpStream, TcpStream) {
    let (network, a, listener) = hosts();
    let _entered = a.enter();
    let client = now(tcp::connect("b:1")).unwrap();
    let (server, peer) = now(listener.accept()).unwrap();
    assert_eq!((peer, peer.ip()), (client.local_addr().unwrap(), A));
    (network, client, server)
}

fn read(stream: &TcpStream) -> Result<Vec<u8>, ErrorKind> {
    let mut buffer = Vec::with_capacity(WINDOW);
    stream.try_read_buf(&mut buffer).map(|_| buffer).map_err(|error| error.kind())
}

#[test]
fn a_detached_host_sends_nothing_more() {
    let (network, mut client, server) = connected();
    now(client.write_all(b"alive")).unwrap();

    network.detach(A);
    assert_eq!(now(client.write_all(b"dead")).unwrap_err().kind(), ErrorKind::BrokenPipe);
    drop(client);

    assert_eq!(read(&server), Ok(b"alive".to_vec()));
    assert_eq!(read(&server), Ok(Vec::new()));
}

#[test]
fn connecting_fails_without_a_name_a_host_or_a_listener() {
    let (_network, a, listener) = hosts();
    let _entered = a.enter();
    let failure = |address: &str| now(tcp::connect(address)).unwrap_err().kind();
    assert_eq!(failure("c:1"), ErrorKind::NotFound);
    assert_eq!(failure("192.0.2.3:1"), ErrorKind::HostUnreachable);
    assert_eq!(failure("b:2"), ErrorKind::ConnectionRefused);
    assert_eq!(failure("localhost:1"), ErrorKind::ConnectionRefused);
    drop(listener);
    assert_eq!(failure("b:1"), ErrorKind::ConnectionRefused);
}

#[test]
fn a_full_backlog_makes_the_next_client_wait() {
    let (_network, a, listener) = hosts();
    let _entered = a.enter();
    let _first = now(tcp::connect("b:1")).unwrap();
    let mut second = pin!(tcp::connect("b:1"));
    assert!(poll(&mut second).is_pending());
    let _accepted = now(listener.accept()).unwrap();
    let second = now(second).unwrap();
    drop(listener);
    assert_eq!(read(&second), Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_writer_waits_for_a_reader_that_is_a_window_behind() {
    let (_network, client, server) = connected();
    assert_eq!(client.try_write(&vec![7; WINDOW + 1]).unwrap(), WINDOW);
    assert_eq!(client.try_write(b"x").unwrap_err().kind(), ErrorKind::WouldBlock);
    assert!(poll(client.writable()).is_pending());
    assert_eq!(server.try_read(&mut [0; 2]).unwrap(), 2);
    now(client.writable()).unwrap();
    assert_eq!(client.try_write(b"xyz").unwrap(), 2);
}

#[test]
fn delayed_segments_keep_their_order() {
    let (network, client, server) = connected();
    network.set_delay(A, B, Duration::from_millis(10));
    client.try_write(b"slow").unwrap();
    network.set_delay(A, B, Duration::ZERO);
    client.try_write(b" fast").unwrap();
    network.advance(Duration::from_millis(9));
    assert_eq!(read(&server), Err(ErrorKind::WouldBlock));
    network.advance(Duration::from_millis(1));
    assert_eq!(now(server.peek(&mut [0; 4])).unwrap(), 4);
    assert_eq!(read(&server).unwrap(), b"slow fast");
}

#[test]
fn a_staggered_connection_waits_in_one_direction() {
    let (network, client, server) = connected();
    network.stagger(A, B, || Duration::from_millis(10));
    client.try_write(b"held").unwrap();
    server.try_write(b"free").unwrap();
    network.advance(Duration::from_millis(9));
    assert_eq!((read(&server), read(&client).unwrap()), (Err(ErrorKind::WouldBlock), b"free".to_vec()));
    network.advance(Duration::from_millis(1));
    assert_eq!(read(&server).unwrap(), b"held");
}

#[test]
fn a_cut_holds_one_direction_back_until_it_is_healed() {
    let (network, client, server) = connected();
    network.cut(A, B);
    client.try_write(b"held").unwrap();
    server.try_write(b"free").unwrap();
    assert_eq!(read(&client).unwrap(), b"free");
    drop(client);
    assert_eq!(read(&server), Err(ErrorKind::WouldBlock));
    network.heal(A, B);
    assert_eq!(read(&server).unwrap(), b"held");
    assert_eq!(read(&server).unwrap(), b"");
}

#[test]
fn a_reset_loses_what_is_in_flight_and_fails_both_ends() {
    let (network, client, server) = connected();
    network.cut(A, B);
    client.try_write(b"lost").unwrap();
    network.reset(B, A);
    network.heal(A, B);
    assert_eq!(read(&server), Err(ErrorKind::ConnectionReset));
    assert!(crate::is_reset(&client.try_write(b"x").unwrap_err()));
}

#[test]
fn closing_with_unread_input_resets_the_connection() {
    let (_network, client, server) = connected();
    client.try_write(b"unread").unwrap();
    let mut client = Socket::new(client).unwrap();
    assert!(poll(client.closed()).is_pending());
    drop(server);
    now(client.closed()).unwrap();
    assert_eq!(client.try_read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test(start_paused = true)]
async fn a_listener_echoes_many_windows_on_a_host_without_a_network() {
    let _entered = Host::new(1).enter();
    let listener = crate::Listener::bind((Ipv4Addr::LOCALHOST, 0).into(), ListenerOptions::default()).unwrap();
    let address = listener.local_addr().unwrap();
    listener.serve(Handler::new(|socket: Socket| async move {
        let (mut from, mut to) = tokio::io::split(socket);
        tokio::io::copy(&mut from, &mut to).await.unwrap();
    }));
    let mut client = tcp::connect(address).await.unwrap();
    let sent = (0..=250).collect::<Vec<u8>>().repeat(WINDOW / 50);
    let mut received = Vec::new();
    let (mut from, mut to) = client.split();
    let write = async {
        to.write_all(&sent).await?;
        to.shutdown().await
    };
    tokio::try_join!(write, from.read_to_end(&mut received)).unwrap();
    assert!(received == sent);
}

#[test]
fn a_narrow_link_delivers_at_its_rate_and_in_order() {
    let (network, mut client, server) = connected();
    let sent: Vec<u8> = (0..4_000_u32).map(|n| n as u8).collect();
    network.set_bandwidth(A, B, NonZeroU32::new(1_500));
    now(client.write_all(&sent)).unwrap();

    for arrived in [1_500, 3_000, 4_000] {
        assert_eq!(network.bytes_received(B), arrived);
        network.advance(Duration::from_secs(1));
    }
    assert_eq!(read(&server), Ok(sent));
}
