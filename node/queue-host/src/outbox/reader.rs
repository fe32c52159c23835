//! Reads letters from their queue's storage, as far as the node has memory for them.

use std::sync::Arc;
use std::time::Duration;

use warren_env::time::Instant;
use warren_proto::ids::Reference;
use warren_queues::outbox::Letter;
use warren_raft::machine::detached_command;

use super::outgoing::Outgoing;
use super::quota::Quota;
use super::source::Summary;
use super::worker::Context;
use crate::body_id;
use crate::dead_letter::DropCause;
use crate::queue_rpc::protocol::{Body, load};

/// Letters that are read at a time.
pub(super) const CHUNK: usize = 256;
/// Bytes that are read from the log at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// Pause after a failed read.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Loads the messages of one outbox.
pub(super) struct Reader {
    pub quota: Quota,
    paused_until: Instant,
    /// A random number, drawn when it is first needed. A letter's body id is this number plus its position.
    body_id_base: Option<u64>,
}

impl Reader {
    pub fn new(cx: &Context) -> Self {
        let quota = Quota::new(cx.router.sessions().budget().dead_letters.clone());
        Reader { quota, paused_until: Instant::now(), body_id_base: None }
    }

    /// Reads a prefix of `letters`, which is empty while memory is short or storage fails. A permanently lost message
    /// is returned as `None` and counted as dropped. See [`Quota::grant`] for `is_busy`.
    pub async fn read(
        &mut self,
        cx: &Context,
        outbox: &Summary,
        letters: &[Letter],
        is_busy: bool,
    ) -> Vec<Option<Arc<Outgoing>>> {
        if Instant::now() < self.paused_until {
            return Vec::new();
        }
        let Some(mut grant) = self.quota.grant(letters.iter().map(|letter| letter.size), is_busy) else {
            return Vec::new();
        };

        let mut bodies = from_cache(cx, &letters[..grant.count]);
        if bodies.iter().any(Body::needs_read) {
            bodies = from_disk(cx, bodies).await;
        }
        grant.resize(bodies.iter().map(|body| body.len() as u32));
        bodies.truncate(grant.count);

        // A missing message is given up only if no other node has it. A replica that lacks one is stopping or damaged,
        // and leaves it to the next leader.
        let is_only_copy = !cx.is_replicated;
        let grant = Arc::new(grant);
        let mut contents = Vec::with_capacity(bodies.len());
        for (letter, body) in letters.iter().zip(bodies) {
            let mut content = match body {
                Body::Here(container) => Outgoing::new(container, letter, &cx.name.queue, outbox, Arc::clone(&grant)),
                Body::Gone if is_only_copy => None,
                Body::Gone | Body::Unreadable | Body::InLog(..) | Body::InStore(..) => break,
            };
            match &mut content {
                Some(content) => {
                    content.check_for_retry_loop(&cx.router, cx.group);
                    self.assign_body_id(cx, outbox, letter, content);
                }
                None => cx.dropped(outbox, DropCause::Unreadable, 1),
            }
            contents.push(content.map(Arc::new));
        }

        if contents.is_empty() {
            tracing::warn!(queue = %cx.name.queue, vhost = %cx.name.vhost, "failed to read outbox, will retry");
            self.paused_until = Instant::now() + RETRY_INTERVAL;
        }
        contents
    }

    /// Gives a large message an id if its route has several queues. A letter is read again for each target that has
    /// fallen behind, and gets the same id each time.
    fn assign_body_id(&mut self, cx: &Context, outbox: &Summary, letter: &Letter, content: &mut Outgoing) {
        let message = content.message();
        if !body_id::may_get_id(message.head(), message.body(), &cx.router.flags) {
            return;
        }

        let route = content.route(&cx.router, &cx.name, &outbox.address.exchange);
        if route.queues.is_ok_and(|queues| body_id::is_fan_out(&queues)) {
            let base = *self.body_id_base.get_or_insert_with(warren_env::random::id);
            content.set_body_id(base.wrapping_add(letter.position));
        }
    }
}

/// The bodies for one read, with the content of those whose log entries are in memory.
fn from_cache(cx: &Context, letters: &[Letter]) -> Vec<Body> {
    let mut bodies = Vec::with_capacity(letters.len());
    let mut bytes = 0;
    let mut index = None;
    let mut entry = None;

    for letter in letters {
        let mut body = Arc::clone(&cx.source).body(letter);
        let reference = body.in_log();
        if reference.map(Reference::index) != index {
            index = reference.map(Reference::index);
            entry = index.and_then(|index| cx.router.entries.cached(cx.group, index));
            // Count half a chunk for each entry that is not cached. The size of its messages' headers is unknown until
            // they are read, and is bounded only by the size of an entry.
            bytes += if entry.is_none() { CHUNK_BYTES / 2 } else { 0 };
        }
        if body.has_annotations_in_log() {
            bytes +=
                letter.annotations.iter().flat_map(|all| all.commands()).map(|(_, size)| size as usize).sum::<usize>();
        } else if let Some(entry) = &entry {
            body.load_from(|reference| detached_command(entry, reference.position()));
        }

        bytes += body.len();
        bodies.push(body);
        if bytes >= CHUNK_BYTES {
            break;
        }
    }
    bodies
}

/// Reads the bodies on a blocking thread. Returns none if that thread panics.
async fn from_disk(cx: &Context, mut bodies: Vec<Body>) -> Vec<Body> {
    let _turn = cx.node.readers.acquire().await;
    let group = cx.group;
    let entries = cx.router.entry_reader();
    let read = move || {
        load(group, &mut bodies.iter_mut().collect::<Vec<_>>(), &entries);
        bodies
    };
    warren_env::blocking::spawn(read).await.unwrap_or_default()
}
