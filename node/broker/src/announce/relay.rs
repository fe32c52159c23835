//! Moves a backlog's items to the queues that they route to.

use std::sync::Arc;
use std::time::Duration;

use warren_cluster::events::BoundedQueue;
use warren_env::time::Instant;
use warren_proto::message::Message;
use warren_queue_host::queue_rpc::protocol::{Attributes, QueuedMessage};
use warren_queue_host::queue_rpc::registry::{SessionEvent, Sessions};
use warren_queue_host::queue_rpc::router::QueueRouter;
use warren_queue_host::session::Session;

const BATCH: usize = 128;
/// Interval of retries while a queue owes a reply.
const TICK: Duration = Duration::from_millis(100);
/// How long a slow queue may hold up the others. After that it misses messages until it has caught up.
const MAX_STALL: Duration = Duration::from_secs(5);

/// `convert` makes an item's message, and names its virtual host.
pub async fn run<T>(
    router: &Arc<QueueRouter>,
    backlog: &BoundedQueue<T>,
    convert: impl Fn(T) -> Option<(Arc<str>, Message)>,
) {
    // Open the session only when the first item arrives, since most nodes never have one to publish.
    backlog.ready().await;
    let (sender, mut replies) = Sessions::channel(router.entry_reader());
    let mut session = Session::open(router, sender);
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut blocked_since: Option<Instant> = None;

    loop {
        blocked_since = session.is_blocked().then(|| blocked_since.unwrap_or_else(Instant::now));
        tokio::select! {
            () = backlog.ready(), if blocked_since.is_none_or(|since| since.elapsed() >= MAX_STALL) => {
                for (vhost, message) in std::iter::from_fn(|| backlog.pop()).take(BATCH).filter_map(&convert) {
                    if !publish(router, &mut session, &vhost, &message) {
                        backlog.count_dropped();
                    }
                    if blocked_since.is_none() && session.is_blocked() {
                        break;
                    }
                }
            }
            reply = replies.recv() => match reply {
                Some(SessionEvent::Queue(to)) => session.handle(to, &mut Vec::new()),
                Some(SessionEvent::NodeUp(node)) => session.node_up(node),
                Some(SessionEvent::Missed { group, .. }) => session.missed(group),
                Some(SessionEvent::Close(_)) => {}
                None => return,
            },
            _ = tick.tick(), if blocked_since.is_some() || session.needs_tick() => session.tick(&mut Vec::new()),
        }

        session.flush();
        tokio::task::yield_now().await;
    }
}

/// Returns whether all of the message's queues had room.
fn publish(router: &QueueRouter, session: &mut Session, vhost: &str, message: &Message) -> bool {
    // Publish nothing on a standby, whose queues hold only copies of the primary's messages.
    if router.metadata().is_standby_vhost(vhost) {
        return true;
    }

    let view = router.metadata().projections().peek();
    let keys = [message.routing_key()];
    let (mut queues, passed) =
        warren_recent_history::route(&view, router.me(), (vhost, message.exchange()), &keys, message);
    router.history.record(&passed, message.head(), message.body());

    // A queue that still has no room misses the message.
    let routed = queues.len();
    queues.retain(|queue| !session.is_blocked_at(queue.group));

    let head = message.head().clone();
    let body = message.body().clone();
    session.publish(&queues, QueuedMessage { head, body, attributes: Attributes::default() });
    queues.len() == routed
}
