//! The holding queues of exchanges that delay or deduplicate. One is created with its exchange and deleted with it.

use warren_error::{BrokerError, Precondition, Refusal};
use warren_metastore::records::{Exchange, ExchangeKind, Hold, Queue, QueueKind};
use warren_policy::MAX_DEDUPLICATION_KEYS;
use warren_proto::table::{FieldTable, FieldValue};

use super::exchange::check_routing_type;
use super::topology_rules::TopologyRules;
use super::{QueueSpec, Topology, write_failed};
use crate::access::{Permission, Principal, Resource};
use crate::node::QUEUE_TIMEOUT;

const CACHE_SIZE: &str = "x-cache-size";
/// The arguments that a deduplicating exchange passes on to its queue.
const WINDOW: [&str; 2] = [CACHE_SIZE, "x-cache-ttl"];

/// Reads a positive integer. RabbitMQ's plugin takes strings too, which is what its web UI sends by default.
fn positive(value: &FieldValue) -> Option<i64> {
    value.as_int().or_else(|| value.as_str()?.parse().ok()).filter(|number| *number > 0)
}

/// Checks the arguments of an exchange that holds messages.
pub(super) fn check_arguments(hold: Hold, arguments: &FieldTable) -> Result<(), BrokerError> {
    let invalid = |argument, expected| {
        Err(Precondition::InvalidExchangeArgument { argument, kind: hold.exchange_type(), expected }.into())
    };
    if hold == Hold::Delay {
        if arguments.get(Hold::SCHEDULE_IDS).is_some_and(|value| !matches!(value, FieldValue::Bool(_))) {
            return invalid(Hold::SCHEDULE_IDS, "a boolean");
        }

        let kind = arguments.get(Hold::DELAYED_TYPE).and_then(FieldValue::as_str).map(ExchangeKind::from_name);
        let has_state = |kind: &ExchangeKind| {
            Hold::of_type(kind.name()).is_some() || kind.is_recent_history() || kind.is_federation_upstream()
        };
        return match kind.filter(|kind| !has_state(kind) && check_routing_type(kind, &FieldTable::new()).is_ok()) {
            Some(kind) => check_routing_type(&kind, arguments),
            None => invalid(Hold::DELAYED_TYPE, "an existing exchange type that only routes"),
        };
    }

    if let Some(name) =
        WINDOW.into_iter().find(|name| arguments.get(name).is_some_and(|value| positive(value).is_none()))
    {
        return invalid(name, "a positive integer");
    }
    match arguments.get("x-cache-persistence").map(FieldValue::as_str) {
        None | Some(Some("disk" | "memory")) => Ok(()),
        Some(_) => invalid("x-cache-persistence", "'disk' or 'memory'"),
    }
}

fn queue_arguments(exchange: &Exchange, hold: Hold) -> FieldTable {
    let mut arguments = FieldTable::new()
        .with("x-queue-type", QueueKind::Quorum.name())
        .with(Hold::ARGUMENT, hold.exchange_type())
        .with("x-dead-letter-exchange", &*exchange.name)
        .with("x-dead-letter-strategy", "at-least-once")
        .with("x-overflow", "reject-publish");
    if exchange.has_schedule_ids() {
        arguments.push(Hold::SCHEDULE_IDS, true);
    }
    if hold == Hold::Deduplication {
        let declared = FieldTable::decode_bare(&exchange.arguments).unwrap_or_default();
        arguments.push("x-message-deduplication", true);
        for name in WINDOW {
            declared.get(name).and_then(positive).into_iter().for_each(|number| arguments.push(name, number));
        }
    }
    arguments
}

impl TopologyRules<'_> {
    /// Checks that `exchange` may have its holding queue, and returns the record that `place` makes for that queue.
    pub(crate) fn holding_queue(
        &self,
        exchange: &Exchange,
        hold: Hold,
        place: impl FnOnce(&QueueSpec) -> Queue,
    ) -> Result<Queue, BrokerError> {
        let name = hold.queue_name(&exchange.name);
        let arguments = queue_arguments(exchange, hold);
        self.check_queue_limit(&exchange.vhost, &name)?;
        if arguments.get(CACHE_SIZE).and_then(positive) > Some(MAX_DEDUPLICATION_KEYS as i64) {
            tracing::warn!(exchange = %exchange.name, vhost = %exchange.vhost, limit = MAX_DEDUPLICATION_KEYS, "x-cache-size is above its limit");
        }

        let spec = QueueSpec {
            name,
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            nowait: true,
            arguments,
        };
        Ok(place(&spec))
    }
}

impl Topology {
    /// Places a holding queue and returns its record, for [`Queue::create_for_exchange`].
    pub(crate) fn plan_holding_queue(&self, exchange: &Exchange, hold: Hold) -> Result<Queue, BrokerError> {
        self.sessions.budget().check_room("a queue")?;
        let place = |spec: &QueueSpec| self.new_queue(&exchange.vhost, &exchange.user, QueueKind::Quorum, spec, None);
        self.rules().holding_queue(exchange, hold, place)
    }

    /// Gives an exchange its holding queue, unless it has it. The caller checks permissions.
    #[warren_env::boxed]
    pub async fn ensure_holding_queue(&self, exchange: &Exchange, hold: Hold) -> Result<(), BrokerError> {
        if self.metadata.queue_target(&exchange.vhost, &hold.queue_name(&exchange.name)).is_some() {
            return Ok(());
        }

        let queue = self.plan_holding_queue(exchange, hold)?;
        let created = self.metadata.write(queue.create_for_exchange(&exchange.name)).await;
        created.map_err(|error| write_failed(error, "declaring queue", &queue.name))?;
        self.start_holding_queue(&queue).await
    }

    /// Returns once the queue of that name, which a concurrent declare may have created, has a leader.
    pub(super) async fn start_holding_queue(&self, planned: &Queue) -> Result<(), BrokerError> {
        if let Some(target) = self.metadata.queue_target(&planned.vhost, &planned.name) {
            self.hosts.start(&target.record()).await;
            self.router.renew(&target, QUEUE_TIMEOUT).await?;
        }
        Ok(())
    }

    /// A holding queue needs the permission on its exchange too, since many users have rights to all names that begin
    /// with `amq.`. Reading a subscriber's queue needs the permissions on its topics, and the tag `administrator` if the
    /// queue is private.
    pub(super) async fn check_holder(
        &self,
        user: &Principal,
        permission: Permission,
        queue: &Queue,
    ) -> Result<(), BrokerError> {
        if permission == Permission::Read {
            self.access.check_not_private(user, queue)?;
            self.access.check_subscriptions(user, queue).await?;
        }
        let Some(exchange) = queue.holds_for() else { return Ok(()) };
        self.access.check(user, &queue.vhost, permission, Resource::Exchange(exchange)).await?;

        // A holding queue has the messages of all topics, so it is only for users who could subscribe to all topics.
        self.access.check_binding_key(user, &queue.vhost, exchange, b"#").await
    }

    /// Checks that a user may read a queue's messages. Work that goes on for long repeats it.
    pub async fn check_read(&self, user: &Principal, queue: &Queue) -> Result<(), BrokerError> {
        self.access.check(user, &queue.vhost, Permission::Read, Resource::Queue(&queue.name)).await?;
        self.check_holder(user, Permission::Read, queue).await
    }

    /// Fails for a holding queue that its exchange needs. MQTT's can be deleted, since it is created on demand.
    pub(super) fn check_deletable(&self, queue: &Queue) -> Result<(), BrokerError> {
        match queue.holds_for().and_then(|name| self.metadata.exchange(&queue.vhost, name)) {
            // A promoted standby can have a second holding queue under another name. That one gets no messages, and may
            // be deleted.
            Some(exchange) if exchange.hold().is_some_and(|hold| hold.queue_name(&exchange.name) == *queue.name) => {
                check_not_holding(queue)
            }
            _ => Ok(()),
        }
    }
}

pub(crate) fn check_not_holding(queue: &Queue) -> Result<(), BrokerError> {
    match queue.holds_for() {
        Some(exchange) => {
            Err(Refusal::HoldingQueue { queue: queue.name.to_string(), exchange: exchange.to_owned() }.into())
        }
        None => Ok(()),
    }
}
