//! Networks of namespaces: what is cut is cut, what is not works, and nothing stays behind.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use warren_jepsen::host::netns::NetnsNetwork;
use warren_jepsen::host::runs::{RunId, RunIdLock};
use warren_jepsen::host::{Cut, Network, NetworkState, Wanted, clean, open};
use warren_jepsen::options::{DiskKind, NetKind};

use crate::place::{Run, failing};

/// What is left of a run: namespaces, links, mounts, images behind loop devices.
fn left(run: RunId) -> Vec<String> {
    let of_run = |name: &String| RunId::of(name) == Some(run);
    let mut left: Vec<String> = clean::namespaces().unwrap().into_iter().filter(of_run).collect();
    left.extend(clean::links().unwrap().into_iter().filter(of_run));
    left.extend(clean::mounts(run).unwrap().into_iter().map(|(at, _)| at.display().to_string()));
    let images = clean::backing_files().unwrap();
    left.extend(
        images.iter().filter(|image| image.starts_with(run.directory())).map(|image| image.display().to_string()),
    );
    left.extend(run.directory().exists().then(|| run.directory().display().to_string()));
    left
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_of_five_nodes_leave_nothing_behind() {
    let directory = tempfile::tempdir().unwrap();
    let wanted = Wanted { net: NetKind::Netns, disk: DiskKind::Ext4, nodes: 5, directory: directory.path().to_owned() };
    for _ in 0..std::env::var("WARREN_TEST_ROUNDS").map_or(3, |rounds| rounds.parse().unwrap()) {
        let host = open(&wanted).await.unwrap();
        let run = host.run;
        assert_eq!(failing(&host.network.probe().await.unwrap()), []);
        // Five namespaces, that of the bridge, a link, mounts and images of five disks, the directory.
        assert_eq!(left(run).len(), 5 + 1 + 1 + 5 + 5 + 1);
        let mut node = Command::new("sleep");
        host.network.enter(2, node.arg("60").current_dir(host.disks[2].directory())).unwrap();
        let mut node = node.spawn().unwrap();
        host.close().await.unwrap();
        assert!(!node.wait().unwrap().success(), "a process of the run was not ended");
        assert_eq!(left(run), Vec::<String>::new());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_what_is_cut_fails_in_exactly_that_direction() {
    let run = Run(RunIdLock::acquire().unwrap());
    let network = NetnsNetwork::create(run.0.run, 3).unwrap();
    for how in [Cut::Drop, Cut::Reject] {
        let mut links = NetworkState::default();
        links.cut(0, 1, how);
        let began = Instant::now();
        network.apply(&links).await.unwrap();
        println!("{how:?} took {:?}", began.elapsed());
        assert_eq!(failing(&network.probe().await.unwrap()), [(0, 1)], "{how:?}");
        links.cut_both(1, 2, how);
        network.apply(&links).await.unwrap();
        assert_eq!(failing(&network.probe().await.unwrap()), [(0, 1), (1, 2), (2, 1)], "{how:?}");
        TcpStream::connect((network.address(1), 7)).expect("clients are not cut off");
    }
    network.apply(&NetworkState::default()).await.unwrap();
    assert_eq!(failing(&network.probe().await.unwrap()), []);
    let mut links = NetworkState::default();
    links.no_clients.insert(1);
    network.apply(&links).await.unwrap();
    let client = TcpStream::connect_timeout(&SocketAddr::new(network.address(1), 7), Duration::from_millis(500));
    assert!(client.is_err());
    assert_eq!(failing(&network.probe().await.unwrap()), []);
    links.between.entry((0, 1)).or_default().shape.delay = Duration::from_millis(1);
    assert_eq!(network.apply(&links).await.unwrap_err().kind(), std::io::ErrorKind::Unsupported);
}

/// A process at a node's place that connects to another node's and says how it went, and after how long.
fn connect_from(network: &NetnsNetwork, from: usize, to: usize) -> (String, Duration) {
    let mut command = Command::new("bash");
    command.args(["-c", &format!("exec 3<>/dev/tcp/{}/7", network.address(to))]);
    network.enter(from, &mut command).unwrap();
    let began = Instant::now();
    let output = command.output().unwrap();
    (String::from_utf8_lossy(&output.stderr).into_owned(), began.elapsed())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_that_refuse_each_other_get_connection_refused() {
    let run = Run(RunIdLock::acquire().unwrap());
    let network = NetnsNetwork::create(run.0.run, 2).unwrap();
    assert_eq!(connect_from(&network, 0, 1).0, "");
    let mut links = NetworkState::default();
    links.cut_both(0, 1, Cut::Reject);
    network.apply(&links).await.unwrap();
    for (from, to) in [(0, 1), (1, 0)] {
        let (reply, took) = connect_from(&network, from, to);
        assert!(reply.contains("refused"), "{reply} after {took:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn loss_bandwidth_and_resets_have_their_effects() {
    let run = Run(RunIdLock::acquire().unwrap());
    let network = NetnsNetwork::create(run.0.run, 2).unwrap();
    let listener = TcpListener::bind((run.0.run.harness(), 0)).unwrap();
    let at = listener.local_addr().unwrap();
    let mut links = NetworkState::default();
    links.bandwidth.insert(0, 4_000_000);
    network.apply(&links).await.unwrap();
    let script = format!("head -c 1000000 /dev/zero >/dev/tcp/{}/{}", at.ip(), at.port());
    let mut command = Command::new("bash");
    network.enter(0, command.args(["-c", &script])).unwrap();
    let began = Instant::now();
    let mut child = command.spawn().unwrap();
    let (mut stream, _) = listener.accept().unwrap();
    let bytes = std::io::copy(&mut stream, &mut std::io::sink()).unwrap();
    let took = began.elapsed().as_secs_f64();
    child.wait().unwrap();
    // Two seconds, by the rate.
    assert!(bytes == 1_000_000 && took >= 1.6, "{bytes} bytes took {took} s");

    let mut links = NetworkState::default();
    links.between.entry((0, 1)).or_default().shape.loss = 0.5;
    network.apply(&links).await.unwrap();
    let mut ping = Command::new("bash");
    let target = network.address(1);
    // One datagram each: what the filter counts as dropped is what was lost.
    ping.args(["-c", &format!("for i in $(seq 400); do echo x >/dev/udp/{target}/9; done")]);
    network.enter(0, &mut ping).unwrap();
    assert!(ping.status().unwrap().success());
    let mut count = Command::new("iptables");
    network.enter(1, count.args(["-nvxL", "INPUT"])).unwrap();
    let table = String::from_utf8(count.output().unwrap().stdout).unwrap();
    let dropped = table.lines().find(|line| line.contains("statistic")).unwrap();
    let dropped: u32 = dropped.split_whitespace().next().unwrap().parse().unwrap();
    assert!((140..260).contains(&dropped), "{dropped} of 400 lost");
    network.apply(&NetworkState::default()).await.unwrap();

    let mut client = TcpStream::connect((network.address(1), 7)).unwrap();
    network.reset_connections(1).await.unwrap();
    println!("waiting for the reset");
    while client.write(b"x").is_ok() {
        std::thread::sleep(Duration::from_millis(50));
    }
}
