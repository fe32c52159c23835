//! What clients would notice if a classic queue became a quorum queue, beyond the [obstacles](super::Obstacle) to that.

use warren_metastore::records::QueueKind;
use warren_policy::settings::SETTINGS;
use warren_proto::ids::GroupId;
use warren_proto::table::FieldTable;
use warren_queue_host::queue_rpc::protocol::ConsumerStats;
use warren_queues::quorum::{Config, Mode, Overflow};

use super::Mirroring;
use super::to_quorum::DROPPED;
use super::{ConvertError, check_convertible};

/// Something that works differently after a conversion, and does not prevent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum Difference {
    #[error("a message that fails more than {limit} times from now on is {outcome} (delivery-limit)")]
    DeliveryLimit { limit: u32, outcome: &'static str },
    #[error("a message that fails more than {limit} times from now on is retried after a pause, behind the others")]
    PoisonPause { limit: u32 },
    #[error("the argument {0} is dropped")]
    DroppedArgument(&'static str),
    #[error("{0}, which classic queues ignore, takes effect")]
    NewSetting(&'static str),
    #[error(
        "with the overflow reject-publish, the queue can exceed its limit, and then refuses until it is at 80% of it"
    )]
    RejectPublish,
    #[error("with x-single-active-consumer, basic.get is refused, and a consumer of a higher priority takes over")]
    SingleActiveConsumer,
    #[error(
        "it has no prefetch limit, and will have one of {0} when it subscribes again, unless it grants link credit"
    )]
    UnlimitedPrefetch(u32),
    #[error("its channel has a global prefetch limit, so it will be refused when it subscribes again")]
    GlobalPrefetch,
    #[error("its priority is higher than that of the single active consumer, so it will take over")]
    TakesOver,
}

impl Difference {
    /// The differences for one consumer. `active_priority` is that of the queue's single active consumer, if it has
    /// one.
    pub fn of_consumer(consumer: &ConsumerStats, active_priority: Option<i32>, has_global_prefetch: bool) -> Vec<Self> {
        let is_unlimited = consumer.ack_required && consumer.prefetch == 0;
        let found = [
            is_unlimited.then_some(Difference::UnlimitedPrefetch(Mode::UNLIMITED_PREFETCH)),
            has_global_prefetch.then_some(Difference::GlobalPrefetch),
            active_priority.is_some_and(|active| consumer.priority > active).then_some(Difference::TakesOver),
        ];
        found.into_iter().flatten().collect()
    }
}

impl Mirroring {
    /// The differences that a classic queue's arguments and policies would make. Fails as its conversion would.
    #[warren_env::boxed]
    pub async fn conversion_differences(&self, group: GroupId) -> Result<Vec<Difference>, ConvertError> {
        let queue = self.metadata.queue_of_group(group).ok_or(ConvertError::NotFound)?;
        check_convertible(&self.metadata)?;
        self.check_obstacles(&queue, self.has_exclusive_consumer(&queue).await.unwrap_or(false))?;

        let arguments = FieldTable::decode_bare(&queue.arguments).unwrap_or_default();
        let policies =
            warren_policy::merged(&self.metadata.queue_policies(&queue.vhost, &queue.name, QueueKind::Quorum));
        let config = warren_policy::quorum_config(&arguments, &policies, &Config::default());
        let config = config.at_version(self.hosts.groups.newest_allowed());
        let has = |name: &&str| arguments.get(name).is_some();

        let outcome = if config.dead_letter.is_some() { "dead-lettered" } else { "dropped" };
        let of_config = [
            config.delivery_limit.map(|limit| Difference::DeliveryLimit { limit, outcome }),
            config.keeps_poison.then_some(Difference::PoisonPause { limit: Config::DEFAULT_DELIVERY_LIMIT }),
            (config.overflow == Overflow::RejectPublish).then_some(Difference::RejectPublish),
            config.single_active.then_some(Difference::SingleActiveConsumer),
        ];

        let options = warren_policy::quorum_options(&arguments, &policies);
        let in_force =
            SETTINGS.iter().filter(|setting| setting.is_in_force.is_some_and(|test| test(&config, &options)));
        let keys = in_force.filter_map(|setting| Some(setting.key?.name));
        let new = keys.chain(Some("x-quorum-target-group-size").filter(has)).map(Difference::NewSetting);

        let dropped = DROPPED.into_iter().filter(has).map(Difference::DroppedArgument);
        Ok(of_config.into_iter().flatten().chain(new).chain(dropped).collect())
    }
}
