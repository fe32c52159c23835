//! Lets an administrator store a retained message without delivering it to current subscriptions. A cutover needs this,
//! because the subscribers have already received the message from the old broker.

use warren_proto::mqtt::Publish;
use warren_proto::mqtt::topic::RETAIN_ONLY;

use super::Connection;

impl Connection {
    /// The topic to retain such a publish under. For other users, the prefix is part of an ordinary topic.
    #[inline]
    pub(super) fn retain_only<'a>(&self, publish: &Publish<'_>, topic: &'a str) -> Option<&'a str> {
        let rest = topic.strip_prefix(RETAIN_ONLY).filter(|rest| publish.retain && !rest.is_empty())?;
        self.publisher.check_put().is_ok().then_some(rest)
    }
}
