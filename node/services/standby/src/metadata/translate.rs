//! What a record of the primary becomes in the standby's tree.

use bytes::Bytes;
use serde_json::Value;
use warren_broker::Broker;
use warren_broker::uri_cipher::UriCipher;
use warren_metastore::projections::View;
use warren_metastore::records::{
    Claim, Conversion, Exchange, GlobalParameter, MqttSession, Parameter, Portable, Queue, Record, Stored,
};
use warren_metastore::tree::{Component, Node, Path, Payload, Tree};
use warren_proto::ids::GroupId;
use warren_proto::message::Message;

use crate::error::Result;

/// Bytes of a queue's name, at most.
const MAX_NAME: usize = 255;

/// The record that the standby should have.
pub struct Translated {
    pub payload: Payload,
    /// The standby has another object of that name, which must be deleted first.
    pub replaces: bool,
    /// The standby has this queue under another name, at this path.
    pub moves_from: Option<Path>,
}

impl Translated {
    /// The place and the record of a replicated queue while its predecessor keeps `path`.
    pub fn interim(&self, path: &Path) -> Option<(Path, Translated)> {
        let queue = Queue::decode(&self.payload).ok().filter(|queue| queue.location().is_group())?;
        let suffix = interim_suffix(queue.group);
        let name = format!("{}{suffix}", &queue.name[..queue.name.floor_char_boundary(MAX_NAME - suffix.len())]);

        let path = sibling(path, &name)?;
        let moves_from = self.moves_from.clone().filter(|from| *from != path);
        let payload = Queue { name: name.into(), ..queue }.encode();
        Some((path, Translated { payload, replaces: false, moves_from }))
    }
}

/// The end of a queue's [interim](Translated::interim) name.
pub fn interim_suffix(group: GroupId) -> String {
    format!(".redeclared-{:016x}", group.0)
}

fn sibling(path: &Path, name: &str) -> Option<Path> {
    Some(path.parent()?.child(Component::name(name)))
}

pub fn translate(
    broker: &Broker,
    view: &View,
    path: &Path,
    original: &Payload,
    clock_offset_ms: i64,
) -> Result<Translated> {
    let tree = view.tree();
    let local = tree.node(path).and_then(Node::payload);
    let mut replaces = false;
    let mut moves_from = None;

    let payload = match original.kind {
        Queue::KIND => {
            let original = Queue::decode(original)?;
            let copy = view
                .queue_of_group(original.group)
                .filter(|own| own.location().is_group() && original.location().is_group());
            let name = copy.map_or(&original.name, |own| &own.name);
            let kept = Queue::get(tree, &original.vhost, name)?.filter(|own| is_copy_of(tree, own, &original));
            moves_from = kept.as_ref().filter(|own| own.name != original.name).and_then(|own| sibling(path, &own.name));
            replaces = local.is_some() && (kept.is_none() || moves_from.is_some());

            let placed = kept.map_or_else(|| broker.place_copy(&original), |own| own.record);
            with_placement(original, placed).encode()
        }
        Exchange::KIND => {
            let identity =
                |payload: &Payload| Exchange::decode(payload).map(|it| (it.kind, it.auto_delete, it.arguments));
            replaces = local.is_some_and(|local| identity(local) != identity(original));
            original.clone()
        }
        Parameter::KIND | GlobalParameter::KIND => {
            // Start from the local record if it decrypts to the same value, because encrypting again would give
            // different bytes each time. It then changes only with the cluster secret.
            let equal = local.filter(|local| decrypted(broker.parameters().uri_cipher(), local) == *original);
            map_value(equal.unwrap_or(original), &|value| Ok(broker.encrypt_uris(value)?))?
        }
        _ if clock_offset_ms == 0 => original.clone(),
        MqttSession::KIND => rebase_session(MqttSession::decode(original)?, clock_offset_ms).encode(),
        _ if Portable::is_retained(path) => {
            rebase_retained(original, clock_offset_ms).unwrap_or_else(|| original.clone())
        }
        _ => original.clone(),
    };
    Ok(Translated { payload, replaces, moves_from })
}

/// A replicated queue is known by its group. The copy of any other is an empty queue with the same definition.
fn is_copy_of(tree: &Tree, own: &Stored<Queue>, original: &Queue) -> bool {
    if original.location().is_group() {
        return own.location().is_group() && own.group == original.group;
    }
    // A local queue from before the virtual host was claimed is not a copy: it may hold messages that the primary does
    // not have.
    Claim::Vhost(&own.vhost).revision(tree).is_some_and(|claimed| claimed < own.create_revision)
        && own.members.is_empty()
        && own.auto_delete == original.auto_delete
        && (own.arguments == original.arguments || own.founding_arguments() == original.founding_arguments())
}

fn with_placement(original: Queue, placed: Queue) -> Queue {
    let preferred_leader = placed.preferred_leader().unwrap_or(placed.home);
    let replica_move = placed.replica_move();
    let owed_size = placed.owed_size();
    let Queue { group, home, members, leader, machine_version, founders, .. } = placed;
    let queue = Queue { group, home, members, leader, machine_version, founders, ..original };

    let mut queue = queue.with_conversion(Conversion::default()).with_seal(false);
    queue.set_preferred_leader(preferred_leader);
    queue.set_replica_move(replica_move);
    queue.set_owed_size(owed_size);
    queue
}

/// A record with its secrets in plain text.
pub fn decrypted(cipher: &UriCipher, payload: &Payload) -> Payload {
    map_value(payload, &|value| Ok(cipher.decrypt(value))).unwrap_or_else(|_| payload.clone())
}

/// Changes the value of a parameter. Other records stay as they are.
fn map_value(payload: &Payload, change: &dyn Fn(Value) -> Result<Value>) -> Result<Payload> {
    Ok(match payload.kind {
        Parameter::KIND => {
            let parameter = Parameter::decode(payload)?;
            Parameter { value: change(parameter.value)?, ..parameter }.encode()
        }
        GlobalParameter::KIND => {
            let parameter = GlobalParameter::decode(payload)?;
            GlobalParameter { value: change(parameter.value)?, ..parameter }.encode()
        }
        _ => payload.clone(),
    })
}

fn rebase_session(session: MqttSession, offset_ms: i64) -> MqttSession {
    let rebase = |time: Option<u64>| time.map(|ms| ms.saturating_add_signed(offset_ms));
    MqttSession {
        disconnected_ms: rebase(session.disconnected_ms),
        will_due_ms: rebase(session.will_due_ms),
        ..session
    }
}

/// `None` for a message that does not expire.
fn rebase_retained(payload: &Payload, offset_ms: i64) -> Option<Payload> {
    let message = Message::parse(Bytes::copy_from_slice(&payload.bytes)).ok()?;
    message.expires_at_ms()?;

    let message = message.with_received_at(message.received_at_ms()?.saturating_add_signed(offset_ms));
    Some(Payload { bytes: [&message.head()[..], message.body()].concat().into(), ..*payload })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_of_a_sealed_queue_is_not_sealed() {
        let original = Queue::default().with_seal(true);
        assert!(original.is_sealed());
        assert!(!with_placement(original, Queue::default()).is_sealed());
    }
}
