//! Reads a few properties of each queue's first ready message, and caches them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_proto::message::Message;

use super::ages::AgeCache;
use super::hosts::QueueHosts;
use crate::dead_letter::deaths::is_redriven;
use crate::queue_rpc::protocol::{Body, Delivery, load_bodies};

/// Time after which a call reads no further message from disk. Later calls go on with the rest.
pub(super) const READ_BUDGET: Duration = Duration::from_millis(250);

/// The properties of a queue's first ready message.
#[derive(Debug, Clone, Copy, Default)]
pub struct Head {
    /// Its `timestamp` property.
    pub timestamp: Option<u64>,
    /// Whether it was dead-lettered, and has not been redriven since.
    pub is_dead_letter: bool,
    /// Whether it has a time to live of its own.
    pub expires: bool,
}

/// What was last read from disk for each queue, so that it is read only once.
#[derive(Default)]
pub struct HeadCache {
    by_position: Mutex<FxHashMap<GroupId, (u64, Option<Head>)>>,
    pub(super) ages: AgeCache,
}

impl QueueHosts {
    /// Reads the first ready message of each queue in `groups` that has one. Wakes no group.
    #[warren_env::boxed]
    pub async fn read_heads(self: Arc<Self>, groups: Vec<GroupId>) -> Vec<(GroupId, Head)> {
        let quorum = self.quorum.inspect(&groups, |machine| machine.peek(0, 1)).await;
        let read = move || {
            let view = self.metadata.projections().load();
            self.heads.by_position.lock().retain(|group, _| view.queue_of_group(*group).is_some());
            let classic = groups.iter().filter_map(|group| Some((*group, self.classic.peek(*group, 0, 1)?)));
            let mut heads = Vec::new();
            let deadline = Instant::now() + READ_BUDGET;
            for (group, mut first) in quorum.into_iter().chain(classic) {
                heads.extend(self.head(group, &mut first, deadline).map(|head| (group, head)));
            }
            heads
        };
        warren_env::blocking::spawn(read).await.unwrap_or_default()
    }

    /// Reads a queue's first message, unless it is cached or the deadline has passed.
    fn head(&self, group: GroupId, first: &mut [Delivery], deadline: Instant) -> Option<Head> {
        let position = match &first.first()?.body {
            Body::InLog(reference, _) => reference.0,
            Body::InStore(_, position) => *position,
            body @ (Body::Here(_) | Body::Gone | Body::Unreadable) => return head_of(body),
        };
        if let Some((_, head)) = self.heads.by_position.lock().get(&group).filter(|(known, _)| *known == position) {
            return *head;
        }

        if Instant::now() > deadline {
            return None;
        }
        load_bodies(group, first, &self.entry_reader());
        let head = head_of(&first.first()?.body);
        self.heads.by_position.lock().insert(group, (position, head));
        head
    }
}

fn head_of(body: &Body) -> Option<Head> {
    let Body::Here(container) = body else { return None };
    let message = Message::parse(container.clone()).ok()?;
    Some(Head {
        is_dead_letter: message.is_dead_lettered() && !is_redriven(&message),
        expires: message.expiration_ms().is_some(),
        timestamp: message.stamped_timestamp().or_else(|| message.into_amqp091().properties().timestamp()),
    })
}
