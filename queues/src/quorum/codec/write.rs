//! Writes commands.

use bytes::{BufMut, BytesMut};
use warren_proto::ids::MachineVersion;

use super::configuration::{put_config, put_priority_mode};
use super::consumer::{put_attach, put_consumer_id, put_consumer_ref, put_ids, put_modify, put_outcome};
use super::enqueue::{Source, put_enqueue};
use super::tags::*;
use crate::consumer::ConsumerKey;
use crate::pause::PauseEpoch;
use crate::quorum::command::{Command, Modify};
use crate::quorum::deferral::Claim;
use crate::quorum::effects::TimerKey;
use crate::quorum::handling::{Features, Handling, Key};
use crate::quorum::mirror::Mirroring;
use crate::quorum::options::{Options, Schedule};
use crate::quorum::version::MV2;
use crate::selection::Selection;
use crate::session::SessionLoss;
use crate::wire::{put_option, put_session, put_varint};

pub(in crate::quorum) fn encode(command: &Command, version: MachineVersion, out: &mut BytesMut) {
    match command {
        Command::RegisterEnqueuer { session } => {
            out.put_u8(REGISTER);
            put_session(out, session);
        }
        Command::Enqueue(enqueue) => put_enqueue(out, Source::of(enqueue.origin), enqueue),
        Command::Attach(attach) => {
            out.put_u8(ATTACH);
            put_attach(out, attach);
        }
        Command::Dequeue { consumer, settled, default_timeout_ms } => {
            out.put_u8(if *settled { DEQUEUE_SETTLED } else { DEQUEUE });
            put_consumer_id(out, consumer);
            put_option(out, *default_timeout_ms);
        }
        Command::Settle { consumer, ids } => put_outcome(out, SETTLE, consumer, ids),
        Command::Return { consumer, ids, failed } => {
            let tag = if *failed && version >= MV2 { RETURN_FAILED } else { RETURN };
            put_outcome(out, tag, consumer, ids);
        }
        Command::Discard { consumer, ids } => put_outcome(out, DISCARD, consumer, ids),
        Command::Cancel { consumer } => {
            out.put_u8(CANCEL);
            put_consumer_ref(out, consumer);
        }
        Command::Remove { consumer } => {
            out.put_u8(REMOVE);
            put_consumer_ref(out, consumer);
        }
        Command::Purge => out.put_u8(PURGE),
        Command::SessionDown { session, loss } => {
            out.put_u8(match loss {
                SessionLoss::Gone => SESSION_GONE,
                SessionLoss::NoConnection => SESSION_NO_CONNECTION,
            });
            put_session(out, session);
        }
        Command::NodeUp { node } => {
            out.put_u8(NODE_UP);
            out.put_u64_le(node.0);
        }
        Command::PurgeNodes { nodes } => {
            out.put_u8(PURGE_NODES);
            put_varint(out, nodes.len() as u64);
            nodes.iter().for_each(|node| out.put_u64_le(node.0));
        }
        Command::UpdateConfig(config) => {
            out.put_u8(UPDATE_CONFIG);
            put_config(out, config);
        }
        Command::Timeout(TimerKey::ConsumerDisconnected(key)) => {
            out.put_u8(CONSUMER_DISCONNECTED);
            put_varint(out, key.0);
        }
        Command::Continue => out.put_u8(CONTINUE),
        Command::Modify(modify) => put_modify(out, modify),
        Command::Credit { consumer, credit, delivery_count, drain } => {
            out.put_u8(CREDIT);
            put_consumer_ref(out, consumer);
            put_varint(out, u64::from(*credit));
            put_varint(out, u64::from(*delivery_count));
            out.put_u8(u8::from(*drain));
        }
        Command::Timeout(TimerKey::ExpireMessages) => out.put_u8(EXPIRE_MESSAGES),
        Command::Timeout(TimerKey::ConsumerDeadlines) => out.put_u8(CONSUMER_DEADLINES),
        Command::DlxAttach { session, prefetch } => {
            out.put_u8(DLX_ATTACH);
            put_session(out, session);
            put_varint(out, u64::from(*prefetch));
        }
        Command::DlxSettle { session, ids } => {
            out.put_u8(DLX_SETTLE);
            put_session(out, session);
            put_ids(out, ids);
        }
        Command::DelayedRetryNow { count } => {
            out.put_u8(DELAYED_RETRY_NOW);
            put_option(out, *count);
        }
        Command::PurgeOnce { id } => {
            out.put_u8(PURGE_ONCE);
            put_varint(out, *id);
        }
        Command::DlxPrefetch { session, prefetch } => {
            out.put_u8(DLX_PREFETCH);
            put_session(out, session);
            put_varint(out, u64::from(*prefetch));
        }
        Command::Renew => out.put_u8(RENEW),
        Command::Expire => out.put_u8(EXPIRE),
        Command::SetPriorityMode(mode) => {
            out.put_u8(SET_PRIORITY_MODE);
            put_priority_mode(out, *mode);
        }
    }
}

/// Goes before an enqueue, in the same command.
pub(in crate::quorum) fn put_handling(out: &mut BytesMut, handling: &Handling) {
    out.put_u8(HANDLING);
    handling.encode(out);
}

pub(in crate::quorum) fn put_delete(out: &mut BytesMut, selection: &Selection) {
    out.put_u8(DELETE);
    selection.encode(out);
}

pub(in crate::quorum) fn put_pause(out: &mut BytesMut, epoch: PauseEpoch) {
    out.put_u8(PAUSE);
    put_varint(out, epoch.0);
}

pub(in crate::quorum) fn put_postpone(out: &mut BytesMut, key: ConsumerKey, by_ms: u64) {
    out.put_u8(POSTPONE);
    put_varint(out, key.0);
    put_varint(out, by_ms);
}

pub(in crate::quorum) fn put_mirroring(out: &mut BytesMut, operation: &Mirroring) {
    out.put_u8(MIRRORING);
    operation.encode(out);
}

pub(in crate::quorum) fn put_features(out: &mut BytesMut, features: &Features) {
    out.put_u8(SET_FEATURES);
    features.encode(out);
}

pub(in crate::quorum) fn put_options(out: &mut BytesMut, options: &Options) {
    out.put_u8(SET_OPTIONS);
    options.encode(out);
}

/// Goes before a publish and its other prefixes, in the same command.
pub(in crate::quorum) fn put_schedule(out: &mut BytesMut, schedule: Schedule) {
    out.put_u8(SCHEDULED);
    schedule.encode(out);
}

pub(in crate::quorum) fn put_cancel_scheduled(out: &mut BytesMut, id: &Key, call: u64) {
    out.put_u8(CANCEL_SCHEDULED);
    out.put_slice(id);
    out.put_u64_le(call);
}

pub(in crate::quorum) fn put_defer(out: &mut BytesMut, modify: &Modify, token: &Key) {
    out.put_u8(DEFER);
    out.put_slice(token);
    put_modify(out, modify);
}

pub(in crate::quorum) fn put_claim(out: &mut BytesMut, claim: &Claim) {
    out.put_u8(CLAIM);
    claim.encode(out);
}
