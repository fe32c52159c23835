//! Encryption between hosts. Only a simulated network gives a unit test addresses other than loopback.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::io::AsyncWriteExt;
use warren_net::tcp::simulation::Network;
use warren_net::tcp::{self, TcpStream};
use warren_proto::peer::CallRequest;

use super::Encryption::{OnRequest, Preferred};
use super::dial::{DialError, Dialed, Reach};
use super::simulation_tests::{Node, PORT, run_until};
use super::tests::Echo;
use super::*;

/// On this port, the listener's host passes for a node that cannot encrypt.
const PLAIN_PORT: u16 = PORT + 1;

/// Stands in for the feature flag.
#[derive(Debug, Default)]
struct Flag(AtomicBool);

impl Introduction for Flag {
    fn version(&self) -> String {
        String::new()
    }

    fn handshake_payload(&self) -> Bytes {
        Bytes::new()
    }

    fn verify_handshake(&self, _: &str, _: &str, _: &[u8]) -> Result<(), Incompatibility> {
        Ok(())
    }

    fn requires_encryption(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn refused(&self, _: &str) {}
}

/// The dialer comes first in each array, and the listener second.
struct Pair {
    network: Network,
    nodes: [Node; 2],
    flags: [Arc<Flag>; 2],
}

impl Pair {
    fn start(encryption: [Encryption; 2]) -> Self {
        let network = Network::default();
        let flags: [Arc<Flag>; 2] = Default::default();
        let nodes = [0, 1].map(|index| {
            Node::configured(&network, ["a", "b"][index], index as u8 + 1, |config| {
                config.encryption = encryption[index];
                config.introduction = Some(flags[index].clone());
                config.previous_secret = Some(Bytes::from_static(b"the old secret"));
            })
        });
        nodes[1].transport.on_call(Arc::new(Echo));
        let listener = nodes[1].run(async { tcp::listen((nodes[1].ip, PLAIN_PORT).into()).unwrap() });
        nodes[1].runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(forward_plain_text(stream));
            }
        });
        Pair { network, nodes, flags }
    }

    fn enable_flag(&self, index: usize) {
        self.flags[index].0.store(true, Ordering::Relaxed);
    }

    /// Runs `work` on the dialer's host.
    fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let task = self.nodes[0].runtime.spawn(work);
        run_until(&self.network, &self.nodes.each_ref(), || task.is_finished());
        self.nodes[0].run(task).unwrap()
    }

    fn dial_as(&self, me: Identity, port: u16, secrets: &'static [&'static [u8]]) -> Result<Dialed, DialError> {
        let address = format!("b:{port}");
        self.run(async move {
            dial::over(|| dial::connect_tcp(&address), Reach::Direct, &address, secrets, &me, QUIET_KEEPALIVE).await
        })
    }

    fn dial(&self, port: u16) -> Result<Dialed, DialError> {
        self.dial_as(self.nodes[0].transport.inner.identity.clone(), port, &[b"the secret"])
    }

    fn carries_calls(&self, dialed: &Dialed) -> bool {
        let mut client = dialed.client.clone();
        self.run(async move { client.call(CallRequest { method: "who".into(), payload: Bytes::new() }).await.is_ok() })
    }
}

/// Answers a TLS handshake with other bytes, as release 0.10 does, and passes plain text on to the peer port.
async fn forward_plain_text(mut stream: TcpStream) -> std::io::Result<()> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    if first != *b"P" {
        return stream.write_all(&[0]).await;
    }
    tokio::io::copy_bidirectional(&mut stream, &mut tcp::connect(("b", PORT)).await?).await.map(drop)
}

#[test]
fn a_connection_is_plain_only_if_both_ends_allow_it() {
    // Whether TLS is used before the flag, and after it.
    for (encryption, expected) in [
        ([Preferred, Preferred], [true, true]),
        ([Preferred, OnRequest], [true, true]),
        ([OnRequest, Preferred], [false, true]),
        ([OnRequest, OnRequest], [false, false]),
    ] {
        let pair = Pair::start(encryption);
        let before = pair.dial(PORT).unwrap();
        pair.enable_flag(0);
        pair.enable_flag(1);
        let after = pair.dial(PORT).unwrap();
        assert_eq!([before.tls, after.tls], expected, "{encryption:?}");
        assert_eq!(pair.carries_calls(&before), before.tls == after.tls, "{encryption:?}");
        assert!(pair.carries_calls(&after), "{encryption:?}");
    }
}

#[test]
fn the_flag_at_either_end_ends_plain_text() {
    for index in [0, 1] {
        let pair = Pair::start([Preferred; 2]);
        let plain = pair.dial(PLAIN_PORT).unwrap();
        assert!(!plain.tls && pair.carries_calls(&plain));

        pair.enable_flag(index);
        assert!(!pair.carries_calls(&plain), "the open connection ends");
        assert!(pair.dial(PLAIN_PORT).is_err());
    }
}

#[test]
fn a_command_sends_plain_text_only_if_it_may() {
    let pair = Pair::start([Preferred; 2]);
    let dial = |tls, port| pair.dial_as(Identity::client(tls), port, &[b"the secret"]).map(|dialed| dialed.tls);
    assert!(dial(ClientTls::default(), PORT).unwrap());
    let refusal = dial(ClientTls::default(), PLAIN_PORT).unwrap_err();
    assert!(refusal.to_string().contains("WARREN_CTL_ALLOW_PLAINTEXT=true"), "{refusal}");
    assert!(!dial(ClientTls { certificates: None, encryption: Preferred }, PLAIN_PORT).unwrap());
}

#[test]
fn one_common_secret_opens_an_encrypted_connection() {
    let pair = Pair::start([Preferred; 2]);
    let me = &pair.nodes[0].transport.inner.identity;
    let dial = |secrets| pair.dial_as(me.clone(), PORT, secrets).map(|dialed| dialed.tls);
    assert!(dial(&[b"the old secret"]).unwrap());
    assert!(dial(&[b"another secret", b"the secret"]).unwrap());
    assert_eq!(dial(&[b"another secret"]).unwrap_err().to_string(), "authentication failed: wrong cluster secret");
}
