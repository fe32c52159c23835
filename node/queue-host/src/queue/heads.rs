//! The `timestamp` property of each queue's first ready message, which tells how long messages wait.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_proto::message::Message;

use super::hosts::QueueHosts;
use super::protocol::{Body, Delivery, load_bodies};

/// Time after which a call reads no further message from disk. Later calls go on with the rest.
const READ_BUDGET: Duration = Duration::from_millis(250);

/// The position and timestamp of each queue's head that was last read from disk, so that it is read only once.
#[derive(Default)]
pub struct HeadCache(Mutex<FxHashMap<GroupId, (u64, Option<u64>)>>);

impl QueueHosts {
    /// The head timestamps of those of `groups` that have one. Wakes no group.
    pub async fn head_timestamps(self: Arc<Self>, groups: Vec<GroupId>) -> Vec<(GroupId, u64)> {
        let quorum = self.quorum.inspect(&groups, |machine| machine.peek(0, 1)).await;
        let read = move || {
            let view = self.metadata.projections().load();
            self.heads.0.lock().retain(|group, _| view.queue_of_group(*group).is_some());
            let classic = groups.iter().filter_map(|group| Some((*group, self.classic.peek(*group, 0, 1)?)));
            let (mut timestamps, deadline) = (Vec::new(), Instant::now() + READ_BUDGET);
            for (group, mut head) in quorum.into_iter().chain(classic) {
                timestamps.extend(self.timestamp(group, &mut head, deadline).map(|seconds| (group, seconds)));
            }
            timestamps
        };
        warren_env::blocking::spawn(read).await.unwrap_or_default()
    }

    fn timestamp(&self, group: GroupId, head: &mut [Delivery], deadline: Instant) -> Option<u64> {
        let position = match &head.first()?.body {
            Body::InLog(reference, _) => reference.0,
            Body::InStore(_, position) => *position,
            body @ (Body::Here(_) | Body::Gone | Body::Unreadable) => return timestamp_of(body),
        };
        if let Some((_, timestamp)) = self.heads.0.lock().get(&group).filter(|(known, _)| *known == position) {
            return *timestamp;
        }
        if Instant::now() > deadline {
            return None;
        }
        load_bodies(group, head, &self.quorum.entry_reader());
        let timestamp = timestamp_of(&head.first()?.body);
        self.heads.0.lock().insert(group, (position, timestamp));
        timestamp
    }
}

fn timestamp_of(body: &Body) -> Option<u64> {
    let Body::Here(container) = body else { return None };
    let message = Message::parse(container.clone()).ok()?;
    message.stamped_timestamp().or_else(|| message.into_amqp091().properties().timestamp())
}
