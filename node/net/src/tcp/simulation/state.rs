//! All connections of a network, and how segments move between their ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::task::Waker;
use std::time::Duration;

/// Bytes that one end may have sent and the other not yet read.
pub(super) const WINDOW: usize = 256 << 10;
/// Bytes that pass a narrow link at once.
const PACKET_BYTES: usize = 1500;
/// A narrow link makes up for this much idle time, so that its rate does not depend on the steps of the clock.
const BURST: Duration = Duration::from_millis(10);
/// Ports that nobody asked for are taken from here upwards.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// Indexes of a connection's two ends.
const CLIENT: usize = 0;
const SERVER: usize = 1;

/// A host's address and a port.
pub(super) type Port = (IpAddr, u16);

/// The maps are ordered, so that a seed decides the order of deliveries.
#[derive(Default)]
pub(super) struct State {
    pub now: Duration,
    pub names: BTreeMap<String, IpAddr>,
    pub name_server: super::NameServer,
    /// The hosts that have crashed, and are not replaced yet.
    pub detached: BTreeSet<IpAddr>,
    /// By the sending and the receiving host.
    pub paths: BTreeMap<(IpAddr, IpAddr), Path>,
    pub bytes_received: BTreeMap<IpAddr, u64>,
    pub listeners: BTreeMap<Port, AcceptQueue>,
    /// Tasks to wake once the lock is released.
    pub woken: Vec<Waker>,
    /// A connection stays until both its ends are closed.
    connections: BTreeMap<u64, [End; 2]>,
    connections_made: u64,
    ports_taken: u16,
}

#[derive(Default, Clone, Copy)]
pub(super) struct Path {
    pub delay: Duration,
    /// Bytes per second of each connection.
    pub bandwidth: Option<NonZeroU32>,
    pub is_cut: bool,
}

/// Connections that wait for a listener to accept them.
pub(super) struct AcceptQueue {
    bound_to: IpAddr,
    limit: usize,
    pub waiting: VecDeque<EndId>,
    pub wakers: Vec<Waker>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct EndId {
    connection: u64,
    side: usize,
}

impl EndId {
    pub fn peer(self) -> Self {
        EndId { side: 1 - self.side, ..self }
    }
}

pub(super) enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

/// One end of a connection.
pub(super) struct End {
    host: IpAddr,
    pub address: SocketAddr,
    /// Sent and not yet delivered, each with the time when it is due.
    in_flight: VecDeque<(Duration, Segment)>,
    /// Nothing of that is delivered before this time.
    held_until: Duration,
    /// How much more it may send.
    pub window: usize,
    pub received: VecDeque<u8>,
    pub established: bool,
    pub fin_sent: bool,
    pub fin_received: bool,
    pub is_reset: bool,
    pub reset_on_close: bool,
    /// No socket refers to it any more.
    closed: bool,
    pub wakers: Vec<Waker>,
}

impl End {
    fn new(host: IpAddr, address: SocketAddr) -> Self {
        End {
            host,
            address,
            in_flight: VecDeque::new(),
            held_until: Duration::ZERO,
            window: WINDOW,
            received: VecDeque::new(),
            established: false,
            fin_sent: false,
            fin_received: false,
            is_reset: false,
            reset_on_close: false,
            closed: false,
            wakers: Vec::new(),
        }
    }
}

impl State {
    pub fn end(&mut self, id: EndId) -> &mut End {
        &mut self.connections.get_mut(&id.connection).expect("kept while an end is open")[id.side]
    }

    pub fn is_detached(&mut self, id: EndId) -> bool {
        let host = self.end(id).host;
        self.detached.contains(&host)
    }

    pub fn wake(&mut self, id: EndId) {
        let wakers = std::mem::take(&mut self.end(id).wakers);
        self.woken.extend(wakers);
    }

    fn path(&mut self, from: EndId) -> Path {
        let hosts = (self.end(from).host, self.end(from.peer()).host);
        self.paths.get(&hosts).copied().unwrap_or_default()
    }

    fn ephemeral_port(&mut self, host: IpAddr) -> io::Result<u16> {
        for _ in FIRST_EPHEMERAL_PORT..=u16::MAX {
            let port = FIRST_EPHEMERAL_PORT | self.ports_taken;
            self.ports_taken = self.ports_taken.wrapping_add(1);
            if !self.listeners.contains_key(&(host, port)) {
                return Ok(port);
            }
        }
        Err(io::ErrorKind::AddrNotAvailable.into())
    }

    /// Returns the port, which is a free one if `address` has none.
    pub fn listen(&mut self, host: IpAddr, address: SocketAddr, backlog: u32) -> io::Result<u16> {
        let bound_to = address.ip();
        if bound_to != host && !bound_to.is_loopback() && !bound_to.is_unspecified() {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let port = if address.port() == 0 { self.ephemeral_port(host)? } else { address.port() };
        if self.listeners.contains_key(&(host, port)) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let limit = backlog.max(1) as usize;
        self.listeners
            .insert((host, port), AcceptQueue { bound_to, limit, waiting: VecDeque::new(), wakers: Vec::new() });
        Ok(port)
    }

    /// Closes a listener, and resets the connections that it has not accepted.
    pub fn stop_listening(&mut self, port: Port) {
        for id in self.listeners.remove(&port).into_iter().flat_map(|queue| queue.waiting) {
            self.end(id).reset_on_close = true;
            self.close(id);
        }
    }

    /// Begins a connection, and returns the client's end.
    pub fn connect(&mut self, host: IpAddr, to: SocketAddr) -> io::Result<EndId> {
        let (source, target) = if to.ip().is_loopback() { (to.ip(), host) } else { (host, to.ip()) };
        if target != host && !self.names.values().any(|ip| *ip == target) {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        let from = SocketAddr::new(source, self.ephemeral_port(host)?);
        self.connections_made += 1;
        let id = EndId { connection: self.connections_made, side: CLIENT };
        self.connections.insert(id.connection, [End::new(host, from), End::new(target, to)]);
        self.send(id, Segment::Syn);
        Ok(id)
    }

    pub fn send(&mut self, from: EndId, segment: Segment) {
        self.enqueue(from, segment);
        self.deliver(from.connection);
    }

    fn enqueue(&mut self, from: EndId, segment: Segment) {
        let due = self.now + self.path(from).delay;
        self.end(from).in_flight.push_back((due, segment));
    }

    /// Ends the output, once however often it is called.
    pub fn shut_down(&mut self, id: EndId) {
        let end = self.end(id);
        if !std::mem::replace(&mut end.fin_sent, true) && !end.is_reset {
            self.send(id, Segment::Fin);
        }
    }

    /// The socket of an end is dropped.
    pub fn close(&mut self, id: EndId) {
        let peer = self.end(id.peer());
        // Forget the connection if the other end has no socket: it has closed, or it is a server's end that was never
        // established.
        if peer.closed || (id.side == CLIENT && !peer.established) {
            self.connections.remove(&id.connection);
            return;
        }
        let end = self.end(id);
        end.closed = true;
        // As in the kernel, closing with unread input resets the connection and discards unsent output.
        if end.reset_on_close || !end.received.is_empty() {
            self.abort(id);
            self.deliver(id.connection);
        } else {
            self.shut_down(id);
        }
    }

    fn abort(&mut self, id: EndId) {
        let end = self.end(id);
        if !std::mem::replace(&mut end.is_reset, true) {
            end.in_flight.clear();
            self.enqueue(id, Segment::Reset);
        }
    }

    pub fn reset_between(&mut self, a: IpAddr, b: IpAddr) {
        let is_between = |ends: &&mut [End; 2]| [(a, b), (b, a)].contains(&(ends[CLIENT].host, ends[SERVER].host));
        for end in self.connections.values_mut().filter(is_between).flatten() {
            end.is_reset = true;
            end.in_flight.clear();
            self.woken.append(&mut end.wakers);
        }
    }

    pub fn stagger(&mut self, from: IpAddr, to: IpAddr, mut wait: impl FnMut() -> Duration) {
        for ends in self.connections.values_mut() {
            if let Some(side) =
                [CLIENT, SERVER].into_iter().find(|side| (ends[*side].host, ends[1 - side].host) == (from, to))
            {
                ends[side].held_until = self.now + wait();
            }
        }
    }

    pub fn deliver_all(&mut self) {
        let busy = self.connections.iter().filter(|(_, ends)| ends.iter().any(|end| !end.in_flight.is_empty()));
        for connection in busy.map(|(connection, _)| *connection).collect::<Vec<_>>() {
            self.deliver(connection);
        }
    }

    /// Delivers what is due in both directions, replies included.
    fn deliver(&mut self, connection: u64) {
        while [CLIENT, SERVER].into_iter().any(|side| self.deliver_one(EndId { connection, side })) {}
    }

    /// Only the oldest segment can arrive, so a shorter delay reorders nothing.
    fn deliver_one(&mut self, from: EndId) -> bool {
        let now = self.now;
        let to = from.peer();
        if self.path(from).is_cut || now < self.end(from).held_until {
            return false;
        }
        let Some((due, segment)) = self.end(from).in_flight.pop_front_if(|(due, _)| *due <= now) else { return false };
        let end = self.end(to);
        match segment {
            Segment::Syn => {
                if !self.admit(to) {
                    self.end(from).in_flight.push_front((due, Segment::Syn));
                    return false;
                }
            }
            Segment::SynAck => end.established = true,
            Segment::Data(_) if end.closed => self.abort(to),
            Segment::Data(bytes) => self.deliver_data(from, bytes),
            Segment::Fin => end.fin_received = true,
            Segment::Reset => end.is_reset = true,
        }
        self.wake(to);
        true
    }

    /// A narrow link takes one packet, and holds the rest back for as long as that packet occupies it.
    fn deliver_data(&mut self, from: EndId, mut bytes: Vec<u8>) {
        if let Some(bandwidth) = self.path(from).bandwidth {
            let now = self.now;
            let sender = self.end(from);
            if bytes.len() > PACKET_BYTES {
                sender.in_flight.push_front((now, Segment::Data(bytes.split_off(PACKET_BYTES))));
            }
            let occupied = Duration::from_secs(bytes.len() as u64) / bandwidth.get();
            sender.held_until = sender.held_until.max(now.saturating_sub(BURST)) + occupied;
        }

        let host = self.end(from.peer()).host;
        *self.bytes_received.entry(host).or_default() += bytes.len() as u64;
        self.end(from.peer()).received.extend(bytes);
    }

    /// Replies to a SYN. False if the backlog is full, and the SYN has to wait.
    fn admit(&mut self, server: EndId) -> bool {
        let host = self.end(server).host;
        let address = self.end(server).address;
        let serves = |queue: &&mut AcceptQueue| queue.bound_to.is_unspecified() || queue.bound_to == address.ip();
        match self.listeners.get_mut(&(host, address.port())).filter(serves) {
            Some(queue) if queue.waiting.len() >= queue.limit => return false,
            Some(queue) => {
                queue.waiting.push_back(server);
                self.woken.append(&mut queue.wakers);
                self.end(server).established = true;
                self.enqueue(server, Segment::SynAck);
            }
            None => self.abort(server),
        }
        true
    }
}
