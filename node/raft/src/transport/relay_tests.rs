//! Transports whose links can be cut one by one.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use warren_proto::peer::RelayRequest;

use super::tests::{Echo, config, eventually, frame, free_address, number, proxy};
use super::*;

struct Mesh {
    nodes: Vec<Transport>,
    addresses: Vec<SocketAddr>,
    cuts: HashMap<(usize, usize), watch::Sender<bool>>,
    /// The last number that each node got on the queue lane.
    received: Vec<Arc<AtomicU64>>,
}

impl Mesh {
    async fn start(count: usize) -> Mesh {
        let names: Vec<String> = (0..count).map(|node| format!("n{node}@localhost")).collect();
        let addresses: Vec<SocketAddr> = names.iter().map(|_| free_address()).collect();
        let nodes: Vec<Transport> =
            names.iter().zip(&addresses).map(|(name, at)| Transport::start(config(name, *at)).unwrap()).collect();
        let mut cuts = HashMap::new();
        let mut received = Vec::new();
        for (from, node) in nodes.iter().enumerate() {
            let last = Arc::new(AtomicU64::new(0));
            received.push(last.clone());
            node.on_frame(Lane::Queue, Arc::new(move |_, frame| last.store(number(&frame), Ordering::Relaxed)));
            node.on_call(Arc::new(Echo));
            for to in (0..count).filter(|to| *to != from) {
                let cut = cuts.entry((from.min(to), from.max(to))).or_insert_with(|| watch::Sender::new(false));
                node.set_peer(nodes[to].me(), &names[to], &proxy(addresses[to], cut.subscribe()).await.to_string());
            }
        }
        Mesh { nodes, addresses, cuts, received }
    }

    fn set_cut(&self, link: (usize, usize), cut: bool) {
        self.cuts[&link].send_replace(cut);
    }

    /// Waits until `from` reaches `to` through exactly these relays, with frames and with calls.
    async fn assert_route(&self, from: usize, relays: &[usize], to: usize) {
        let sender = &self.nodes[from];
        let target = self.nodes[to].me();
        let relays: Vec<NodeId> = relays.iter().map(|relay| self.nodes[*relay].me()).collect();
        let sent = self.received[to].load(Ordering::Relaxed) + 1;
        println!("waiting until {from} reaches {to} through {relays:?}");
        loop {
            let _ = sender.send(target, Lane::Queue, frame(sent.to_le_bytes().to_vec()));
            let arrived = self.received[to].load(Ordering::Relaxed) == sent;
            if arrived
                && sender.is_up(target)
                && sender.relays_to(target) == relays
                && let Ok(replies) = sender.call(CallTarget::Node(target), "who", "", Duration::from_secs(2)).await
                && let Ok(caller) = replies.one().await
            {
                assert!(String::from_utf8_lossy(&caller).contains(&format!("n{from}@")), "the caller is not the relay");
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_link_is_relayed_and_is_direct_again_after_healing() {
    let mesh = Mesh::start(3).await;
    mesh.assert_route(0, &[], 2).await;
    mesh.set_cut((0, 2), true);
    mesh.assert_route(0, &[1], 2).await;
    mesh.assert_route(2, &[1], 0).await;
    mesh.set_cut((0, 2), false);
    mesh.assert_route(0, &[], 2).await;
    mesh.assert_route(2, &[], 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_ends_of_a_chain_reach_each_other_until_it_breaks() {
    let mesh = Mesh::start(4).await;
    [(0, 2), (0, 3), (1, 3)].into_iter().for_each(|link| mesh.set_cut(link, true));
    mesh.assert_route(0, &[1, 2], 3).await;
    mesh.assert_route(3, &[2, 1], 0).await;
    mesh.set_cut((2, 3), true);
    let last = mesh.nodes[3].me();
    eventually(|| mesh.nodes.iter().all(|node| !node.is_up(last) && node.relays_to(last).is_empty())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_route_back_through_the_caller_or_to_an_unknown_node_is_refused() {
    let mesh = Mesh::start(3).await;
    mesh.set_cut((0, 2), true);
    mesh.assert_route(0, &[1], 2).await;
    let grant = |caller, target: NodeId| {
        let reply = mesh.nodes[0].inner.grant_relay(caller, &RelayRequest { target: target.0, visited: Vec::new() });
        reply.map(|grant| grant.relays).map_err(|status| status.message().to_owned())
    };
    let [relay, target] = [1, 2].map(|node| mesh.nodes[node].me());
    eventually(|| grant(NodeId(7), target) == Ok(vec![relay.0])).await;
    eventually(|| grant(relay, target) == Err("the route is a loop".to_owned())).await;
    assert_eq!(grant(relay, NodeId(7)), Err("no route to the target".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_relayed_without_a_ticket_and_only_nodes_get_one() {
    let mesh = Mesh::start(2).await;
    mesh.assert_route(0, &[], 1).await;
    let mut forged = tokio::net::TcpStream::connect(mesh.addresses[0]).await.unwrap();
    forged.write_all(&[&relay::PREAMBLE[..], &[0; secret::NONCE_LEN]].concat()).await.unwrap();
    assert!(forged.read_u8().await.is_err(), "it is closed without a reply");

    let address = mesh.addresses[0].to_string();
    let client = Identity::client(ClientTls::default());
    let mut dialed = dial::tcp(&address, b"the secret", &client, QUIET_KEEPALIVE).await.unwrap();
    let refusal = dialed.client.relay(RelayRequest { target: mesh.nodes[1].me().0, visited: Vec::new() }).await;
    assert_eq!(refusal.unwrap_err().code(), tonic::Code::PermissionDenied);
}
