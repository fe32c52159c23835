//! What a user needs to take over another connection's session. A client identifier is no credential.

use std::sync::Arc;

use warren_broker::access::{Permission, Principal, Resource};
use warren_broker::{BrokerError, Publisher};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Binding, DestinationKind, MqttSession, MqttShare, MqttWill};
use warren_proto::message::Message;
use warren_proto::mqtt::Reason;

use super::Connection;
use crate::fault::Fault;
use crate::service::Mqtt;
use crate::subscriptions::Subscription;

impl Mqtt {
    /// The queues of a session's shared subscriptions. The last member to leave one deletes it.
    pub(super) fn shared_queues(&self, record: &MqttSession) -> Vec<Arc<QueueTarget>> {
        let metadata = self.broker.metadata();
        record.shares.iter().filter_map(|share| metadata.queue_target(&record.vhost, &share.queue)).collect()
    }

    /// Checks that a user may end or resume what is stored under a client identifier. This precedes the takeover,
    /// which by itself ends a session that does not persist.
    pub(super) async fn check_takeover(
        &self,
        user: &Arc<Principal>,
        vhost: &Arc<str>,
        client_id: &str,
        clean_start: bool,
    ) -> Result<(), Fault> {
        let Some(record) = self.record_of(vhost, client_id)? else {
            // Queues without a record were imported, and are resumed like a session of an unknown user.
            return if clean_start { Ok(()) } else { self.check_subscriptions(user, vhost, client_id, &[]).await };
        };
        let permission = if clean_start || record.expiry == 0 { Permission::Configure } else { Permission::Read };
        let own = self.queues_of(vhost, client_id).into_iter().flatten().filter(|queue| queue.durable);
        let queues: Vec<_> = own.chain(self.shared_queues(&record)).collect();
        for queue in queues {
            self.broker.access().check(user, vhost, permission, Resource::Queue(&queue.name)).await?;
        }

        // The session's own user may resume it whatever its topic permissions are now, and then loses the messages of
        // the forbidden subscriptions. Another user must not be able to cause that loss.
        if permission == Permission::Read && record.user != *user.name {
            self.check_subscriptions(user, vhost, client_id, &record.shares).await?;
        }

        // A new connection cancels a delayed will, or cuts its delay short. So the user must be allowed either to publish
        // that will or, as in RabbitMQ, to delete the queue `mqtt-will-CLIENT_ID`.
        let delayed = match record.will_due_ms {
            Some(_) => Some(record.record.will),
            None if record.expiry == 0 || record.user == *user.name => None,
            None => {
                let open = MqttWill::get(&self.broker.metadata().tree(), vhost, client_id)?;
                open.filter(|will| will.delay > 0).map(|will| will.record.message)
            }
        };
        if let Some(delayed) = delayed
            && self
                .broker
                .access()
                .check(user, vhost, Permission::Configure, Resource::Queue(&format!("mqtt-will-{client_id}")))
                .await
                .is_err()
            && let Ok(will) = Message::parse(delayed.into())
        {
            let mut publisher = Publisher::new(Arc::clone(&self.broker), Arc::clone(user), Arc::clone(vhost));
            let routed = publisher
                .with_backend(|publisher| publisher.route(will.exchange(), &[will.routing_key()], Some(&will)))
                .await;
            if let Err(refused @ BrokerError::AccessRefused(_)) = routed {
                return Err(refused.into());
            }
        }
        Ok(())
    }

    /// Checks that a user could make every subscription that is stored under a client identifier.
    async fn check_subscriptions(
        &self,
        user: &Principal,
        vhost: &str,
        client_id: &str,
        shares: &[MqttShare],
    ) -> Result<(), Fault> {
        let exchange = &self.settings.exchange;
        let of_share = |share| Subscription::of_share(share, self.settings.translation).binding_key().into_bytes();
        let mut keys: Vec<Vec<u8>> = shares.iter().map(of_share).collect();
        for queue in self.queues_of(vhost, client_id).into_iter().flatten().filter(|queue| queue.durable) {
            let tree = self.broker.metadata().tree();
            let bindings = Binding::list_between(&tree, vhost, exchange, DestinationKind::Queue, &queue.name)?;
            keys.extend(bindings.iter().map(|binding| binding.key.to_vec()));
        }

        for key in keys {
            if let Err(refusal) = self.broker.access().ask_subscription(user, vhost, exchange, &key).await? {
                let text = format!("{refusal}; the stored session has this subscription, which a clean start ends");
                return Err(Fault::new(Reason::NOT_AUTHORIZED, text));
            }
        }
        Ok(())
    }
}

impl Connection {
    /// Whether the user may shorten the expiry interval of a session with these shared subscriptions. As in RabbitMQ,
    /// the session's own queues are no obstacle to one who may read them.
    pub(super) async fn may_end(&mut self, shares: &[MqttShare]) -> bool {
        for share in shares {
            if self.check_queue(Permission::Configure, &share.queue).await.is_err() {
                return false;
            }
        }
        true
    }
}
