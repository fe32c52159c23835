//! One connection: a task that reads, handles and writes in batches.
//!
//! The parts of its state are in [`state`], each with private fields. The other modules are steps of the protocol.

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
mod publish;
mod queues;
mod replay;
mod resume;
mod retain_only;
mod revocation;
mod rights;
mod run;
mod shares;
mod state;
mod subscribe;
mod timer;
mod waiting;
mod will;

use std::sync::Arc;

use warren_broker::mqtt::client_ids::ClientIdGuard;
use warren_broker::operations::Context;
use warren_broker::{EventReceiver, Publisher, Session};
use warren_connection::{Framing, Gate, OpenConnection, Transport};
use warren_proto::mqtt::Version;

pub use publish::queued;

use crate::encoder::Encoder;
use crate::fault::End;
use crate::flows::Flows;
use crate::service::Mqtt;
use crate::subscriptions::Subscriptions;
use crate::writes::Writes;

/// An admitted connection. Its parts box what few connections need, since most are idle.
struct Connection {
    mqtt: Arc<Mqtt>,
    transport: Transport,
    version: Version,
    client_id: Arc<str>,
    caller: Context,
    registration: state::Registration,
    claim: ClientIdGuard,
    timer: state::Timer,
    will: state::WillSlot,

    // The MQTT session, and its way into the metadata.
    record: state::SessionRecord,
    subscriptions: Subscriptions,
    flows: Flows,
    staged: state::Staged,
    writes: Arc<Writes>,

    // The connection as a client of queues.
    session: Session,
    events: EventReceiver,

    // Publishes.
    publisher: Publisher,
    gate: Gate,
    input: state::Input,
    aliases: state::TopicAliases,
    last_publish: Option<Box<publish::Prepared>>,
    acks: state::Acks,

    // Deliveries.
    encoder: Encoder,
    /// Unfinished deliveries with QoS 1 or 2, at most.
    window: u16,
    queues: state::OwnQueues,
    backlog: state::Backlog,
    assignments: state::Assignments,
    /// The queue of a shared subscription has cancelled its consumer.
    detached: bool,
    last_delivery: Option<Box<deliver::Prepared>>,
    suspensions: state::Suspensions,
    topic_check: state::TopicCheck,
    replay: state::Replay,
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
