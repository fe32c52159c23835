//! Keeps [shared bodies](warren_proto::batch::shared_bodies) shared through conversions.
//!
//! The classic store also shares bodies whose messages have no body id, because they were published before the feature
//! flag. Such a body gets an id on its way into a log. The id is a hash of the body, so all queues and nodes arrive at
//! the same one without any record, and no other body gets it.
//!
//! A copy needs no room for the bodies that its node has already. Admission estimates their part from a sample.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use warren_cluster::peer_calls::{Codec, Method, PeerCalls};
use warren_env::time::Instant;
use warren_metastore::records::{Handover, Queue};
use warren_proto::batch::{BodyKey, MIN_SHARED_BYTES};
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::message::annotations::{body_id, with_body_id};
use warren_queue_host::queue::classic::ClassicHost;
use warren_queues::StoredMessage;
use warren_queues::classic::Entry;
use warren_queues::handover::Backlog;
use warren_queues::quorum::MV11;
use warren_raft::machine::EntryReader;

use super::admission::Size;
use super::copy::{blocking, read_log, read_store};
use super::room::CALL_TIMEOUT;
use super::{Mirroring, StepError};

/// Asks how many of some bodies a node's log has. A key is sent as its id, length and checksum.
const BODIES: Method<Vec<(u64, u32, u32)>, usize> = Method::new("placement/bodies", Codec::JSON, Codec::JSON);
/// The places in a backlog at which a sample reads a message.
const SAMPLE_SIZE: u64 = 32;
/// How long the nodes' answers about a waiting queue are used.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(30);

/// How many places of a sample have a body that a node holds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Held(usize);

impl Held {
    /// The part of a queue's `bytes` that the node lacks. One hit is discounted, for what lies between the places.
    pub fn rest_of(self, bytes: u64) -> u64 {
        bytes - bytes / SAMPLE_SIZE * (self.0 as u64).min(SAMPLE_SIZE).saturating_sub(1)
    }
}

/// The samples of the queues that wait for disk space.
#[derive(Default)]
pub(super) struct Samples(Mutex<BTreeMap<GroupId, Sample>>);

#[derive(Clone)]
struct Sample {
    side: Handover,
    /// The queue's size when the keys were read. They are not read again while it stays the same.
    size: Size,
    keys: Vec<BodyKey>,
    held: BTreeMap<NodeId, Held>,
    asked_at: Instant,
}

impl Samples {
    /// Forgets the samples of all other queues.
    pub fn keep_only(&self, groups: &[GroupId]) {
        let groups = BTreeSet::from_iter(groups);
        self.0.lock().retain(|group, _| groups.contains(group));
    }
}

/// The message's head and body, if the body is large enough to be shared.
fn large_parts(message: &StoredMessage) -> Option<(&[u8], &[u8])> {
    Some(message.container().split_at(message.meta_size() as usize)).filter(|(_, body)| body.len() >= MIN_SHARED_BYTES)
}

/// The id for a body whose message has none.
fn content_id(body: &[u8]) -> u64 {
    Sha256::digest(body)[..size_of::<u64>()].iter().fold(0, |id, byte| id << 8 | u64::from(*byte))
}

/// The message with a body id, if it lacks one and other queues have its body: in the classic store if it `is_shared`
/// there, or else in the `log`, to which they have gone before.
pub(super) fn identified(message: &StoredMessage, is_shared: bool, log: &dyn EntryReader) -> Option<StoredMessage> {
    let (_, body) = large_parts(message).filter(|(head, _)| body_id(head).is_none())?;
    let id = Some(content_id(body)).filter(|id| is_shared || log.has_body(BodyKey::of(*id, body)))?;
    let head = with_body_id(&message.container().slice(..message.meta_size() as usize), id)?;
    StoredMessage::new(head.len() as u32, [&head[..], body].concat().into())
}

/// The large messages at [`SAMPLE_SIZE`] places of a backlog, one place at random in each equal part of its bytes. A
/// message is listed once for each place in it.
fn sampled(backlog: Backlog) -> Vec<Entry> {
    let part = (backlog.bytes() / SAMPLE_SIZE).max(1);
    let mut places = (0..SAMPLE_SIZE).map(|number| number * part + warren_env::random::id() % part).peekable();

    let mut entries = Vec::new();
    let mut end = 0;
    for entry in backlog {
        end += u64::from(entry.size());
        while places.next_if(|place| *place < end).is_some() {
            entries.extend(Some(entry).filter(|entry| entry.size() as usize >= MIN_SHARED_BYTES));
        }
    }
    entries
}

impl Mirroring {
    pub(super) fn register_body_call(self: &Arc<Self>, calls: &PeerCalls) {
        BODIES.serve(calls, self, |mirroring, keys| async move {
            Ok(mirroring.count_in_log(keys.into_iter().map(|(id, length, crc)| BodyKey { id, length, crc })))
        });
    }

    /// Whether the feature flags let logs share bodies.
    pub(super) fn logs_share_bodies(&self) -> bool {
        self.hosts.groups.newest_allowed() >= MV11
    }

    fn count_in_log(&self, keys: impl Iterator<Item = BodyKey>) -> usize {
        let log = self.queues.entry_reader();
        keys.filter(|key| log.has_body(*key)).count()
    }

    /// The part of a queue's bodies that each node has on the `side` that would get a copy.
    pub(super) async fn held_bodies(&self, queue: &Queue, side: Handover, size: Size) -> BTreeMap<NodeId, Held> {
        if !self.logs_share_bodies() {
            return BTreeMap::new();
        }
        let earlier = self.samples.0.lock().get(&queue.group).filter(|sample| sample.side == side).cloned();
        let keys = match earlier {
            Some(sample) if sample.asked_at.elapsed() < SAMPLE_LIFETIME => return sample.held,
            Some(sample) if sample.size == size => sample.keys,
            _ => match self.sample_keys(queue).await {
                Ok(keys) => keys,
                Err(_) => return BTreeMap::new(),
            },
        };

        let held = match side {
            _ if keys.is_empty() => BTreeMap::new(),
            Handover::ToLog => self.held_in_logs(&keys).await,
            Handover::ToStore => {
                [(self.me, Held(keys.iter().filter(|key| self.classic.store().has_body(**key)).count()))].into()
            }
        };
        self.samples
            .0
            .lock()
            .insert(queue.group, Sample { side, size, keys, held: held.clone(), asked_at: Instant::now() });
        held
    }

    async fn held_in_logs(&self, keys: &[BodyKey]) -> BTreeMap<NodeId, Held> {
        let request = Vec::from_iter(keys.iter().map(|key| (key.id, key.length, key.crc)));
        let peers = self.running_peers();
        let replies =
            join_all(peers.iter().map(|peer| BODIES.ask(self.replicas.transport(), *peer, &request, CALL_TIMEOUT)))
                .await;

        let counts = peers.into_iter().zip(replies).map(|(peer, count)| (peer, Held(count.unwrap_or_default())));
        counts.chain([(self.me, Held(self.count_in_log(keys.iter().copied())))]).collect()
    }

    /// The keys that the sampled bodies of a queue would have in a copy.
    async fn sample_keys(&self, queue: &Queue) -> Result<Vec<BodyKey>, StepError> {
        let group = queue.group;
        let in_log = match self.own_member(queue) {
            Some(member) => Some(member.inspect(|machine| machine.state().backlog(0)).await?),
            None => None,
        };
        let log = self.hosts.entry_reader();

        let read_keys = move |host: &ClassicHost| {
            let is_in_log = in_log.is_some();
            let entries = sampled(in_log.or_else(|| host.backlog(group, 0)).ok_or(StepError::Stopped)?);
            let mut keys = Vec::new();
            for same in entries.chunk_by(|a, b| a.position == b.position) {
                let read =
                    if is_in_log { read_log(&*log, group, &same[..1]) } else { read_store(host, group, &same[..1]) };
                let Some(message) = read?.pop().flatten() else { continue };
                let Some((head, body)) = large_parts(&message) else { continue };
                if let Some(id) = body_id(head).or_else(|| (!is_in_log).then(|| content_id(body))) {
                    keys.extend(std::iter::repeat_n(BodyKey::of(id, body), same.len()));
                }
            }
            Ok(keys)
        };
        blocking(&self.classic, read_keys).await?
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use warren_proto::batch::Batch;
    use warren_proto::ids::Reference;
    use warren_proto::message::Message;
    use warren_raft::machine::ReadError;

    use super::*;

    /// A log that has no entries, and at most one shared body.
    struct Log(Option<BodyKey>);

    impl EntryReader for Log {
        fn cached(&self, _: GroupId, _: u64) -> Option<Batch> {
            None
        }

        fn read(&self, _: GroupId, indexes: &[u64]) -> Result<Vec<Option<Batch>>, ReadError> {
            Ok(vec![None; indexes.len()])
        }

        fn read_commands(&self, _: GroupId, references: &[Reference]) -> Result<Vec<Option<Bytes>>, ReadError> {
            Ok(vec![None; references.len()])
        }

        fn has_body(&self, key: BodyKey) -> bool {
            self.0 == Some(key)
        }
    }

    fn message(routing_key: &str, body: &[u8]) -> StoredMessage {
        let head =
            Message::new(&mut Default::default(), "", routing_key.as_bytes(), &[0, 0], Bytes::new()).into_parts().0;
        StoredMessage::new(head.len() as u32, [&head[..], body].concat().into()).unwrap()
    }

    fn key(message: &StoredMessage) -> BodyKey {
        let (head, body) = large_parts(message).unwrap();
        BodyKey::of(body_id(head).unwrap(), body)
    }

    #[test]
    fn all_queues_of_a_stored_body_get_the_same_id_down_to_the_last() {
        let body = [7; MIN_SHARED_BYTES];
        let first = identified(&message("a", &body), true, &Log(None)).unwrap();
        let last = identified(&message("b", &body), false, &Log(Some(key(&first)))).unwrap();
        assert_eq!(key(&first), key(&last));
        assert!(key(&last).matches(&body));

        let other = identified(&message("a", &[8; MIN_SHARED_BYTES]), true, &Log(None)).unwrap();
        assert_ne!(key(&other).id, key(&first).id);
        assert!(identified(&first, true, &Log(None)).is_none(), "it has an id already");
    }

    #[test]
    fn a_small_body_or_that_of_one_queue_gets_no_id() {
        assert!(identified(&message("a", &[7; MIN_SHARED_BYTES - 1]), true, &Log(None)).is_none());
        assert!(identified(&message("a", &[7; MIN_SHARED_BYTES]), false, &Log(None)).is_none());
    }

    #[test]
    fn a_node_with_all_sampled_bodies_still_needs_a_little_room() {
        assert_eq!([0, 1, 17, 32].map(|hits| Held(hits).rest_of(3200)), [3200, 3200, 1600, 100]);
    }
}
