//! Encodes requests as log commands on the leader, in the machine version that the group has.

use bytes::BytesMut;
use warren_proto::batch::{BatchBuilder, MAX_COMMANDS, MIN_SHARED_BYTES, UnsupportedVersion};
use warren_proto::ids::{GroupId, MachineVersion};
use warren_proto::message::annotations::body_id;

use super::codec::{
    MAX_ANNOTATIONS, PUT, Source, put_cancel_scheduled, put_claim, put_defer, put_delete, put_enqueue, put_features,
    put_handling, put_mirroring, put_options, put_pause, put_postpone, put_publish, put_schedule,
};
use super::command::{Attributes, Command, Modify, Request};
use super::commit::Commit;
use super::commit::codec::{RESULT_STEPS, put_stage};
use super::deferral::Claim;
use super::handling::{Handling, Operation};
use super::options::{Scheduled, Via};
use super::outbox::codec::{STEPS, is_too_long, put_close, put_stamp, put_steps};
use super::version::{MV1, MV2, MV4, MV5, MV6, MV7, MV8, MV9, MV10, MV11};
use crate::StoredMessage;
use crate::enqueuer::Origin;
use crate::msg_ids::MsgIds;
use crate::outbox::{Stamp, Step};
use crate::put::Put;

/// Writes requests as commands of the version that a group has at the end of its log. What the version cannot say is
/// refused here, and never reaches the log.
#[derive(Debug, Clone, Copy)]
pub struct Encoder {
    version: MachineVersion,
}

/// A request that was not added to the batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The group is too old for it. Tell the caller.
    #[error(transparent)]
    Unsupported(#[from] UnsupportedVersion),
    /// The batch holds as many commands as it can. Propose it, and encode again.
    #[error("the batch is full")]
    BatchFull,
    /// A list in the request is longer than one command may carry. Split it.
    #[error("the request's list is too long")]
    TooLong,
}

impl Encoder {
    /// An encoder for a group whose version at the end of its log is `version`.
    pub fn for_group(version: MachineVersion) -> Self {
        Encoder { version }
    }

    /// The version written.
    pub fn version(&self) -> MachineVersion {
        self.version
    }

    /// Appends a request to a batch. Returns its position there.
    pub fn encode(&self, request: &Request, out: &mut BatchBuilder) -> Result<u16, EncodeError> {
        debug_assert_eq!(self.version, out.effective());
        if out.len() >= MAX_COMMANDS {
            return Err(EncodeError::BatchFull);
        }

        // A command that the decoder would refuse must not reach the log.
        let too_long = match request {
            Command::Settle { ids, .. }
            | Command::Return { ids, .. }
            | Command::Discard { ids, .. }
            | Command::DlxSettle { ids, .. } => ids.runs().len() > MsgIds::MAX_RUNS,
            Command::Modify(modify) => exceeds_command(modify),
            _ => false,
        };
        if too_long {
            return Err(EncodeError::TooLong);
        }

        let needed = request.min_version();
        if needed > self.version {
            return Err(UnsupportedVersion { effective: self.version, needed }.into());
        }

        if let Command::Enqueue(enqueue) = request {
            let source = enqueue.origin.map_or(Source::Untracked, |origin| self.source(origin, out));
            return self
                .push_message(needed, parts(&enqueue.message), out, |bytes| put_enqueue(bytes, source, enqueue));
        }
        Ok(out.push(needed, |bytes| request.encode(self.version, bytes))?)
    }

    /// [`encode`](Self::encode) for all that a log can hold.
    pub fn encode_operation(&self, operation: &Operation, out: &mut BatchBuilder) -> Result<u16, EncodeError> {
        match operation {
            Operation::Command(command) => self.encode(command, out),
            Operation::Enqueue(enqueue, handling) => {
                self.check_version(MV4, out)?;
                let source = enqueue.origin.map_or(Source::Untracked, |origin| self.source(origin, out));
                self.push_message(MV4, parts(&enqueue.message), out, |bytes| {
                    put_handling(bytes, handling);
                    put_enqueue(bytes, source, enqueue);
                })
            }
            Operation::Put(enqueue, handling, put) => {
                self.check_version(MV5, out)?;
                let source = enqueue.origin.map_or(Source::Untracked, |origin| self.source(origin, out));
                self.push_message(MV5, parts(&enqueue.message), out, |bytes| {
                    bytes.extend_from_slice(&[PUT, *put as u8]);
                    put_handling(bytes, handling);
                    put_enqueue(bytes, source, enqueue);
                })
            }
            Operation::Stamped(publish) => {
                self.check_version(MV5, out)?;
                let source = publish.enqueue.origin.map_or(Source::Untracked, |origin| self.source(origin, out));
                self.push_message(MV5, parts(&publish.enqueue.message), out, |bytes| {
                    put_stamp(bytes, publish.stamp, publish.handling.as_ref());
                    put_enqueue(bytes, source, &publish.enqueue);
                })
            }
            Operation::Outbox(steps) => self.encode_steps(MV5, STEPS, steps, out),
            Operation::Results(steps) => self.encode_steps(MV8, RESULT_STEPS, steps, out),
            Operation::Stage(stage) => {
                self.check_version(MV8, out)?;
                let [meta, body] = parts(&stage.message);
                self.push_message(MV8, [meta, body], out, |bytes| put_stage(bytes, &stage.targets, meta, body))
            }
            Operation::Commit(commit) => self.encode_commit(std::iter::empty(), commit, out),
            Operation::Close(name) => {
                self.check_version(MV5, out)?;
                Ok(out.push(MV5, |bytes| put_close(bytes, name))?)
            }
            Operation::Delete(selection) => {
                self.check_version(MV4, out)?;
                Ok(out.push(MV4, |bytes| put_delete(bytes, selection))?)
            }
            Operation::Postpone { key, by_ms } => {
                self.check_version(MV10, out)?;
                Ok(out.push(MV10, |bytes| put_postpone(bytes, *key, *by_ms))?)
            }
            Operation::Pause(epoch) => {
                self.check_version(MV4, out)?;
                Ok(out.push(MV4, |bytes| put_pause(bytes, *epoch))?)
            }
            Operation::Mirroring(operation) => {
                self.check_version(operation.min_version(), out)?;
                Ok(out.push(operation.min_version(), |bytes| put_mirroring(bytes, operation))?)
            }
            Operation::SetFeatures(features) => {
                self.check_version(MV4, out)?;
                Ok(out.push(MV4, |bytes| put_features(bytes, features))?)
            }
            Operation::SetOptions(options) => {
                self.check_version(options.min_version(), out)?;
                Ok(out.push(options.min_version(), |bytes| put_options(bytes, options))?)
            }
            Operation::Scheduled(publish) => self.encode_scheduled(publish, out),
            Operation::CancelScheduled { id, call } => {
                self.check_version(MV6, out)?;
                Ok(out.push(MV6, |bytes| put_cancel_scheduled(bytes, id, *call))?)
            }
            Operation::Defer(modify, _) if exceeds_command(modify) => Err(EncodeError::TooLong),
            Operation::Defer(modify, token) => {
                self.check_version(MV9, out)?;
                Ok(out.push(MV9, |bytes| put_defer(bytes, modify, token))?)
            }
            Operation::Claim(claim) if claim.tokens.len() > Claim::MAX_TOKENS => Err(EncodeError::TooLong),
            Operation::Claim(claim) => {
                self.check_version(MV9, out)?;
                Ok(out.push(MV9, |bytes| put_claim(bytes, claim))?)
            }
        }
    }

    fn encode_steps(
        &self,
        since: MachineVersion,
        tag: u8,
        steps: &[Step],
        out: &mut BatchBuilder,
    ) -> Result<u16, EncodeError> {
        self.check_version(since, out)?;
        if steps.iter().any(is_too_long) {
            return Err(EncodeError::TooLong);
        }
        Ok(out.push(since, |bytes| put_steps(bytes, tag, steps))?)
    }

    /// Appends a commit behind its stages, or appends nothing. A stage is given as its targets, and its message's meta
    /// and body. Returns the position of the commit. From version 8.
    pub fn encode_commit<'a>(
        &self,
        stages: impl ExactSizeIterator<Item = (&'a [GroupId], [&'a [u8]; 2])>,
        commit: &Commit,
        out: &mut BatchBuilder,
    ) -> Result<u16, EncodeError> {
        self.check_version(MV8, out)?;
        if commit.is_too_long() {
            return Err(EncodeError::TooLong);
        }
        if out.len() + stages.len() >= MAX_COMMANDS {
            return Err(EncodeError::BatchFull);
        }

        for (targets, [meta, body]) in stages {
            self.push_message(MV8, [meta, body], out, |bytes| put_stage(bytes, targets, meta, body))?;
        }
        Ok(out.push(MV8, |bytes| commit.encode(self.version, bytes))?)
    }

    fn encode_scheduled(&self, publish: &Scheduled, out: &mut BatchBuilder) -> Result<u16, EncodeError> {
        let Scheduled { schedule, via, enqueue, handling } = publish;
        self.check_version(schedule.min_version(), out)?;
        let source = enqueue.origin.map_or(Source::Untracked, |origin| self.source(origin, out));

        self.push_message(schedule.min_version(), parts(&enqueue.message), out, |bytes| {
            put_schedule(bytes, *schedule);
            match *via {
                Via::Client => put_handling(bytes, handling),
                Via::Outbox(stamp) => put_stamp(bytes, stamp, Some(handling)),
                Via::Put(put) => {
                    bytes.extend_from_slice(&[PUT, put as u8]);
                    put_handling(bytes, handling);
                }
            }
            put_enqueue(bytes, source, enqueue);
        })
    }

    /// [`encode_handled`](Self::encode_handled) for a put. From version 5.
    pub fn encode_put(
        &self,
        origin: Origin,
        attributes: &Attributes,
        (handling, put): (&Handling, Put),
        meta: &[u8],
        body: &[u8],
        out: &mut BatchBuilder,
    ) -> Result<u16, EncodeError> {
        let version = if put == Put::Retried { MV7 } else { MV5 };
        self.check_version(version, out)?;
        let source = self.source(origin, out);
        self.push_message(version, [meta, body], out, |bytes| {
            bytes.extend_from_slice(&[PUT, put as u8]);
            put_handling(bytes, handling);
            put_publish(bytes, source, attributes, meta, body);
        })
    }

    /// [`encode_publish`](Self::encode_publish) with a [`Handling`]. From version 4.
    pub fn encode_handled(
        &self,
        origin: Origin,
        attributes: &Attributes,
        handling: &Handling,
        meta: &[u8],
        body: &[u8],
        out: &mut BatchBuilder,
    ) -> Result<u16, EncodeError> {
        self.check_version(MV4, out)?;
        let source = self.source(origin, out);
        self.push_message(MV4, [meta, body], out, |bytes| {
            put_handling(bytes, handling);
            put_publish(bytes, source, attributes, meta, body);
        })
    }

    /// [`encode_publish`](Self::encode_publish) for an envelope of another queue's outbox. From version 5.
    pub fn encode_stamped(
        &self,
        origin: Origin,
        stamp: Stamp,
        attributes: &Attributes,
        handling: Option<&Handling>,
        [meta, body]: [&[u8]; 2],
        out: &mut BatchBuilder,
    ) -> Result<u16, EncodeError> {
        self.check_version(MV5, out)?;
        let source = self.source(origin, out);
        self.push_message(MV5, [meta, body], out, |bytes| {
            put_stamp(bytes, stamp, handling);
            put_publish(bytes, source, attributes, meta, body);
        })
    }

    /// Checks the version, and that the batch has room. Call it before [`source`](Self::source), which records the
    /// publish's origin in the batch.
    fn check_version(&self, needed: MachineVersion, out: &BatchBuilder) -> Result<(), EncodeError> {
        if self.version < needed {
            return Err(UnsupportedVersion { effective: self.version, needed }.into());
        }
        if out.len() < MAX_COMMANDS { Ok(()) } else { Err(EncodeError::BatchFull) }
    }

    /// How to write where the next publish in the batch comes from.
    fn source(&self, origin: Origin, out: &mut BatchBuilder) -> Source {
        let follows = out.follows(origin.session, origin.seq);
        if follows && self.version >= MV2 { Source::Next } else { Source::Origin(origin) }
    }

    /// Appends a publish whose container is `meta` followed by `body`, copying both once, into the batch.
    pub fn encode_publish(
        &self,
        origin: Origin,
        attributes: &Attributes,
        meta: &[u8],
        body: &[u8],
        out: &mut BatchBuilder,
    ) -> Result<u16, EncodeError> {
        if out.len() >= MAX_COMMANDS {
            return Err(EncodeError::BatchFull);
        }
        let source = self.source(origin, out);
        self.push_message(MV1, [meta, body], out, |bytes| put_publish(bytes, source, attributes, meta, body))
    }

    /// Appends a command that ends with a message, and shares the message's body if it has an id.
    #[inline]
    fn push_message(
        &self,
        needed: MachineVersion,
        [meta, body]: [&[u8]; 2],
        out: &mut BatchBuilder,
        encode: impl FnOnce(&mut BytesMut),
    ) -> Result<u16, EncodeError> {
        let position = out.push(needed, encode)?;

        // A restore can bring an id into a cluster that may still be rolled back. Its logs must stay readable to the
        // previous release, so the id has no effect before version 11.
        if body.len() >= MIN_SHARED_BYTES
            && self.version >= MV11
            && let Some(id) = body_id(meta)
        {
            out.share_body(id, body.len());
        }
        Ok(position)
    }
}

/// A message's meta and body.
fn parts(message: &StoredMessage) -> [&[u8]; 2] {
    message.container().split_at(message.meta_size() as usize).into()
}

/// Whether a modification has more ids or annotations than one command may carry.
fn exceeds_command(modify: &Modify) -> bool {
    modify.ids.runs().len() > MsgIds::MAX_RUNS || modify.annotations.len() > MAX_ANNOTATIONS
}
