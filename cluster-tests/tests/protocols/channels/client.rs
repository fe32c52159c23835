//! A blocking client with one channel that reads only when told to. Client libraries read in the background.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use warren_cluster_tests::Node;
use warren_proto::amqp091::*;

/// Bounds every wait, so that a deadlock fails the test.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The smallest that a server has to accept.
const FRAME_MAX: u32 = 4096;

/// Reads the next method, which must be of that kind.
macro_rules! expect {
    ($client:expr, $kind:ident) => {
        match $client.read() {
            Method::$kind(method) => method,
            other => panic!("expected {}, got {other:?}", stringify!($kind)),
        }
    };
}

pub fn name(text: &str) -> ShortStr {
    ShortStr::truncated(text)
}

pub struct Client {
    pub socket: TcpStream,
    input: BytesMut,
}

impl Client {
    /// Connects as a user whose password is its name.
    pub fn connect(node: &Node, user: &str) -> Client {
        let mut socket = TcpStream::connect(("127.0.0.1", node.amqp_port())).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.set_write_timeout(Some(TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.write_all(&HEADER_0_9_1).unwrap();
        let mut client = Client { socket, input: BytesMut::new() };
        let greeting = expect!(client, ConnectionStart).server_properties;
        assert!(
            !greeting.iter().any(|(_, value)| matches!(value, FieldValue::I64(_))),
            "Perl cannot read {greeting:?}"
        );
        let capabilities = FieldTable::new().with("consumer_cancel_notify", true);
        expect!(
            client.send(ConnectionStartOk {
                client_properties: FieldTable::new().with("capabilities", capabilities),
                mechanism: name("PLAIN"),
                response: format!("\0{user}\0{user}").into(),
                locale: name("en_US"),
            }),
            ConnectionTune
        );
        client.send(ConnectionTuneOk { channel_max: 1, frame_max: FRAME_MAX, heartbeat: 0 });
        expect!(client.send(ConnectionOpen { virtual_host: name("/"), ..Default::default() }), ConnectionOpenOk);
        expect!(client.send(ChannelOpen::default()), ChannelOpenOk);
        client
    }

    pub fn send(&mut self, method: impl Into<Method>) -> &mut Self {
        let method = method.into();
        let mut out = BytesMut::new();
        method.write_frame(u16::from(method.ids().0 != ConnectionOpen::IDS.0), &mut out);
        self.socket.write_all(&out).unwrap();
        self
    }

    /// The next method. Content is skipped.
    pub fn read(&mut self) -> Method {
        loop {
            match FrameLimits::new(FRAME_MAX).decode(&mut self.input).unwrap() {
                Some(frame) if frame.kind == FrameKind::Method => return Method::decode(&frame.payload).unwrap(),
                Some(_) => {}
                None => {
                    let mut buffer = [0; 1 << 16];
                    let count = self.socket.read(&mut buffer).expect("the server replies");
                    assert_ne!(count, 0, "the server closed the socket");
                    self.input.extend_from_slice(&buffer[..count]);
                }
            }
        }
    }

    pub fn declare(&mut self, queue: &str, kind: &str) {
        let arguments = FieldTable::new().with("x-queue-type", kind);
        self.send(QueueDeclare { queue: name(queue), durable: true, arguments, ..Default::default() });
        expect!(self, QueueDeclareOk);
    }

    /// A passive declare. Fails if a delivery arrives before its reply.
    pub fn stats(&mut self, queue: &str) -> QueueDeclareOk {
        expect!(self.send(QueueDeclare { queue: name(queue), passive: true, ..Default::default() }), QueueDeclareOk)
    }

    pub fn publish(&mut self, queue: &str, count: usize, size: usize) {
        self.publish_with(queue, count, size, &Properties::default());
    }

    pub fn publish_with(&mut self, queue: &str, count: usize, size: usize, properties: &Properties) {
        let block = properties.to_bytes();
        let body = Bytes::from(vec![0; size]);
        let mut out = BytesMut::new();
        BasicPublish { routing_key: name(queue), ..Default::default() }.write_frame(1, &mut out);
        write_content(
            &mut out,
            OutgoingContent { channel: 1, frame_max: FRAME_MAX, properties: verbatim(&block), body: &body },
        );
        for _ in 0..count {
            self.socket.write_all(&out).expect("the server reads");
        }
    }

    pub fn qos(&mut self, prefetch_count: u16, global: bool) {
        expect!(self.send(BasicQos { prefetch_size: 0, prefetch_count, global }), BasicQosOk);
    }

    /// Consumes with the queue's name as the tag.
    pub fn consume(&mut self, queue: &str) {
        self.send(BasicConsume { queue: name(queue), consumer_tag: name(queue), ..Default::default() });
        expect!(self, BasicConsumeOk);
    }

    pub fn cancel(&mut self, tag: &str) -> &mut Self {
        self.send(BasicCancel { consumer_tag: name(tag), nowait: false })
    }

    /// Reads so many deliveries, none of them a redelivery.
    pub fn deliveries(&mut self, count: usize) {
        for _ in 0..count {
            assert!(!expect!(self, BasicDeliver).redelivered);
        }
    }
}
