//! The shelf: the test machine of every group but the metadata. Clients put values on it and release them later.
//!
//! It does as little as it takes to use all of the driver. A value's body stays in the log, so snapshots have live
//! entries. Some values expire, so a sleeping leader has a timer. The state depends on the machine version of each
//! entry.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::{Buf, BufMut};
use warren_proto::ids::{MachineVersion, NodeId, Reference};

use crate::oracle::Finding;
use crate::random::{digest_many, mix};

/// The newest machine version. The versions differ only in what they add to [`Shelf::digest`].
pub const LATEST: MachineVersion = MachineVersion(3);

/// Log bytes that a command takes beside a body, roughly.
const COMMAND_BYTES: u64 = 64;

/// What a client wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    /// Adds a value, which is named by the request's client and number.
    Put {
        /// Length of its body.
        bytes: u64,
        /// Time after which it expires; 0 = it stays until it is released.
        ttl_ms: u64,
    },
    /// Removes the value that the same client put with this number.
    Release(u64),
}

/// A client's operation. It takes effect once, and only after all with lower numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The client.
    pub client: u64,
    /// The node that waits for the reply.
    pub node: NodeId,
    /// Its number at the client, from 0.
    pub seq: u64,
    /// The operation.
    pub op: Op,
}

impl Request {
    /// Length of the body that goes with it.
    pub fn body_bytes(&self) -> u64 {
        match self.op {
            Op::Put { bytes, .. } => bytes,
            Op::Release(_) => 0,
        }
    }
}

/// A command in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// From a client.
    Request(Request),
    /// From the leader's timer: removes the values whose time is over.
    Expire,
}

impl Command {
    /// Writes the version that it is meant for, six words, and the body.
    pub fn encode(&self, version: MachineVersion, out: &mut impl BufMut) {
        out.put_u16(version.0);
        let Command::Request(request) = self else { return };
        let [kind, a, b] = match request.op {
            Op::Put { bytes, ttl_ms } => [0, bytes, ttl_ms],
            Op::Release(seq) => [1, seq, 0],
        };
        [request.client, request.node.0, request.seq, kind, a, b].into_iter().for_each(|word| out.put_u64(word));
        out.put_bytes(request.seq as u8, request.body_bytes() as usize);
    }

    /// `None` if the bytes are not what [`encode`](Self::encode) writes, body included.
    pub fn decode(mut bytes: &[u8]) -> Option<(MachineVersion, Command)> {
        let version = MachineVersion(bytes.try_get_u16().ok()?);
        if bytes.is_empty() {
            return Some((version, Command::Expire));
        }
        let [client, node, seq, kind, a, b] = words(&mut bytes)?;
        let op = match kind {
            0 => Op::Put { bytes: a, ttl_ms: b },
            1 => Op::Release(a),
            _ => return None,
        };
        let request = Request { client, node: NodeId(node), seq, op };
        let wrong_bytes = bytes.iter().filter(|byte| **byte != seq as u8).count();
        let intact = bytes.len() as u64 == request.body_bytes() && wrong_bytes == 0;
        intact.then_some((version, Command::Request(request)))
    }
}

fn words<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    (bytes.len() >= 8 * N).then(|| std::array::from_fn(|_| bytes.get_u64()))
}

/// The requests of one client that have taken effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// How many; the number of the next one.
    pub next: u64,
    /// A digest of their operations, in order.
    pub digest: u64,
}

impl Progress {
    /// The progress after one more operation.
    pub fn after(self, op: Op) -> Progress {
        let digest = match op {
            Op::Put { bytes, ttl_ms } => mix(&[self.digest, bytes, ttl_ms]),
            Op::Release(seq) => mix(&[self.digest, seq]),
        };
        Progress { next: self.next + 1, digest }
    }
}

/// A value on the shelf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Value {
    /// Who put it.
    pub client: u64,
    /// With which request.
    pub seq: u64,
    /// Where that request is in the log, with the body.
    pub reference: Reference,
    bytes: u64,
    /// `u64::MAX` = never.
    expires_ms: u64,
}

/// What applying a command left behind.
#[derive(Debug, Default)]
pub struct Freed {
    /// Values that are no longer on the shelf.
    pub removed: Vec<Value>,
    /// Log bytes that a snapshot could free now, and could not before.
    pub freed: u64,
}

/// The replicated state.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Shelf {
    /// A digest of every command's place, time and version: states that differ once stay different.
    history: u64,
    clients: BTreeMap<u64, Progress>,
    /// By client and number.
    values: BTreeMap<(u64, u64), Value>,
}

impl Shelf {
    /// Applies a command. Clients release only what they have put, so a missing value is a finding.
    pub fn apply(
        &mut self,
        reference: Reference,
        ts_ms: u64,
        version: MachineVersion,
        command: Command,
    ) -> Result<Freed, Finding> {
        self.history = mix(&[self.history, reference.0, ts_ms, version.0.into()]);
        let request = match command {
            Command::Request(request) => request,
            Command::Expire => {
                let expired = self.values.extract_if(.., |_, value| value.expires_ms <= ts_ms);
                return Ok(removal(expired.map(|(_, value)| value).collect()));
            }
        };
        let Request { client, seq, op, .. } = request;
        let progress = self.clients.entry(client).or_default();
        if seq != progress.next {
            return Ok(Freed { removed: Vec::new(), freed: COMMAND_BYTES + request.body_bytes() });
        }
        *progress = progress.after(op);
        match op {
            Op::Put { bytes, ttl_ms } => {
                let expires_ms = if ttl_ms == 0 { u64::MAX } else { ts_ms + ttl_ms };
                self.values.insert((client, seq), Value { client, seq, reference, bytes, expires_ms });
                Ok(Freed::default())
            }
            Op::Release(put) => match self.values.remove(&(client, put)) {
                Some(value) => Ok(removal(vec![value])),
                None => Err(Finding::new(format!("value {put} of client {client} is lost"))),
            },
        }
    }

    /// What has taken effect of a client's requests.
    pub fn progress(&self, client: u64) -> Progress {
        self.clients.get(&client).copied().unwrap_or_default()
    }

    /// How many values it holds.
    pub fn count(&self) -> usize {
        self.values.len()
    }

    /// When the next value expires.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.values.values().map(|value| value.expires_ms).min().filter(|at| *at != u64::MAX)
    }

    /// The log indexes that hold a body, as ascending ranges.
    pub fn live(&self) -> Vec<RangeInclusive<u64>> {
        let mut indexes: Vec<u64> = self.values.values().map(|value| value.reference.index()).collect();
        indexes.sort_unstable();
        indexes.chunk_by(|a, b| b - a <= 1).map(|run| run[0]..=run[run.len() - 1]).collect()
    }

    /// A number that equal states share.
    pub fn digest(&self) -> u64 {
        digest_many(&self.encode())
    }

    /// The state, without bodies.
    pub fn encode(&self) -> Vec<u8> {
        let clients = self.clients.iter().flat_map(|(client, p)| [*client, p.next, p.digest]);
        let values = self.values.values().flat_map(|v| [v.client, v.seq, v.reference.0, v.bytes, v.expires_ms]);
        let head = [self.history, self.clients.len() as u64, self.values.len() as u64];
        head.into_iter().chain(clients).chain(values).flat_map(u64::to_be_bytes).collect()
    }

    /// `None` if the bytes are not what [`encode`](Self::encode) writes.
    pub fn decode(mut state: &[u8]) -> Option<Shelf> {
        let [history, clients, values] = words(&mut state)?;
        let mut shelf = Shelf { history, ..Shelf::default() };
        for _ in 0..clients {
            let [client, next, digest] = words(&mut state)?;
            shelf.clients.insert(client, Progress { next, digest });
        }
        for _ in 0..values {
            let [client, seq, reference, bytes, expires_ms] = words(&mut state)?;
            let reference = Reference(reference);
            shelf.values.insert((client, seq), Value { client, seq, reference, bytes, expires_ms });
        }
        state.is_empty().then_some(shelf)
    }
}

fn removal(removed: Vec<Value>) -> Freed {
    let freed = COMMAND_BYTES + removed.iter().map(|value| COMMAND_BYTES + value.bytes).sum::<u64>();
    Freed { removed, freed }
}
