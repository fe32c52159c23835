//! The topic aliases that a client has defined for its publishes (section 3.3.2.3.4).

use std::sync::Arc;

use warren_proto::mqtt::properties::id;
use warren_proto::mqtt::{Publish, Reason, Violation};

/// The topic of each alias, from alias 1. The list grows to the highest alias that the client has used.
#[derive(Default)]
pub struct TopicAliases {
    topics: Vec<Option<Arc<str>>>,
}

impl TopicAliases {
    /// Returns the topic of a publish that has an alias. If the publish also has a topic, it defines that alias.
    /// `maximum` is the highest alias that the client may use.
    #[inline]
    pub fn resolve(&mut self, publish: &Publish<'_>, maximum: u16) -> Result<Option<Arc<str>>, Violation> {
        let Some(alias) = publish.properties.number(id::TOPIC_ALIAS).map(|alias| alias as usize) else {
            return Ok(None);
        };
        let valid = (1..=usize::from(maximum)).contains(&alias);
        Violation { reason: Reason::TOPIC_ALIAS_INVALID, text: "the topic alias is out of range" }.unless(valid)?;

        self.topics.resize(self.topics.len().max(alias), None);
        let known = &mut self.topics[alias - 1];
        if !publish.topic.is_empty() {
            *known = Some(publish.topic.into());
        }
        known.clone().map(Some).ok_or(Violation::protocol("unknown topic alias"))
    }
}
