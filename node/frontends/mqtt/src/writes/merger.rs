//! Merges the writes of many clients into few metadata commands.
//!
//! Every command copies a path through the tree and the projections on every node, however little it changes. A write
//! is sent at once while few are in flight. Only the writes that arrive beyond those wait, and share the next command.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::{join_all, select_all};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_broker::events::{Attributed, acting_user};
use warren_broker::metadata::{Metadata, WriteError, in_line_of};
use warren_metastore::machine::Write;

/// Batches in flight.
const SENDERS: usize = 8;
/// Writes in a batch.
const BATCH: usize = 32;
/// Writes in flight.
pub const CAPACITY: usize = SENDERS * BATCH;
/// A write with more operations, or more bytes of messages, gets a command of its own.
const MAX_MERGED_OPS: usize = 32;
const MAX_MERGED_BYTES: usize = 8 << 10;

/// What a merger writes. It decides for how long a command is resent, when callers give up for lack of a majority.
#[derive(Clone, Copy)]
pub enum Kind {
    /// These writes are conditional and do no harm when late, so a command goes on while any caller waits.
    Sessions,
    /// A late write could replace its publisher's next value, so a command ends once any caller has given up.
    Retained,
}

pub struct Merger {
    metadata: Metadata,
    vhost: Arc<str>,
    kind: Kind,
    state: Mutex<State>,
}

/// Invariant: writes wait only while a sender runs.
#[derive(Default)]
struct State {
    waiting: VecDeque<Request>,
    senders: usize,
}

struct Request {
    write: Write,
    is_small: bool,
    /// The user whom the write's events name. A command has only one.
    user: Option<Arc<str>>,
    reply: oneshot::Sender<Result<(), WriteError>>,
}

impl Merger {
    pub fn new(metadata: Metadata, vhost: Arc<str>, kind: Kind) -> Arc<Self> {
        Arc::new(Merger { metadata, vhost, kind, state: Mutex::default() })
    }

    /// Applies a write that holds `bytes` of messages, for a caller that has waited `since` then.
    pub async fn write(self: &Arc<Self>, write: Write, bytes: usize, since: Instant) -> Result<(), WriteError> {
        let is_small = write.ops().len() <= MAX_MERGED_OPS && bytes <= MAX_MERGED_BYTES;
        let applied = async {
            let (reply, replied) = oneshot::channel();
            self.push(Request { write, is_small, user: acting_user(), reply });
            replied.await.unwrap_or(Err(WriteError::Timeout))
        };
        self.metadata.within_timeout(since, applied).await?
    }

    fn push(self: &Arc<Self>, request: Request) {
        let mut state = self.state.lock();
        state.waiting.push_back(request);
        if state.senders < SENDERS {
            state.senders += 1;
            tokio::spawn(in_line_of(Some(Arc::clone(&self.vhost)), Arc::clone(self).send_waiting()));
        }
    }

    async fn send_waiting(self: Arc<Self>) {
        while let Some(batch) = self.next_batch() {
            join_all(commands_of(batch).into_iter().map(|requests| self.send(requests))).await;
        }
    }

    /// `None` ends the calling sender.
    fn next_batch(&self) -> Option<Vec<Request>> {
        let mut state = self.state.lock();
        let count = state.waiting.len().min(BATCH);
        if count == 0 {
            state.senders -= 1;
            return None;
        }
        Some(state.waiting.drain(..count).collect())
    }

    async fn send(&self, mut requests: Vec<Request>) {
        let results = match self.commit(&mut requests).await {
            // A refused command has changed nothing. Repeat its writes singly, so that each gets its own verdict.
            Err(WriteError::Refused(_) | WriteError::Standby) if requests.len() > 1 => {
                join_all(requests.chunks_mut(1).map(|single| self.commit(single))).await
            }
            result => vec![result; requests.len()],
        };
        for (request, result) in requests.into_iter().zip(results) {
            let _ = request.reply.send(result);
        }
    }

    /// Applies one or more writes as one command.
    async fn commit(&self, requests: &mut [Request]) -> Result<(), WriteError> {
        let write = Write::new(requests.iter().flat_map(|request| request.write.ops()).cloned().collect());
        let user = requests[0].user.clone();
        let applied = async {
            match user {
                Some(user) => self.metadata.write(write).by(&user).await,
                None => self.metadata.write(write).await,
            }
        };

        tokio::select! {
            biased;
            () = self.abandoned(requests) => Err(self.metadata.timeout_error()),
            result = applied => result.map(drop),
        }
    }

    async fn abandoned(&self, requests: &mut [Request]) {
        match self.kind {
            Kind::Sessions => {
                for request in requests {
                    request.reply.closed().await;
                }
            }
            Kind::Retained => {
                drop(select_all(requests.iter_mut().map(|request| Box::pin(request.reply.closed()))).await)
            }
        }
    }
}

/// Divides a batch into commands, without the writes whose callers have given up. Each caller has one write at a time,
/// so their order does not matter.
fn commands_of(batch: Vec<Request>) -> Vec<Vec<Request>> {
    let mut commands: Vec<Vec<Request>> = Vec::new();
    for request in batch.into_iter().filter(|request| !request.reply.is_closed()) {
        let fits = |first: &Request| first.is_small && request.is_small && first.user == request.user;
        match commands.iter_mut().find(|command| fits(&command[0])) {
            Some(command) => command.push(request),
            None => commands.push(vec![request]),
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use warren_metastore::tree::{AbortCode, Op};
    use warren_proto::ids::NodeId;

    use super::*;

    /// Makes the writes of these users at once. Returns which of them succeeded, and the number of commands.
    async fn write_together(writes: Vec<(&str, Vec<Op>)>) -> (Vec<bool>, u64) {
        let metadata = Metadata::detached(NodeId(1));
        let merger = Merger::new(metadata.clone(), "/".into(), Kind::Sessions);
        let replies = writes.into_iter().map(|(user, ops)| {
            let (reply, replied) = oneshot::channel();
            merger.push(Request { write: Write::new(ops), is_small: true, user: Some(user.into()), reply });
            async { replied.await.unwrap().is_ok() }
        });
        let results = join_all(replies).await;
        (results, metadata.projections().load().applied().index())
    }

    #[tokio::test]
    async fn waiting_writes_share_a_command_for_each_user() {
        let writes = ["a", "b"].into_iter().cycle().take(2 * BATCH).map(|user| (user, Vec::new()));
        assert_eq!(write_together(writes.collect()).await, (vec![true; 2 * BATCH], 4));
    }

    #[tokio::test]
    async fn a_refused_write_fails_no_other() {
        let writes = vec![("a", Vec::new()), ("a", vec![Op::Abort(AbortCode::InUse)]), ("a", Vec::new())];
        assert_eq!(write_together(writes).await.0, [true, false, true]);
    }
}
