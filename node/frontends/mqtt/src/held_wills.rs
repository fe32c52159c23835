//! Holds wills back from unreplicated queues while the cluster yields to its standby.
//!
//! A planned promotion closes all clients, and is cancelled if an unreplicated queue then has messages. It cannot tell
//! the wills of the clients that it has closed from confirmed messages, so those wills are held here. They are enqueued
//! if the promotion is cancelled for another reason, and are otherwise dropped with those queues.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use warren_broker::queue_rpc::registry::Sessions;
use warren_broker::{Broker, Route, Session};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Standby, StandbyRole};
use warren_proto::message::Message;

use crate::connection::queued;

/// Short, so that the wills precede what their clients publish once the cluster has reopened.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// At most one for each connection that the node had. One task watches them while there are any.
#[derive(Default)]
struct HeldWills(Mutex<Vec<(Vec<Arc<QueueTarget>>, Message)>>);

/// Takes the queues that must wait out of a will's route.
pub fn hold(broker: &Arc<Broker>, vhost: &str, route: &mut Route, will: &Message) {
    if !broker.metadata().is_standby_vhost(vhost) || role(broker) != StandbyRole::Yielding {
        return;
    }
    let must_wait = |queue: &QueueTarget| !queue.location().is_group() && queue.record().exclusive_owner.is_none();
    let queues: Vec<_> = route.queues.iter().filter(|queue| must_wait(queue)).cloned().collect();
    if queues.is_empty() {
        return;
    }
    route.queues.retain(|queue| !must_wait(queue));
    route.narrowed = true;

    let service = broker.service::<HeldWills>();
    let mut held = service.0.lock();
    if held.is_empty() {
        tokio::spawn(await_outcome(Arc::downgrade(broker)));
    }
    held.push((queues, will.clone()));
}

fn role(broker: &Broker) -> StandbyRole {
    Standby::active(&broker.metadata().tree()).map_or(StandbyRole::Promoted, |standby| standby.role())
}

async fn await_outcome(broker: Weak<Broker>) {
    let (broker, outcome) = loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(broker) = broker.upgrade() else { return };
        let outcome = role(&broker);
        if outcome != StandbyRole::Yielding {
            break (broker, outcome);
        }
    };

    let wills = std::mem::take(&mut *broker.service::<HeldWills>().0.lock());
    if outcome == StandbyRole::Following {
        tracing::info!(wills = wills.len(), "dropped wills for queues that the standby does not cover");
        return;
    }
    let mut session = Session::open(broker.router(), Sessions::channel(broker.entry_reader()).0);
    for (queues, will) in wills {
        session.publish(&queues, queued(&will));
    }
    // A closed session goes on sending what it has published.
    drop(session.close());
}
