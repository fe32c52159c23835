//! A network whose switch is this process: every frame passes through it, and can be late, lost, doubled or corrupted
//! there.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use nix::poll::{PollFd, PollFlags, ppoll};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::runs::RunId;
use super::spaces::Spaces;
use super::{Ability, Cut, Network, NetworkState, NodeIndex, PathState, Probes, clean, sys, tool};

/// What the switch, and with it the rest of the namespaces, can do.
const ABILITIES: [Ability; 7] = [
    Ability::Cut,
    Ability::CutClients,
    Ability::Reject,
    Ability::Loss,
    Ability::Bandwidth,
    Ability::Delay,
    Ability::Disorder,
];
/// Longest frame: an Ethernet header, a tag and 1,500 bytes.
const FRAME: usize = 1518;
/// Length of an Ethernet header.
const HEADER: usize = 14;
/// Frames that may be under way. With 1,500 bytes each, that is as much as 100 MB/s for 200 ms; more are lost, as in
/// any switch.
const QUEUE: usize = 16_384;
/// Frames read from one port before the others have their turn.
const TURN: usize = 64;
/// How long the switch sleeps at most, so that it notices when it is to end.
const SLEEP: Duration = Duration::from_millis(50);
/// How long a frame is held back that others are to overtake, beside its delay.
const REORDER_DELAY: Duration = Duration::from_millis(10);

/// A namespace for each node with a TAP device in it, and a thread that carries frames between them.
pub struct TapNetwork {
    spaces: Spaces,
    wires: Arc<Wires>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// What the switch is told.
#[derive(Default)]
struct Wires {
    links: Mutex<Arc<NetworkState>>,
    ends: AtomicBool,
}

impl TapNetwork {
    /// Makes a network for so many nodes.
    pub fn create(run: RunId, nodes: usize) -> io::Result<TapNetwork> {
        Spaces::create(run, nodes)?;
        let mut lines = String::new();
        let mut ports = Vec::new();
        for node in 0..nodes {
            let tap = run.tap(node);
            let space = run.namespace(node);
            let mac = mac(node + 1);
            ports.push(sys::open_tap(&tap)?);
            let _ = writeln!(lines, "link set {tap} address {mac}\nlink set {tap} netns {space} name eth0");
        }
        let link = run.link();
        let own_mac = mac(nodes + 1);
        ports.push(sys::open_tap(&link)?);
        let _ = writeln!(lines, "link set {link} address {own_mac}\naddr add {}/24 dev {link}", run.harness());
        let _ = writeln!(lines, "link set {link} up");
        // Nobody has to ask for an address: with one direction cut the reply would not come, and the other would fail
        // too.
        let mut known = String::new();
        for node in 0..nodes {
            let neighbour = format!("neigh replace {} lladdr {} nud permanent dev", run.address(node), mac(node + 1));
            let _ = writeln!(known, "{neighbour} eth0");
            let _ = writeln!(lines, "{neighbour} {link}");
        }
        let _ = writeln!(known, "neigh replace {} lladdr {own_mac} nud permanent dev eth0", run.harness());
        tool::ip(None, &lines)?;
        let wires = Arc::new(Wires::default());
        let switch = Switch::new(ports, wires.clone(), u64::from(run.0))?;
        // Before the places are opened: the kernel sends its first frames at once.
        let thread = std::thread::Builder::new().name("switch".to_owned()).spawn(move || switch.run())?;
        let spaces = Spaces::open(run, nodes, &known)?;
        Ok(TapNetwork { spaces, wires, thread: Mutex::new(Some(thread)) })
    }

    fn end(&self) {
        self.wires.ends.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take() {
            let _ = thread.join();
        }
    }
}

impl Drop for TapNetwork {
    fn drop(&mut self) {
        self.end();
    }
}

/// The hardware address of a port, from 1: one that nobody's real hardware has.
fn mac(port: usize) -> String {
    format!("02:77:6a:00:00:{port:02x}")
}

/// A frame on its way.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Underway {
    due: Instant,
    /// Of frames that are due at once, those that came first go first.
    number: u64,
    port: usize,
    frame: Vec<u8>,
}

struct Switch {
    ports: Vec<File>,
    wires: Arc<Wires>,
    random: ChaCha8Rng,
    queue: BinaryHeap<Reverse<Underway>>,
    number: u64,
    /// When the last frame of each pair of ports is due, which later ones do not overtake by jitter alone.
    last: Vec<Vec<Instant>>,
}

impl Switch {
    fn new(ports: Vec<File>, wires: Arc<Wires>, seed: u64) -> io::Result<Switch> {
        use nix::fcntl::{FcntlArg, OFlag, fcntl};
        for port in &ports {
            fcntl(port.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        }
        let last = vec![vec![Instant::now(); ports.len()]; ports.len()];
        let random = ChaCha8Rng::seed_from_u64(seed);
        Ok(Switch { ports, wires, random, queue: BinaryHeap::new(), number: 0, last })
    }

    fn run(mut self) {
        let mut frame = [0; FRAME];
        while !self.wires.ends.load(Ordering::Relaxed) {
            self.wait();
            for from in 0..self.ports.len() {
                for _ in 0..TURN {
                    let Ok(length) = (&self.ports[from]).read(&mut frame) else { break };
                    if length >= HEADER {
                        // Look the links up for each frame, or a frame could cross a link that has just been cut.
                        let links = self.wires.links.lock().unwrap_or_else(PoisonError::into_inner).clone();
                        self.take(from, &frame[..length], &links);
                    }
                }
            }
            self.deliver();
        }
    }

    /// Waits until a frame comes or is due.
    fn wait(&self) {
        let due = self.queue.peek().map_or(SLEEP, |Reverse(first)| first.due.saturating_duration_since(Instant::now()));
        let mut ports: Vec<PollFd> =
            self.ports.iter().map(|port| PollFd::new(port.as_fd(), PollFlags::POLLIN)).collect();
        // Whatever it replies, the ports are looked at.
        let _ = ppoll(&mut ports, Some(due.min(SLEEP).into()), None);
    }

    /// Takes in a frame: for one port, or for all others if it is for everybody.
    fn take(&mut self, from: usize, frame: &[u8], links: &NetworkState) {
        let everybody = frame[0] & 1 == 1;
        let target = usize::from(frame[5]).wrapping_sub(1);
        for to in (0..self.ports.len()).filter(|to| *to != from && (everybody || *to == target)) {
            let harness = self.ports.len() - 1;
            if [from, to].contains(&harness) {
                if !links.no_clients.contains(&from) && !links.no_clients.contains(&to) {
                    self.send(from, to, frame, &PathState::default());
                }
            } else {
                self.send(from, to, frame, &links.link(from, to));
            }
        }
    }

    /// Sends a frame from one port to another, as their link is.
    fn send(&mut self, from: usize, to: usize, frame: &[u8], link: &PathState) {
        // Refusing is the filters' task, who can reply.
        if link.cut == Some(Cut::Drop) || self.happens(link.shape.loss) {
            return;
        }
        let mut frame = frame.to_vec();
        if self.happens(link.shape.corrupt) && frame.len() > HEADER {
            let bit = self.random.next_u32() as usize % ((frame.len() - HEADER) * 8);
            frame[HEADER + bit / 8] ^= 1 << (bit % 8);
        }
        let jitter = link.shape.jitter.mul_f64(f64::from(self.random.next_u32()) / f64::from(u32::MAX));
        let mut due = (Instant::now() + link.shape.delay + jitter).max(self.last[from][to]);
        if self.happens(link.shape.reorder) {
            due += REORDER_DELAY;
        } else {
            self.last[from][to] = due;
        }
        if self.happens(link.shape.duplicate) {
            self.queue(due, to, frame.clone());
        }
        self.queue(due, to, frame);
    }

    fn queue(&mut self, due: Instant, port: usize, frame: Vec<u8>) {
        if self.queue.len() < QUEUE {
            self.number += 1;
            self.queue.push(Reverse(Underway { due, number: self.number, port, frame }));
        }
    }

    fn deliver(&mut self) {
        let now = Instant::now();
        while self.queue.peek().is_some_and(|Reverse(first)| first.due <= now) {
            if let Some(Reverse(frame)) = self.queue.pop() {
                // A device that is down or has no room takes none.
                let _ = (&self.ports[frame.port]).write(&frame.frame);
            }
        }
    }

    fn happens(&mut self, probability: f64) -> bool {
        probability > 0.0 && f64::from(self.random.next_u32()) < probability * f64::from(u32::MAX)
    }
}

/// What the filters of the namespaces are to do beside the switch: what has to get a reply, and the rate of what is
/// sent.
fn for_filters(links: &NetworkState) -> NetworkState {
    let refused = links.between.iter().filter(|(_, link)| link.cut == Some(Cut::Reject));
    let mut own = NetworkState { bandwidth: links.bandwidth.clone(), ..NetworkState::default() };
    refused.for_each(|((from, to), _)| own.cut(*from, *to, Cut::Reject));
    own
}

#[async_trait]
impl Network for TapNetwork {
    fn can(&self, ability: Ability) -> bool {
        ABILITIES.contains(&ability)
    }

    fn address(&self, node: NodeIndex) -> IpAddr {
        self.spaces.run.address(node)
    }

    fn between(&self, _from: NodeIndex, to: NodeIndex, port: u16) -> SocketAddr {
        SocketAddr::new(self.address(to), port)
    }

    fn enter(&self, node: NodeIndex, command: &mut Command) -> io::Result<()> {
        self.spaces.enter(node, command);
        Ok(())
    }

    async fn apply(&self, links: &NetworkState) -> io::Result<()> {
        links.must_be_within(|ability| self.can(ability))?;
        *self.wires.links.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(links.clone());
        self.spaces.apply(&for_filters(links)).await
    }

    async fn probe(&self) -> io::Result<Probes> {
        self.spaces.prober.probe().await
    }

    async fn reset_connections(&self, node: NodeIndex) -> io::Result<()> {
        self.spaces.reset_connections(node).await
    }

    async fn close(&self) -> io::Result<()> {
        self.end();
        let run = self.spaces.run;
        tool::aside(move || clean::remove_network(run)).await
    }
}
