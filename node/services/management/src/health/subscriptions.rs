//! The finding about durable STOMP subscriptions that fill a node while they have no subscriber.

use warren_broker::absent_sessions::Abandonment;

use super::{Finding, Health, Problem};

impl Health {
    /// A single finding for all affected nodes, with the figures of the fullest, since replicas fill together.
    pub(super) fn abandoned_subscriptions(&self) -> Option<Finding> {
        let nodes: Vec<(&String, &Abandonment)> =
            self.running().filter_map(|node| Some((&node.name, node.signs()?.abandonment.as_ref()?))).collect();
        let (name, Abandonment { queues, resource, percent }) = nodes.iter().max_by_key(|(_, found)| found.percent)?;

        let problem = Problem::AbandonedSubscriptions;
        Some(Finding {
            problem,
            severity: problem.severity(),
            nodes: nodes.iter().map(|(name, _)| (*name).clone()).collect(),
            queues: Vec::new(),
            queue_count: 0,
            reason: format!(
                "Durable STOMP subscriptions without a subscriber ({queues} in all) take {percent} % of the {resource} \
                 that node {name} has for them. They collect messages until an alarm blocks all publishers."
            ),
            remedy: "Delete the queues whose clients will not return, and have such clients subscribe with \
                     auto-delete:true or x-expires. The queues are named stomp-subscription-… unless a client chose a \
                     name, and have no consumers:",
            command: "warren ctl list_queues -p VHOST name message_bytes consumers".to_owned(),
        })
    }
}
