//! The network whose switch is the harness itself: how late, lost, doubled, corrupted and cut frames are.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use warren_jepsen::host::runs::RunIdLock;
use warren_jepsen::host::tap::TapNetwork;
use warren_jepsen::host::{Cut, Network, NetworkState, PathState, Shape, clean};

use crate::place::{Run, failing};

fn shaped(pairs: &[(usize, usize)], shape: Shape) -> NetworkState {
    let mut links = NetworkState::default();
    links.between.extend(pairs.iter().map(|pair| (*pair, PathState { cut: None, shape })));
    links
}

/// A program in Python at a node's place.
fn python(network: &TapNetwork, node: usize, script: &str) -> Command {
    let mut command = Command::new("python3");
    command.args(["-c", script]).stdout(Stdio::piped());
    network.enter(node, &mut command).unwrap();
    command
}

/// Replies to everything it is sent over TCP, until it is dropped.
struct Echo(Child);

impl Echo {
    fn start(network: &TapNetwork, node: usize) -> Echo {
        let script = format!(
            "import socket\ns = socket.create_server(('{}', 9000))\nprint('up', flush=True)\nc = s.accept()[0]\n\
             c.setsockopt(6, 1, 1)\nwhile b := c.recv(65536): c.sendall(b)",
            network.address(node)
        );
        let mut child = python(network, node, &script).spawn().unwrap();
        let mut line = [0; 3];
        io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut line).unwrap();
        Echo(child)
    }
}

impl Drop for Echo {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Milliseconds that each of twenty echoes takes from one node to another.
fn round_trips(network: &TapNetwork, from: usize, to: usize) -> Vec<f64> {
    let _echo = Echo::start(network, to);
    let script = format!(
        "import socket, time\nc = socket.create_connection(('{}', 9000))\nc.setsockopt(6, 1, 1)\nfor _ in range(20):\n  \
         began = time.monotonic()\n  c.sendall(b'x')\n  c.recv(1)\n  print((time.monotonic() - began) * 1000)",
        network.address(to)
    );
    let output = python(network, from, &script).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let times: Vec<f64> = text.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(times.len(), 20, "{:?}", output.status);
    times
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delay_of_20_ms_each_way_makes_a_round_trip_of_40() {
    let run = Run(RunIdLock::acquire().unwrap());
    let network = TapNetwork::create(run.0.run, 3).unwrap();
    let both = [(0, 1), (1, 0)];
    let delay = |ms| shaped(&both, Shape { delay: Duration::from_millis(ms), ..Shape::default() });
    network.apply(&delay(20)).await.unwrap();
    let middle = median(round_trips(&network, 0, 1));
    assert!(middle >= 36.0, "{middle} ms");

    let jitter = Shape { jitter: Duration::from_millis(40), ..Shape::default() };
    network.apply(&shaped(&both, jitter)).await.unwrap();
    let times = round_trips(&network, 0, 1);
    let spread = times.iter().fold(0.0, |a: f64, b| a.max(*b)) - times.iter().fold(f64::MAX, |a, b| a.min(*b));
    assert!(spread >= 15.0, "{spread} ms between slowest and quickest");

    // Another link is not delayed, or no echo would come within the hour.
    network.apply(&delay(3_600_000)).await.unwrap();
    round_trips(&network, 0, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn exactly_what_is_cut_fails_in_exactly_that_direction() {
    let run = Run(RunIdLock::acquire().unwrap());
    let network = TapNetwork::create(run.0.run, 5).unwrap();
    assert_eq!(failing(&network.probe().await.unwrap()), []);
    for how in [Cut::Drop, Cut::Reject] {
        let mut links = NetworkState::default();
        links.cut(0, 1, how);
        links.cut_both(2, 3, how);
        network.apply(&links).await.unwrap();
        assert_eq!(failing(&network.probe().await.unwrap()), [(0, 1), (2, 3), (3, 2)], "{how:?}");
    }
    let mut links = NetworkState::default();
    links.no_clients.insert(4);
    network.apply(&links).await.unwrap();
    let connect = |node| {
        TcpStream::connect_timeout(&SocketAddr::new(network.address(node), 7), Duration::from_millis(400)).is_ok()
    };
    assert!(TcpStream::connect((network.address(0), 7)).is_ok() && !connect(4));
    assert_eq!(failing(&network.probe().await.unwrap()), []);
    network.close().await.unwrap();
    assert!(!clean::links().unwrap().contains(&run.0.run.link()));
}

/// What arrives at one node of a thousand numbered datagrams from another one. The sender then repeats -1 as an end
/// mark, of which the receiver awaits so many that no datagram can still be under way.
fn datagrams(network: &TapNetwork, from: usize, to: usize) -> Vec<u32> {
    let hear = format!(
        "import socket\ns = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)\n\
         s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)\ns.bind(('{}', 9001))\n\
         print('up', flush=True)\nwhile (n := int(s.recv(100))) < 0: pass\nprint(n)\n\
         for _ in range(200):\n  while (n := int(s.recv(100))) >= 0: print(n)",
        network.address(to)
    );
    let mut listener = python(network, to, &hear).spawn().unwrap();
    let mut line = [0; 3];
    io::Read::read_exact(listener.stdout.as_mut().unwrap(), &mut line).unwrap();

    let say = format!(
        "import itertools, socket, time\ns = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)\n\
         for i in itertools.chain(range(1000), itertools.repeat(-1)):\n  \
         s.sendto(str(i).encode(), ('{}', 9001))\n  time.sleep(0.001)",
        network.address(to)
    );
    let mut sender = python(network, from, &say).spawn().unwrap();
    let output = listener.wait_with_output().unwrap();
    sender.kill().unwrap();
    sender.wait().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn frames_are_lost_doubled_overtaken_and_corrupted_as_often_as_asked_for() {
    let run = Run(RunIdLock::acquire().unwrap());
    let network = TapNetwork::create(run.0.run, 2).unwrap();
    let try_shape = async |shape| {
        network.apply(&shaped(&[(0, 1)], shape)).await.unwrap();
        datagrams(&network, 0, 1)
    };
    let all = try_shape(Shape::default()).await;
    assert_eq!(all, (0..1000).collect::<Vec<_>>());
    let lossy = try_shape(Shape { loss: 0.2, ..Shape::default() }).await.len();
    assert!((720..880).contains(&lossy), "{lossy} of 1,000 arrive");
    let doubled = try_shape(Shape { duplicate: 0.2, ..Shape::default() }).await.len();
    assert!((1120..1280).contains(&doubled), "{doubled} of 1,000 arrive");
    // Checksums find the corruption.
    let corrupted = try_shape(Shape { corrupt: 0.2, ..Shape::default() }).await.len();
    assert!((720..900).contains(&corrupted), "{corrupted} of 1,000 arrive");
    let overtaken = try_shape(Shape { reorder: 0.2, ..Shape::default() }).await;
    let late = overtaken.windows(2).filter(|pair| pair[0] > pair[1]).count();
    assert!(overtaken.len() == 1000 && (80..300).contains(&late), "{late} of {} are late", overtaken.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_switch_carries_bulk_traffic_intact() {
    let run = Run(RunIdLock::acquire().unwrap());
    let network = TapNetwork::create(run.0.run, 2).unwrap();
    let _echo = Echo::start(&network, 0);
    let at = SocketAddr::new(network.address(0), 9000);
    let mut client = TcpStream::connect(at).unwrap();
    let mut reader = client.try_clone().unwrap();
    let began = Instant::now();
    let bytes = 20 << 20;
    let writer = std::thread::spawn(move || client.write_all(&vec![7; bytes]).unwrap());
    let mut buffer = vec![0; bytes];
    io::Read::read_exact(&mut reader, &mut buffer).unwrap();
    writer.join().unwrap();
    let rate = bytes as f64 / (1 << 20) as f64 / began.elapsed().as_secs_f64();
    println!("{rate:.0} MiB/s there and back");
    assert!(buffer.iter().all(|byte| *byte == 7));
}
