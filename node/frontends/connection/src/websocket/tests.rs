//! WebSocket under a protocol that names its own subprotocol.

use bytes::BufMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use warren_proto::egress::FrameSink;

use super::*;
use crate::transport::tests::{pair, receive};
use crate::{Framing, Transport};

async fn upgrade(transport: &mut Transport) -> std::io::Result<()> {
    transport.upgrade(Endpoint::new(&WebSocketSettings::default(), "web_amqp.allow_origins", &["amqp"])).await
}

fn request(subprotocols: &str) -> Vec<u8> {
    format!(
        "GET /ws HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         Sec-WebSocket-Protocol: {subprotocols}\r\n\r\n"
    )
    .into_bytes()
}

async fn response(client: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(client.read_u8().await.unwrap());
    }
    String::from_utf8(head).unwrap().to_ascii_lowercase()
}

/// A short binary frame from a client.
fn masked(payload: &[u8]) -> Vec<u8> {
    let mask = [1, 2, 3, 4];
    let mut frame = vec![0x82, 0x80 | payload.len() as u8];
    frame.extend(mask);
    frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, key)| byte ^ key));
    frame
}

#[tokio::test]
async fn amqp_runs_over_websocket_by_naming_its_subprotocol() {
    const HEADER: &[u8] = b"AMQP\x03\x01\x00\x00";
    let (mut transport, mut client) = pair().await;
    client.write_all(&[request("mqtt, amqp"), masked(&HEADER[..3])].concat()).await.unwrap();
    upgrade(&mut transport).await.unwrap();
    let response = response(&mut client).await;
    assert!(response.starts_with("http/1.1 101") && response.contains("sec-websocket-protocol: amqp\r\n"));
    assert_eq!(transport.framing(), Framing::WebSocket);

    client.write_all(&masked(&HEADER[3..])).await.unwrap();
    assert_eq!(&receive(&mut transport, HEADER.len()).await.unwrap()[..], HEADER);

    transport.output.buffer().put_slice(HEADER);
    let reading = async move {
        let mut frames = Vec::new();
        client.read_to_end(&mut frames).await.unwrap();
        frames
    };
    let (_, frames) = tokio::join!(transport.close(CloseStatus::GoingAway), reading);
    assert_eq!(frames, [&[0x82, 8][..], HEADER, &[0x88, 2], &1001_u16.to_be_bytes()].concat());
}

#[tokio::test]
async fn data_in_one_read_with_the_end_of_the_websocket_is_delivered_first() {
    const CLOSE: u8 = 0x88;
    const UNEXPECTED_TEXT: u8 = 0x81;
    for last_frame in [CLOSE, UNEXPECTED_TEXT] {
        let (mut transport, mut client) = pair().await;
        client.write_all(&request("amqp")).await.unwrap();
        upgrade(&mut transport).await.unwrap();
        response(&mut client).await;

        client.write_all(&[masked(b"publish"), vec![last_frame, 0x80, 0, 0, 0, 0]].concat()).await.unwrap();
        assert_eq!(&receive(&mut transport, 7).await.unwrap()[..], b"publish");

        // The client's socket stays open, and even a connection that does not read learns of the end.
        transport.readable(false).await.unwrap();
        assert!(receive(&mut transport, 1).await.is_err());
    }
}

#[tokio::test]
async fn output_keeps_the_message_boundaries_that_a_protocol_marks() {
    let (mut transport, mut client) = pair().await;
    client.write_all(&request("amqp")).await.unwrap();
    upgrade(&mut transport).await.unwrap();
    response(&mut client).await;
    for (payload, kind) in [("ab", MessageKind::Text), ("c", MessageKind::Binary)] {
        transport.output.buffer().put_slice(payload.as_bytes());
        transport.end_message(kind);
    }
    transport.flush().await.unwrap();
    let mut frames = [0; 7];
    client.read_exact(&mut frames).await.unwrap();
    assert_eq!(&frames, b"\x81\x02ab\x82\x01c");
}

#[tokio::test]
async fn a_client_that_offers_only_other_subprotocols_is_refused() {
    let (mut transport, mut client) = pair().await;
    client.write_all(&request("mqtt")).await.unwrap();
    assert!(upgrade(&mut transport).await.is_err());
    assert!(response(&mut client).await.starts_with("http/1.1 400"));
    assert_eq!(transport.framing(), Framing::Stream);
}

#[tokio::test]
async fn a_final_slash_makes_no_other_path() {
    for (path, status) in [("/ws/", 101), ("/ws/?id=1", 101), ("/ws/more", 404), ("/", 404)] {
        let (mut transport, mut client) = pair().await;
        let request = String::from_utf8(request("amqp")).unwrap().replacen("/ws", path, 1);
        client.write_all(request.as_bytes()).await.unwrap();
        assert_eq!(upgrade(&mut transport).await.is_ok(), status == 101, "{path}");
        assert!(response(&mut client).await.starts_with(&format!("http/1.1 {status}")), "{path}");
    }
}
