//! One connection: a task that reads, handles and writes in batches.

mod acks;
mod admission;
mod assignments;
mod close;
mod commit;
mod delayed;
mod deliver;
mod fencing;
mod held;
mod open;
mod oversized;
mod pacing;
mod publish;
mod queues;
mod replay;
mod resume;
mod retain_only;
mod revocation;
mod rights;
mod run;
mod shares;
mod subscribe;
mod timer;
mod waiting;
mod will;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use warren_broker::mqtt::client_ids::ClientIdGuard;
use warren_broker::operations::Context;
use warren_broker::{Delivered, EventReceiver, Publisher, Session};
use warren_connection::{Framing, Gate, OpenConnection, Transport};
use warren_metastore::machine::Write;
use warren_metastore::records::{MqttSession, Stored};
use warren_proto::mqtt::Version;

pub use publish::queued;

use crate::encoder::Encoder;
use crate::fault::End;
use crate::flows::Flows;
use crate::overtaking::QueuedReplays;
use crate::read_ahead::ReadAhead;
use crate::service::Mqtt;
use crate::sessions::Queues;
use crate::stats::{MqttState, MqttStats};
use crate::subscriptions::Subscriptions;
use crate::writes::Writes;

/// An admitted connection. What few connections need is boxed, since most are idle.
struct Connection {
    mqtt: Arc<Mqtt>,
    transport: Transport,
    version: Version,
    client_id: Arc<str>,
    caller: Context,
    registration: Registration,
    claim: ClientIdGuard,
    /// Whether CONNACK was sent, which no other packet may precede.
    is_greeted: bool,
    /// In seconds; 0 is off.
    keep_alive: u16,
    /// Time to the next tick; zero if something has happened since the last.
    pause: Duration,
    will: Option<Box<will::Will>>,
    /// Whether a stored will was sent to queues, which have yet to reply.
    is_will_in_flight: bool,

    /// The session expiry interval, in seconds.
    expiry: u32,
    record: Option<Box<Stored<MqttSession>>>,
    /// What a clean start has yet to write, because there was no majority.
    deferred: Option<Vec<Write>>,
    subscriptions: Subscriptions,
    queues: Queues,
    flows: Flows,
    staged: commit::Staged,
    writes: Arc<Writes>,

    /// The connection as a client of queues.
    session: Session,
    events: EventReceiver,

    publisher: Publisher,
    gate: Gate,
    /// Set if the input was read or searched while publishes were held.
    read_ahead: Option<Box<ReadAhead>>,
    has_published: bool,
    /// The client has left at its quota, so the publishes that are still in its input are skipped.
    skips_publishes: bool,
    pacing: pacing::Pacing,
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
    /// The latest topic about which a delivery had to ask a server.
    topic_check: Option<Box<revocation::TopicCheck>>,
    replay: Option<Box<replay::Replay>>,
    queued_replays: Option<Box<QueuedReplays>>,
}

/// The shared registration, and the connection's part in the MQTT metrics.
struct Registration {
    shared: warren_connection::Registration,
    qos2_flows: u64,
}

impl Registration {
    fn new(shared: warren_connection::Registration) -> Self {
        shared.broker().stats().totals::<MqttStats>().connections.fetch_add(1, Relaxed);
        Registration { shared, qos2_flows: 0 }
    }

    fn report_unfinished(&self, publishes: usize, deliveries: usize) {
        if let Some(state) = self.shared.connection().protocol_state::<MqttState>() {
            state.unconfirmed.store(publishes as u32, Relaxed);
            state.unacknowledged.store(deliveries as u32, Relaxed);
        }
    }

    fn report_qos2_flows(&mut self, count: u64) {
        let change = count.wrapping_sub(std::mem::replace(&mut self.qos2_flows, count));
        if change != 0 {
            self.shared.broker().stats().totals::<MqttStats>().qos2_flows.fetch_add(change, Relaxed);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.report_qos2_flows(0);
        self.shared.broker().stats().totals::<MqttStats>().connections.fetch_sub(1, Relaxed);
    }
}

impl OpenConnection for Connection {
    type End = End;

    fn run(&mut self) -> impl Future<Output = Result<!, End>> + Send {
        self.work()
    }

    fn close(self: Box<Self>, end: End) -> impl Future<Output = ()> + Send {
        self.finish(end)
    }
}

pub fn serve(mqtt: Arc<Mqtt>, transport: Transport, framing: Framing) -> impl Future<Output = ()> + Send {
    warren_connection::serve(open::open(mqtt, transport, framing))
}
