//! Publishes a will from the metadata, after its connection has ended.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_broker::access::Principal;
use warren_broker::clock::now_ms;
use warren_broker::metadata::WriteError;
use warren_broker::queue_rpc::registry::Sessions;
use warren_broker::{BrokerError, PublishOptions, Publisher, Session};
use warren_metastore::machine::Write;
use warren_metastore::records::{Invalid, MqttWill, Record as _};
use warren_proto::message::Message;
use warren_proto::mqtt::Reason;

use crate::connection::queued;
use crate::fault::{Fault, is_fenced};
use crate::retained::{STORE_TIMEOUT, Update};
use crate::service::Mqtt;
use crate::writes::Turn;

/// How long a node waits for a will's queues to reply. The will is still sent to them after this timeout.
const WILL_TIMEOUT: Duration = Duration::from_secs(3);

pub struct StoredWill<'a> {
    pub vhost: &'a str,
    pub client_id: &'a str,
    /// The client's user if its permissions are those in the metadata.
    pub internal_user: Option<&'a str>,
    pub message: Vec<u8>,
}

impl Mqtt {
    /// Publishes a stored will, and returns whether its queues have replied within [`WILL_TIMEOUT`]. Fails if the client
    /// is back, which `guard` checks in the metadata's log and `is_wanted` in this node's tree.
    pub(crate) async fn publish_stored_will(
        &self,
        stored: StoredWill<'_>,
        guard: &Write,
        is_wanted: impl FnOnce() -> bool,
        turn: Turn<'_>,
    ) -> Result<bool, Fault> {
        let will = Message::parse(stored.message.into()).map_err(|_| Invalid { what: MqttWill::WHAT })?;
        let vhost: Arc<str> = stored.vhost.into();
        if let Some(user) = stored.internal_user {
            self.check_will(user, stored.client_id, &vhost, &will)?;
        }

        // Retain the will before routing it, so that a new subscriber gets either the retained or the live message.
        let will = will.with_received_at(now_ms());
        self.retain_will(&vhost, &will, guard).await?;
        self.broker.metadata().await_routes(&vhost).await;
        if !is_wanted() {
            return Err(Fault::replaced());
        }

        // Other sessions need the turn, and must not wait for the queues of this will.
        drop(turn);
        let mut publisher = Publisher::new(Arc::clone(&self.broker), Principal::system("mqtt-will"), vhost);
        let route = publisher.route(will.exchange(), &[will.routing_key()], Some(&will))?;
        let mut session = Session::open(self.broker.router(), Sessions::channel(self.broker.entry_reader()).0);
        session.submit(&route, queued(&will), PublishOptions { token: None, mandatory: false })?;
        Ok(tokio::time::timeout(WILL_TIMEOUT, session.close()).await.is_ok())
    }

    /// Checks that the user who left a will still exists and may publish it. The rights that came from a token or a
    /// server cannot be checked without the client, so the check from when the will was stored stands for those.
    fn check_will(&self, user: &str, client_id: &str, vhost: &Arc<str>, will: &Message) -> Result<(), Fault> {
        let Some(user) = self.broker.metadata().user(user) else {
            return Err(Fault::new(Reason::NOT_AUTHORIZED, format!("user '{user}' is deleted")));
        };
        let user = Principal::internal_mqtt(&user.record, client_id);
        let mut publisher = Publisher::new(Arc::clone(&self.broker), user, Arc::clone(vhost));
        match publisher.route(will.exchange(), &[will.routing_key()], Some(will)) {
            Err(refused @ BrokerError::AccessRefused(_)) => Err(refused.into()),
            _ => Ok(()),
        }
    }

    /// Retains a will if it asks for that. Fails only if `guard` finds that the client is back.
    pub(crate) async fn retain_will(&self, vhost: &Arc<str>, will: &Message, guard: &Write) -> Result<(), Fault> {
        if will.mqtt_attributes().retain && self.settings.retain {
            let update = [(will.mqtt_key().to_owned(), vec![Update { message: will.clone(), token: None }])];
            let retained = tokio::select! {
                biased;
                result = self.retain(vhost, &update, guard.clone(), Instant::now()) => result,
                () = self.outage_lasts(|| STORE_TIMEOUT) => Err(WriteError::Timeout),
            };
            match retained {
                Ok(_) => {}
                Err(error) if is_fenced(&error) => return Err(error.into()),
                Err(error) => {
                    self.count_not_retained(1);
                    tracing::warn!(vhost = &**vhost, key = will.routing_key_str(), %error, "failed to retain will")
                }
            }
        }
        Ok(())
    }
}
