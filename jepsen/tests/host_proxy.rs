//! The network of proxies, which needs no rights: what is held back, refused, late and slow.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use warren_jepsen::host::proxy::ProxyNetwork;
use warren_jepsen::host::runs::RunIdLock;
use warren_jepsen::host::{Ability, Cut, Network, NetworkState, PathState, Shape, Wanted, open};
use warren_jepsen::options::{DiskKind, NetKind};

use crate::place::{Run, failing};

fn network(nodes: usize) -> (Run, ProxyNetwork) {
    let run = Run(RunIdLock::acquire().unwrap());
    let network = ProxyNetwork::create(run.0.run, nodes).unwrap();
    (run, network)
}

/// Both ends of a connection that one node made to another.
fn connection(network: &ProxyNetwork, from: usize, to: usize) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind((network.address(to), 0)).unwrap();
    let near = TcpStream::connect(network.between(from, to, listener.local_addr().unwrap().port())).unwrap();
    let (far, _) = listener.accept().unwrap();
    for end in [&near, &far] {
        end.set_nodelay(true).unwrap();
    }
    (near, far)
}

/// Only this read has a timeout, which a busy machine cannot turn into a failure.
fn is_silent(stream: &mut TcpStream) -> bool {
    stream.set_read_timeout(Some(Duration::from_millis(400))).unwrap();
    let read = stream.read(&mut [0]);
    stream.set_read_timeout(None).unwrap();
    read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

fn hears(stream: &mut TcpStream, text: &[u8]) -> bool {
    let mut heard = vec![0; text.len()];
    stream.read_exact(&mut heard).is_ok() && heard == text
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_what_is_cut_fails_in_exactly_that_direction() {
    let (_run, network) = network(3);
    assert_eq!(failing(&network.probe().await.unwrap()), []);
    for how in [Cut::Drop, Cut::Reject] {
        let mut links = NetworkState::default();
        links.cut(0, 1, how);
        network.apply(&links).await.unwrap();
        assert_eq!(failing(&network.probe().await.unwrap()), [(0, 1)], "{how:?}");
        links.cut_both(1, 2, how);
        network.apply(&links).await.unwrap();
        assert_eq!(failing(&network.probe().await.unwrap()), [(0, 1), (1, 2), (2, 1)], "{how:?}");
    }
    network.apply(&NetworkState::default()).await.unwrap();
    // What earlier probes left behind arrives now and is not taken for this one.
    assert_eq!(failing(&network.probe().await.unwrap()), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cut_holds_back_one_direction_and_its_end_delivers_what_was_held_back() {
    let (_run, network) = network(2);
    let (mut near, mut far) = connection(&network, 0, 1);
    let mut links = NetworkState::default();
    links.cut(0, 1, Cut::Drop);
    network.apply(&links).await.unwrap();
    near.write_all(b"there").unwrap();
    far.write_all(b"back").unwrap();
    assert!(is_silent(&mut far) && hears(&mut near, b"back"));
    network.apply(&NetworkState::default()).await.unwrap();
    assert!(hears(&mut far, b"there"));
    // Who dials during a cut reaches nobody until it is over.
    network.apply(&links).await.unwrap();
    let listener = TcpListener::bind((network.address(1), 0)).unwrap();
    listener.set_nonblocking(true).unwrap();
    let _dialled = TcpStream::connect(network.between(0, 1, listener.local_addr().unwrap().port())).unwrap();
    std::thread::sleep(Duration::from_millis(200));
    assert!(listener.accept().is_err());
    network.apply(&NetworkState::default()).await.unwrap();
    listener.set_nonblocking(false).unwrap();
    listener.accept().unwrap();
    // An end is passed on as what was sent is.
    drop(near);
    assert_eq!(far.read(&mut [0]).unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_refused_or_reset_is_told() {
    let (_run, network) = network(3);
    let (mut near, mut far) = connection(&network, 0, 1);
    let (mut other, mut end) = connection(&network, 0, 2);
    let mut links = NetworkState::default();
    links.cut(1, 0, Cut::Reject);
    network.apply(&links).await.unwrap();
    let is_reset = |stream: &mut TcpStream| {
        stream.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset)
    };
    // The other direction works until something comes back.
    near.write_all(b"there").unwrap();
    assert!(hears(&mut far, b"there"));
    far.write_all(b"back").unwrap();
    assert!(is_reset(&mut near) && is_reset(&mut far));
    for _ in 0..20 {
        let mut refused = TcpStream::connect(network.between(1, 0, 9)).unwrap();
        assert!(is_reset(&mut refused));
    }
    assert!(is_silent(&mut other));
    network.reset_connections(2).await.unwrap();
    assert!(is_reset(&mut other) && is_reset(&mut end));
    let (mut near, mut far) = connection(&network, 0, 2);
    near.write_all(b"again").unwrap();
    assert!(hears(&mut far, b"again"));
}

#[tokio::test(flavor = "multi_thread")]
async fn delay_and_bandwidth_are_as_asked_for() {
    let (_run, network) = network(2);
    let (mut near, mut far) = connection(&network, 0, 1);
    let mut links = NetworkState::default();
    let shape = Shape { delay: Duration::from_millis(100), ..Shape::default() };
    links.between.insert((0, 1), PathState { cut: None, shape });
    network.apply(&links).await.unwrap();
    let began = Instant::now();
    near.write_all(b"late").unwrap();
    assert!(hears(&mut far, b"late"));
    assert!(began.elapsed() >= Duration::from_millis(90), "{:?}", began.elapsed());
    let mut links = NetworkState::default();
    links.bandwidth.insert(1, 4_000_000);
    network.apply(&links).await.unwrap();
    let began = Instant::now();
    let writer = std::thread::spawn(move || far.write_all(&[0; 500_000]));
    let mut heard = vec![1; 500_000];
    near.read_exact(&mut heard).unwrap();
    writer.join().unwrap().unwrap();
    // One second, by the rate.
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
    assert!(!network.can(Ability::Loss) && !network.can(Ability::CutClients));
    links.no_clients.insert(0);
    assert_eq!(network.apply(&links).await.unwrap_err().kind(), io::ErrorKind::Unsupported);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_rights_has_proxies_and_directories() {
    let directory = tempfile::tempdir().unwrap();
    let wanted = Wanted { net: NetKind::Proxy, disk: DiskKind::Dir, nodes: 2, directory: directory.path().to_owned() };
    let host = open(&wanted).await.unwrap();
    assert_eq!((host.net, host.disk, host.disks.len()), ("proxy", "dir", 2));
    assert!(host.can(Ability::Cut) && !host.can(Ability::PowerLoss));
    let data = host.disks[1].directory();
    assert!(data.canonicalize().unwrap().starts_with(directory.path().canonicalize().unwrap()));
    // Room for a socket's name, however long the path of the results is.
    assert!(data.as_os_str().len() < 40, "{data:?}");
    host.close().await.unwrap();
    assert!(!host.run.directory().exists());
}
