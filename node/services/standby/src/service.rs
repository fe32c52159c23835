//! The tasks that every node runs.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use warren_broker::{Broker, CloseReason, Tasks};
use warren_metastore::records::{Standby, StandbyRole};

use crate::error::{Error, Result};
use crate::metadata::Exports;
use crate::state::{self, POLL_INTERVAL};
use crate::{Dialer, follower, promotion, yielding};

/// Interval at which a node looks whether it has work, and after which failed work is tried again.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Lets commands and calls find the running service's dialer.
#[derive(Default)]
struct Registered(Mutex<Option<Weak<dyn Dialer>>>);

pub(crate) fn dialer(broker: &Broker) -> Result<Arc<dyn Dialer>> {
    broker.service::<Registered>().0.lock().as_ref().and_then(Weak::upgrade).ok_or(Error::NotStarted)
}

/// A node's part in following and promoting. It stops when it is dropped.
pub struct Service {
    tasks: Tasks,
    _dialer: Arc<dyn Dialer>,
}

impl Service {
    /// Starts the service. A primary needs it too, for a planned promotion.
    pub fn start(broker: &Arc<Broker>, dialer: Arc<dyn Dialer>) -> Service {
        *broker.service::<Registered>().0.lock() = Some(Arc::downgrade(&dialer));
        let tasks = Tasks::default();
        tasks.spawn("standby", Arc::clone(broker), run);
        Service { tasks, _dialer: dialer }
    }

    /// Stops it, and waits for that.
    #[warren_env::boxed]
    pub async fn stop(&self) {
        self.tasks.shutdown().await;
    }
}

async fn run(broker: Arc<Broker>) {
    loop {
        upkeep(&broker);
        match assignment(&broker) {
            None => warren_env::tick::sleep(IDLE_INTERVAL).await,
            // Cancel the work when it is superseded: a promotion must not wait for a call to a primary that is gone.
            Some(began) => tokio::select! {
                biased;
                () = superseded(&broker, &began) => {}
                () = coordinate(&broker, &began) => {}
            },
        }
    }
}

/// The record, if this node is to act on it.
fn assignment(broker: &Broker) -> Option<Standby> {
    let standby = Standby::active(&broker.metadata().tree())?.record;
    let is_halted = standby.is_halted && standby.role() == StandbyRole::Following;
    (!is_halted && broker.metadata().leader() == Some(broker.me())).then_some(standby)
}

/// Returns once the work that began with this record is no longer due here.
async fn superseded(broker: &Broker, began: &Standby) {
    while assignment(broker)
        .is_some_and(|now| state::is_same_phase(&now, began) && now.sealed_urls == began.sealed_urls)
    {
        tokio::time::sleep(POLL_INTERVAL).await;
        upkeep(broker);
    }
}

async fn coordinate(broker: &Arc<Broker>, began: &Standby) {
    let outcome = match began.role() {
        StandbyRole::Following => follower::run(broker, began).await,
        StandbyRole::Promoting => promotion::complete(broker, began).await,
        StandbyRole::Yielding => yielding::run(broker, began).await,
        StandbyRole::Promoted => Ok(()),
    };
    let Err(error) = outcome else { return };

    let text = Some(error.to_string());
    // Compare with the stored error and not with `began`, because the attempt may have cleared it.
    let is_stored = state::read(broker).is_ok_and(|standby| standby.error == text);
    if !is_stored && !matches!(error, Error::Superseded) {
        tracing::warn!(role = ?began.role(), %error, "standby cannot proceed, will retry");
        // If this fails too, the next attempt reports it.
        let _ = state::advance(broker, began, &|standby| {
            standby.error.clone_from(&text);
            Ok(Vec::new())
        })
        .await;
    }
    tokio::time::sleep(IDLE_INTERVAL).await;
}

/// Frees what a vanished standby has left, and closes the clients that got in before their virtual host was claimed.
fn upkeep(broker: &Broker) {
    broker.service::<Exports>().expire();
    if Standby::active(&broker.metadata().tree()).is_none() {
        return;
    }

    for connection in broker.connections().list() {
        if let Err(refusal) = broker.check_not_standby(&connection.info.vhost) {
            broker.sessions().close_connection(connection.id, CloseReason::Operator(refusal.to_string()));
        }
    }
}
