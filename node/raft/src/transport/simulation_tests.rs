//! Two transports on a simulated network, in virtual time. Their runtimes have no I/O driver.

use std::net::IpAddr;

use bytes::Bytes;
use tokio::runtime::{Builder, Runtime};
use warren_env::simulation::Host;
use warren_net::tcp::simulation::{NameServer, Network};

use super::tests::{config, frame, number};
use super::*;

const STEP: Duration = Duration::from_millis(1);
pub(super) const PORT: u16 = 25672;
/// Steps after which a test gives up.
const MAX_STEPS: usize = 60_000;

pub(super) struct Node {
    pub ip: IpAddr,
    pub transport: Transport,
    received: Arc<Mutex<Vec<u64>>>,
    host: Arc<Host>,
    pub runtime: Runtime,
}

impl Node {
    /// Starts a node that dials `peer`. It does not encrypt, because TLS draws random numbers that no seed controls.
    fn start(network: &Network, name: &str, last_byte: u8, peer: &str) -> Self {
        let node = Node::configured(network, name, last_byte, |config| config.encryption = Encryption::OnRequest);
        let peer_name = format!("node@{peer}");
        node.run(async { node.transport.set_peer(NodeId::of_name(&peer_name), &peer_name, &format!("{peer}:{PORT}")) });
        node
    }

    /// Starts a node without peers.
    pub(super) fn configured(
        network: &Network,
        name: &str,
        last_byte: u8,
        change: impl FnOnce(&mut TransportConfig),
    ) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let _in_runtime = runtime.enter();
        let host = Host::new(last_byte.into());
        let ip = IpAddr::from([192, 0, 2, last_byte]);
        let _entered = host.enter();
        network.attach(&host, name, ip);
        let mut config = config(&format!("node@{name}"), (ip, PORT).into());
        change(&mut config);
        let transport = Transport::start(config).unwrap();
        let received = Arc::new(Mutex::new(Vec::new()));
        for lane in Lane::ALL {
            let numbers = received.clone();
            transport.on_frame(lane, Arc::new(move |_, frame| numbers.lock().push(number(&frame))));
        }
        Node { ip, transport, received, host, runtime }
    }

    pub(super) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let _entered = self.host.enter();
        self.runtime.block_on(work)
    }

    fn sees(&self, other: &Node) -> bool {
        self.transport.is_up(other.transport.me())
    }
}

/// Advances the nodes and the network in step until `done`.
pub(super) fn run_until(network: &Network, nodes: &[&Node], done: impl Fn() -> bool) {
    for _ in 0..MAX_STEPS {
        if done() {
            return;
        }
        nodes.iter().for_each(|node| node.run(async { tokio::time::sleep(STEP).await }));
        network.advance(STEP);
    }
    panic!("it never happened");
}

fn pair() -> (Network, Node, Node) {
    let network = Network::default();
    let a = Node::start(&network, "a", 1, "b");
    let b = Node::start(&network, "b", 2, "a");
    network.set_delay(a.ip, b.ip, 5 * STEP);
    network.set_delay(b.ip, a.ip, 2 * STEP);
    run_until(&network, &[&a, &b], || a.sees(&b) && b.sees(&a));
    (network, a, b)
}

#[test]
fn frames_cross_a_simulated_network_in_order() {
    let (network, a, b) = pair();
    for n in 0..100_u64 {
        let mut payload = n.to_le_bytes().to_vec();
        payload.resize(10_000, 0);
        a.run(async { a.transport.send(b.transport.me(), Lane::Append, frame(payload)).unwrap() });
    }
    run_until(&network, &[&a, &b], || b.received.lock().len() == 100);
    assert_eq!(*b.received.lock(), (0..100).collect::<Vec<_>>());
}

#[test]
fn a_peer_is_down_behind_a_cut_and_after_a_crash() {
    let (network, a, b) = pair();
    network.cut(b.ip, a.ip);
    run_until(&network, &[&a, &b], || !a.sees(&b));
    network.heal(b.ip, a.ip);
    run_until(&network, &[&a, &b], || a.sees(&b) && b.sees(&a));
    let crashed = b.transport.me();
    drop(b);
    run_until(&network, &[&a], || a.run(async { a.transport.has_exited(crashed) }));
}

/// Runs the nodes until `done`, and returns the milliseconds that this took.
fn time_until(network: &Network, nodes: &[&Node], done: impl Fn(u64) -> bool) -> u64 {
    let steps = std::cell::Cell::new(0);
    run_until(network, nodes, || done(steps.replace(steps.get() + 1)));
    steps.get() - 1
}

/// Two nodes that have had no traffic for three seconds and `extra_ms`.
fn idle_pair(extra_ms: u64) -> (Network, Node, Node) {
    let (network, a, b) = pair();
    time_until(&network, &[&a, &b], |ms| ms == 3000 + extra_ms);
    (network, a, b)
}

#[test]
fn idle_nodes_send_two_heartbeats_a_second_and_a_new_notice_at_once() {
    let (network, a, b) = idle_pair(0);
    let remote = a.transport.inner.remote(b.transport.me()).unwrap();
    let beats = || remote.heard.load(std::sync::atomic::Ordering::Relaxed);
    let (mut events, before) = (a.transport.events(), beats());
    time_until(&network, &[&a, &b], |ms| ms == 5000);
    assert!((9..=11).contains(&(beats() - before)), "{}", beats() - before);

    let before = beats();
    run_until(&network, &[&a, &b], || beats() > before);
    b.run(async { b.transport.set_notice(2) });
    let took_ms = time_until(&network, &[&a, &b], |_| a.transport.notices() == [(b.transport.me(), Some(2))]);
    assert!(took_ms < 20, "{took_ms}");

    time_until(&network, &[&a, &b], |ms| ms == 3000);
    assert!(events.try_recv().is_err(), "a change of pace neither suspects a peer nor breaks a lane");
}

#[test]
fn a_peer_that_froze_while_idle_is_suspected_within_half_a_second_of_the_first_frame() {
    for phase_ms in (0..500).step_by(100) {
        let (network, a, b) = idle_pair(phase_ms);
        a.run(async { a.transport.send(b.transport.me(), Lane::Append, frame(vec![0; 8])).unwrap() });
        let took_ms = time_until(&network, &[&a], |_| !a.sees(&b));
        assert!((350..530).contains(&took_ms), "{took_ms} ms in phase {phase_ms}");
    }
}

#[test]
fn retained_frames_arrive_once_and_in_order_whichever_direction_breaks() {
    let (network, a, b) = pair();
    let sent = std::cell::Cell::new(0_u64);
    // One retained frame for each step, and between them others, which must not upset the count.
    let send = || {
        a.run(async {
            let payload = sent.replace(sent.get() + 1).to_le_bytes().to_vec();
            assert!(a.transport.send_retained(b.transport.me(), payload.into()));
            let _ = a.transport.send(b.transport.me(), Lane::Queue, frame(u64::MAX.to_le_bytes().to_vec()));
        });
        sent.get()
    };
    for (from, to) in [(a.ip, b.ip), (b.ip, a.ip)] {
        let start = sent.get();
        run_until(&network, &[&a, &b], || send() == start + 1500);
        network.cut(from, to);
        run_until(&network, &[&a, &b], || send() == start + 5500);
        assert_eq!(a.transport.status(b.transport.me()), PeerStatus::Suspected);
        let unacknowledged = 4000 * prost::Message::encoded_len(&frame(vec![0; 8]));
        assert!(a.transport.retained_bytes(b.transport.me()) >= unacknowledged);
        network.heal(from, to);
    }

    let outbox = a.transport.inner.remote(b.transport.me()).unwrap().lanes[Lane::Queue.number()].clone();
    run_until(&network, &[&a, &b], || outbox.waiting() == 0);
    assert_eq!(a.transport.retained_bytes(b.transport.me()), 0);
    b.received.lock().retain(|number| *number != u64::MAX);
    assert_eq!(*b.received.lock(), (0..sent.get()).collect::<Vec<_>>());
}

#[test]
fn what_waits_for_a_peer_that_is_away_is_bounded_and_given_up() {
    let network = Network::default();
    let a = Node::start(&network, "a", 1, "b");
    let b = NodeId::of_name("node@b");
    let takes = |to, lane, bytes| a.run(async { a.transport.send(to, lane, frame(vec![0; bytes])).is_ok() });
    assert!(!takes(NodeId::of_name("node@c"), Lane::Append, 8), "an unknown peer has no lane");

    let taken = (0..100).take_while(|_| takes(b, Lane::Append, 1 << 20)).count();
    assert!((63..100).contains(&taken), "{taken}");
    assert!(takes(b, Lane::Control, 8));

    a.run(async { tokio::time::sleep(Duration::from_millis(3500)).await });
    assert!(!takes(b, Lane::Control, 8));
    assert_eq!(a.transport.inner.remote(b).unwrap().lanes[Lane::Control.number()].waiting(), 0);
}

#[test]
fn a_queue_request_that_waits_for_a_redial_is_dropped_once_its_peer_is_suspected() {
    let (network, a, b) = pair();
    let peer = b.transport.me();
    let lane = a.transport.inner.remote(peer).unwrap().lanes[Lane::Queue.number()].clone();
    run_until(&network, &[&a, &b], || lane.is_open());

    network.cut(a.ip, b.ip);
    network.cut(b.ip, a.ip);
    network.reset(a.ip, b.ip);
    run_until(&network, &[&a, &b], || !lane.is_open());
    a.run(async {
        assert!(a.transport.send(peer, Lane::Queue, frame(1_u64.to_le_bytes().to_vec())).is_ok());
        assert!(a.transport.send_retained(peer, 2_u64.to_le_bytes().to_vec().into()));
    });
    run_until(&network, &[&a, &b], || !a.sees(&b));

    network.heal(a.ip, b.ip);
    network.heal(b.ip, a.ip);
    run_until(&network, &[&a, &b], || lane.waiting() == 0);
    assert_eq!(*b.received.lock(), [2]);
}

#[test]
fn windows_follow_the_round_trip_of_a_link_that_carries_data() {
    let (network, a, b) = pair();
    for (one_way, scales) in [(50, 16..=16), (10, 4..=6), (1, 1..=2)] {
        network.set_delay(a.ip, b.ip, one_way * STEP);
        network.set_delay(b.ip, a.ip, one_way * STEP);
        run_until(&network, &[&a, &b], || {
            a.run(async { assert!(a.transport.send(b.transport.me(), Lane::Append, frame(vec![0; 8])).is_ok()) });
            scales.contains(&a.transport.window_scale())
        });
        assert!(b.transport.window_scale() < 4, "the idle direction is not measured");
    }
}

#[test]
fn peers_reconnect_while_the_name_server_fails_or_is_silent() {
    for delay in [Duration::ZERO, Duration::from_secs(3_600)] {
        let (network, a, b) = pair();
        network.set_name_server(NameServer { delay, fails: true });
        network.cut(a.ip, b.ip);
        network.cut(b.ip, a.ip);
        network.reset(a.ip, b.ip);
        run_until(&network, &[&a, &b], || !a.sees(&b) && !b.sees(&a));

        network.heal(a.ip, b.ip);
        network.heal(b.ip, a.ip);
        a.transport.enable_metadata_lane();
        let remote = a.transport.inner.remote(b.transport.me()).unwrap();
        run_until(&network, &[&a, &b], || a.sees(&b) && b.sees(&a) && remote.lanes.iter().all(|lane| lane.is_open()));
    }
}

#[test]
fn a_peer_that_has_moved_is_found_through_a_slow_name_server() {
    let (network, a, b) = pair();
    network.set_name_server(NameServer { delay: Duration::from_secs(5), fails: false });
    let peer = b.transport.me();
    drop(b);
    run_until(&network, &[&a], || !a.transport.has_route(peer));

    let moved = Node::start(&network, "b", 3, "a");
    run_until(&network, &[&a, &moved], || a.transport.has_route(peer));
}

#[test]
fn a_refusal_at_an_address_that_may_be_outdated_is_no_exit() {
    for delay in [Duration::ZERO, Duration::from_secs(8)] {
        let (network, a, b) = pair();
        network.set_name_server(NameServer { delay, fails: true });
        let peer = b.transport.me();
        drop(b);

        let now = || a.run(async { tokio::time::Instant::now() });
        let until = now() + Duration::from_secs(5);
        run_until(&network, &[&a], || now() >= until);
        assert!(!a.transport.is_gone(peer));

        network.set_name_server(NameServer::default());
        run_until(&network, &[&a], || a.run(async { a.transport.has_exited(peer) }));
    }
}

#[test]
fn a_lookup_outlives_the_call_that_gave_up_on_it() {
    let network = Network::default();
    network.set_name_server(NameServer { delay: Duration::from_secs(5), fails: false });
    let a = Node::start(&network, "a", 1, "nobody");
    let b = Node::start(&network, "b", 2, "nobody");

    let transport = a.transport.clone();
    let calling = a.runtime.spawn(async move {
        loop {
            let target = CallTarget::Address(format!("b:{PORT}"));
            match transport.call(target, "hello", Bytes::new(), Duration::from_secs(2)).await {
                Err(CallError::TimedOut(_) | CallError::Unreachable(_)) => tokio::time::sleep(STEP).await,
                // The other node serves no calls, but it has replied.
                Ok(_) | Err(_) => return,
            }
        }
    });
    run_until(&network, &[&a, &b], || calling.is_finished());
    a.run(calling).unwrap();
}

#[test]
fn the_name_of_a_connected_peer_is_reported_while_it_does_not_resolve() {
    let (network, a, b) = pair();
    network.set_name_server(NameServer { fails: true, ..NameServer::default() });
    run_until(&network, &[&a, &b], || !a.transport.unresolved_hosts().is_empty());
    assert!(a.transport.unresolved_hosts().contains_key("b"));
    assert!(a.sees(&b));

    network.set_name_server(NameServer::default());
    run_until(&network, &[&a, &b], || a.transport.unresolved_hosts().is_empty());
}
