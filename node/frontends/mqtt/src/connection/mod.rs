//! One connection: a task that reads, handles and writes in batches.

mod acks;
mod assignments;
mod close;
mod commit;
mod deliver;
mod fencing;
mod open;
mod oversized;
mod publish;
mod queues;
mod replay;
mod resume;
mod retain_only;
mod rights;
mod run;
mod shares;
mod subscribe;
mod timer;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use warren_broker::access::Watch;
use warren_broker::intake::Inflow;
use warren_broker::operations::Context;
use warren_broker::queue_rpc::client_ids::Claim;
use warren_broker::{Broker, Delivered, EventReceiver, Publisher, Session};
use warren_metastore::machine::Write;
use warren_metastore::records::{MqttSession, Stored};
use warren_proto::message::Message;
use warren_proto::mqtt::Version;

pub use publish::queued;

use crate::encoder::Encoder;
use crate::flows::Flows;
use crate::overtaking::QueuedReplays;
use crate::service::{Mqtt, Permits};
use crate::sessions::Queues;
use crate::subscriptions::Subscriptions;
use crate::transport::{Framing, Transport};

/// An admitted connection. What few connections need is boxed, since most are idle.
struct Connection {
    mqtt: Arc<Mqtt>,
    transport: Transport,
    version: Version,
    client_id: Arc<str>,
    caller: Context,
    registration: Registration,
    claim: Claim,
    access: Watch,
    /// In seconds; 0 is off.
    keep_alive: u16,
    /// Time to the next tick; zero if something has happened since the last.
    pause: Duration,
    will: Option<Box<Will>>,

    /// The session expiry interval, in seconds.
    expiry: u32,
    record: Option<Box<Stored<MqttSession>>>,
    /// What a clean start has yet to write, because there was no majority.
    deferred: Option<Vec<Write>>,
    subscriptions: Subscriptions,
    queues: Queues,
    flows: Flows,
    staged: commit::Staged,

    /// The connection as a client of queues.
    session: Session,
    events: EventReceiver,

    publisher: Publisher,
    has_published: bool,
    inflow: Inflow,
    /// The client's topic aliases, from 1.
    aliases: Vec<Option<Arc<str>>>,
    last_publish: Option<Box<publish::Prepared>>,
    acks: acks::Acks,

    encoder: Encoder,
    /// Unfinished deliveries with QoS 1 or 2, at most.
    window: u16,
    mailbox: Option<Box<queues::OpenMailbox>>,
    /// Deliveries that wait for the window, the socket or retained messages.
    backlog: VecDeque<Delivered>,
    oversized: Vec<oversized::Oversized>,
    assignments: Option<Box<assignments::Assignments>>,
    /// The queue of a shared subscription has cancelled its consumer.
    detached: bool,
    last_delivery: Option<Box<deliver::Prepared>>,
    replay: Option<Box<replay::Replay>>,
    queued_replays: Option<Box<QueuedReplays>>,
}

struct Will {
    message: Message,
    /// In seconds.
    delay: u32,
}

/// Keeps a connection in the node's listings, metrics and limits.
struct Registration {
    broker: Arc<Broker>,
    connection: Arc<warren_broker::Connection>,
    qos2_flows: u64,
    _permits: Permits,
}

impl Registration {
    fn new(broker: Arc<Broker>, connection: Arc<warren_broker::Connection>, permits: Permits) -> Self {
        broker.stats().mqtt().connections.fetch_add(1, Relaxed);
        Registration { broker, connection, qos2_flows: 0, _permits: permits }
    }

    fn report_unfinished(&self, publishes: usize, deliveries: usize) {
        if let Some(state) = self.connection.mqtt.get() {
            state.unconfirmed.store(publishes as u32, Relaxed);
            state.unacknowledged.store(deliveries as u32, Relaxed);
        }
    }

    fn report_qos2_flows(&mut self, count: u64) {
        let change = count.wrapping_sub(std::mem::replace(&mut self.qos2_flows, count));
        if change != 0 {
            self.broker.stats().mqtt().qos2_flows.fetch_add(change, Relaxed);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.report_qos2_flows(0);
        self.broker.stats().mqtt().connections.fetch_sub(1, Relaxed);
        self.broker.connections().remove(self.connection.id);
        self.broker.sessions().disconnect(self.connection.id);
    }
}

pub fn serve(mqtt: Arc<Mqtt>, transport: Transport, framing: Framing) -> impl Future<Output = ()> + Send {
    // The phases are boxed, so that an idle connection's task holds the state of its loop alone.
    let opening = Box::pin(open::open(mqtt, transport, framing));
    async move {
        let Some(mut connection) = opening.await else { return };
        let Err(end) = connection.run().await;
        Box::pin(connection.close(end)).await;
    }
}
