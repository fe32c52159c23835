//! Mandatory messages whose only destinations are the holding queues of delayed or deduplicating exchanges.
//!
//! Such an exchange routes a message after its confirm, when it can no longer be returned. So the message is returned at
//! once if it would have no route now. Otherwise it is marked, and its holding queue keeps it should the route vanish.

use warren_metastore::projections::{HeaderLookup, QueueTarget, Routed};
use warren_metastore::records::Hold;
use warren_proto::message::directives::SCHEDULE_CANCEL;
use warren_proto::message::{Message, annotations};
use warren_proto::table::FieldValue;

use crate::outbox::Released;
use crate::queue_rpc::protocol::QueuedMessage;
use crate::queue_rpc::router::QueueRouter;
use crate::route::Route;

/// Whether exchanges hold all copies of the message. A route that a frontend has narrowed does not count: that is an
/// MQTT delayed publish, whose topic may well have no subscriber.
#[inline]
pub(in crate::session) fn is_only_held(route: &Route) -> bool {
    route.queues.iter().all(|queue| Hold::of_queue(&queue.name, queue.kind).is_some())
        && !route.queues.is_empty()
        && route.replies.is_empty()
        && !route.narrowed
}

/// Marks a message that [is only held](is_only_held). Returns its route, which is empty if no exchange would pass it on.
pub(in crate::session) fn keep_or_return(router: &QueueRouter, route: &Route, message: &mut QueuedMessage) -> Route {
    let Ok(parsed) = Message::parse([&message.head[..], &message.body].concat().into()) else { return route.clone() };

    // One holding queue is enough to keep the promise. The others may have no route on purpose.
    let keeper = route.queues.iter().find(|queue| has_route_from(router, queue, &parsed));
    let Some(keeper) = keeper.or_else(|| route.queues.first().filter(|_| router.metadata().may_lack_routes())) else {
        return Route { queues: Routed::new(), ..route.clone() };
    };
    message.head = parsed.with_annotation(annotations::MANDATORY_IN, FieldValue::text(&*keeper.name)).head().clone();
    route.clone()
}

/// Whether the message would reach a queue if the holding queue released it now. A cancellation needs no route.
fn has_route_from(router: &QueueRouter, queue: &QueueTarget, message: &Message) -> bool {
    let record = queue.record();
    let Some((hold, exchange)) = Hold::of_queue(&queue.name, queue.kind).zip(record.holds_for()) else { return true };

    let has_schedule_ids =
        || router.metadata().exchange(&queue.vhost, exchange).is_some_and(|it| it.has_schedule_ids());
    if message.has_header(SCHEDULE_CANCEL) && has_schedule_ids() {
        return true;
    }
    Released::new(message.clone(), hold, &queue.name)
        .is_none_or(|released| !released.route(router, &queue.vhost, exchange).0.is_empty())
}
