//! An open connection's place in the broker: listings, limits, events and permissions.

use std::sync::Arc;

use warren_broker::access::{Revoked, Watch};
use warren_broker::operations::Context;
use warren_broker::session::registry::{InputHolds, Sessions};
use warren_broker::{Broker, CloseReason, Connection, ConnectionInfo, EventReceiver, EventSender};
use warren_env::time::Instant;

use crate::admission::{Admitted, HeldSlots};

/// Keeps a connection known to the broker. Dropping it removes the connection, also after a panic.
pub struct Registration {
    broker: Arc<Broker>,
    connection: Arc<Connection>,
    access: Watch,
    pub(crate) input_holds: Arc<InputHolds>,
    _slots: HeldSlots,
}

impl Admitted {
    /// Lists the connection. The receiver gets the events of the sessions that are opened with the sender, and the
    /// broker's request to close.
    pub fn register(self, broker: &Arc<Broker>, info: ConnectionInfo) -> (Registration, EventSender, EventReceiver) {
        let connection = broker.connections().add(info, self.backend_lag);
        // The admission counted this connection towards the limits until it was listed. Dropping the admission earlier
        // would let another client slip past a limit.
        drop(self.admission);
        let (sender, events) = Sessions::channel(broker.entry_reader());
        broker.sessions().connect(connection.id, sender.clone());
        let registration = Registration {
            broker: Arc::clone(broker),
            connection,
            access: Watch::default(),
            input_holds: Arc::clone(sender.input_holds()),
            _slots: self.slots,
        };
        (registration, sender, events)
    }
}

impl Registration {
    /// The connection as the broker lists it.
    pub fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// The broker that lists it.
    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// Returns whether permissions may have changed since the last call, or why the connection must close. It is cheap
    /// enough for every batch, and must also be called at [`access_expiry`](Self::access_expiry).
    #[inline]
    pub fn check_access(&mut self, caller: &Context) -> Result<bool, Revoked> {
        self.access.poll(&self.broker, &caller.user, &caller.vhost)
    }

    /// When the client's token expires or its backend has to be asked again, as of the last
    /// [`check_access`](Self::check_access).
    #[inline]
    pub fn access_expiry(&self) -> Option<Instant> {
        self.access.deadline()
    }

    /// Makes a client that reconnects at once wait for this connection to be [unlisted](Self::unlist). Call it before
    /// the client is told of a close whose sessions have yet to end.
    pub fn begin_close(&self) {
        self.broker.sessions().closing().insert(self.connection.id);
    }

    /// Deletes the connection's exclusive queues, then takes it off the listings and limits. Await it after the
    /// sessions have ended. Unless the close [has begun](Self::begin_close), tell the client only afterwards, so that
    /// it finds neither in its way if it reconnects at once.
    pub fn unlist(&self) -> impl Future<Output = ()> + Send + use<> {
        let broker = Arc::clone(&self.broker);
        let id = self.connection.id;
        async move {
            broker.topology().delete_exclusive_queues(id).await;
            broker.connections().remove(id);
            broker.sessions().closing().remove(id);
        }
    }

    /// Lets a drain or a shutdown go on without this connection, once the reason is in the client's socket.
    pub fn release_drain(&self) {
        self.broker.sessions().disconnect(self.connection.id);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.broker.connections().remove(self.connection.id);
        self.release_drain();
    }
}

/// What a client is told when the broker closes its connection.
pub fn close_text(reason: &CloseReason) -> String {
    match reason {
        CloseReason::Shutdown => "the node is shutting down".to_owned(),
        CloseReason::Maintenance => "Node was put into maintenance mode".to_owned(),
        CloseReason::Operator(text) => text.clone(),
        CloseReason::VhostDeleted(vhost) => format!("vhost '{vhost}' is deleted"),
    }
}
