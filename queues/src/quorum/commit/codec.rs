//! The binary form of atomic commits, and of their part of a snapshot. `docs/internals/storage-format.md` lists the
//! fields.

use bytes::{BufMut, Bytes, BytesMut};
use warren_proto::ids::{GroupId, MachineVersion, SessionRef};

use super::{Commit, Commits, Stage, settled_by};
use crate::message::StoredMessage;
use crate::msg_ids::MsgIds;
use crate::outbox::{Epoch, Outbox};
use crate::quorum::codec::Decoder;
use crate::quorum::state::Queue;
use crate::sessions::Sessions;
use crate::wire::{DecodeError, Reader, put_bytes, put_session, put_varint};

// Tags of commands.
pub(in crate::quorum) const STAGE: u8 = 90;
pub(in crate::quorum) const COMMIT: u8 = 91;
pub(in crate::quorum) const RESULT_STEPS: u8 = 92;

/// Begins a snapshot that has a [`CommitsPrefix`].
const FORMAT: u8 = 21;

pub(in crate::quorum) fn put_stage(out: &mut BytesMut, targets: &[GroupId], meta: &[u8], body: &[u8]) {
    out.put_u8(STAGE);
    put_varint(out, targets.len() as u64);
    targets.iter().for_each(|target| out.put_u64_le(target.0));
    put_varint(out, meta.len() as u64);
    out.extend_from_slice(meta);
    out.extend_from_slice(body);
}

/// Reads what [`put_stage`] wrote. The message shares the buffer of `command`.
pub(in crate::quorum) fn stage(command: &Bytes) -> Result<Stage, DecodeError> {
    let mut r = Reader::new(command);
    r.u8()?;
    let targets = (0..r.count(8)?).map(|_| r.u64_le().map(GroupId)).collect::<Result<_, _>>()?;
    let meta_size = r.u32("meta size")?;
    let message = StoredMessage::new(meta_size, command.slice(r.position()..)).ok_or(DecodeError::Truncated)?;
    Ok(Stage { targets, message })
}

impl Commit {
    /// Whether a settlement has more runs of ids than the decoder accepts.
    pub(in crate::quorum) fn is_too_long(&self) -> bool {
        self.settlements.iter().filter_map(settled_by).any(|(_, ids)| ids.runs().len() > MsgIds::MAX_RUNS)
    }

    pub(in crate::quorum) fn encode(&self, version: MachineVersion, out: &mut BytesMut) {
        out.put_u8(COMMIT);
        put_session(out, &self.session);
        put_varint(out, self.number);
        out.put_u64_le(self.epoch.0);
        put_varint(out, self.stages.into());

        put_varint(out, self.settlements.len() as u64);
        let mut encoded = BytesMut::new();
        for settlement in &self.settlements {
            encoded.clear();
            settlement.encode(version, &mut encoded);
            put_bytes(out, &encoded);
        }
    }

    pub(in crate::quorum) fn decode(version: MachineVersion, command: &Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(command);
        r.u8()?;
        let session = r.session()?;
        let number = r.varint()?;
        let epoch = Epoch(r.u64_le()?);
        let stages = r.u32("stages")?;

        let mut settlements = Vec::new();
        for _ in 0..r.count(2)? {
            let settlement = Decoder::new(version).decode(command.slice(r.bytes()?))?;
            if settled_by(&settlement).is_none() {
                return Err(DecodeError::Value("settlement of a commit"));
            }
            settlements.push(settlement);
        }
        r.end().map(|()| Commit { session, number, epoch, stages, settlements })
    }
}

/// What the snapshot of a queue with atomic commits has in front of a state of an older format.
#[derive(Default)]
pub(in crate::quorum) struct CommitsPrefix {
    commits: Commits,
    last_commits: Vec<(SessionRef, u64)>,
}

impl CommitsPrefix {
    /// Writes nothing for a queue that has never opted in, so members of older releases never receive the prefix.
    pub fn encode(queue: &Queue, out: &mut Vec<u8>) {
        if !queue.commits.is_used {
            return;
        }
        out.put_u8(FORMAT);
        queue.commits.results.encode(out);

        let committers = || queue.sessions.iter().filter(|(_, state)| state.last_commit > 0);
        put_varint(out, committers().count() as u64);
        for (session, state) in committers() {
            put_session(out, session);
            put_varint(out, state.last_commit);
        }
    }

    /// Reads nothing if another format follows. `state` is what `r` reads.
    pub fn decode(r: &mut Reader<'_>, state: &[u8]) -> Result<Self, DecodeError> {
        if state.get(r.position()) != Some(&FORMAT) {
            return Ok(CommitsPrefix::default());
        }
        r.u8()?;
        let commits = Commits { is_used: true, results: Outbox::decode(r, state)?, staged: Vec::new() };

        let mut last_commits = Vec::new();
        for _ in 0..r.count(18)? {
            last_commits.push((r.session()?, r.varint()?));
        }
        Ok(CommitsPrefix { commits, last_commits })
    }

    /// Gives the decoded sessions the numbers of their last commits, and returns the rest of the prefix.
    pub fn restore(self, sessions: &mut Sessions) -> Result<Commits, DecodeError> {
        for (session, number) in self.last_commits {
            sessions.get_mut(session).ok_or(DecodeError::Value("session of a commit"))?.last_commit = number;
        }
        Ok(self.commits)
    }
}
