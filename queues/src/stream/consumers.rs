//! Registered consumers, and the choice of each group's single active consumer.

use std::collections::BTreeSet;

use warren_proto::ids::SessionRef;
use warren_proto::peer::{StreamActivity as Activity, StreamConsumer};

use super::state::Effect;

/// In order of registration.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Consumers(pub Vec<StreamConsumer>);

impl Consumers {
    fn find(&self, session: SessionRef, tag: &[u8]) -> Option<usize> {
        self.0.iter().position(|consumer| session == consumer.session.into() && consumer.tag == tag)
    }

    pub fn activity(&self, session: SessionRef, tag: &[u8]) -> Activity {
        self.find(session, tag).map_or(Activity::Unregistered, |at| self.0[at].activity())
    }

    pub fn add(&mut self, session: SessionRef, consumer: &StreamConsumer, effects: &mut Vec<Effect>) {
        if self.find(session, &consumer.tag).is_none() {
            let activity = if consumer.group.is_empty() { Activity::Active } else { Activity::Waiting };
            self.0.push(StreamConsumer {
                session: Some(session.into()),
                activity: activity.into(),
                ..consumer.clone()
            });
            self.elect(&consumer.group, effects);
        }
    }

    pub fn remove(&mut self, gone: impl Fn(SessionRef, &StreamConsumer) -> bool, effects: &mut Vec<Effect>) {
        let removed = self.0.extract_if(.., |consumer| gone(consumer.session.into(), consumer));
        for group in removed.map(|consumer| consumer.group).collect::<BTreeSet<_>>() {
            self.elect(&group, effects);
        }
    }

    pub fn step_down(&mut self, session: SessionRef, tag: &[u8], effects: &mut Vec<Effect>) {
        if let Some(at) = self.find(session, tag).filter(|at| self.0[*at].activity() == Activity::SteppingDown) {
            self.0[at].set_activity(Activity::Waiting);
            let group = self.0[at].group.clone();
            self.elect(&group, effects);
        }
    }

    /// The partition index picks the active consumer, which spreads a super stream over its group.
    fn elect(&mut self, group: &str, effects: &mut Vec<Effect>) {
        let mut members: Vec<_> = self.0.iter_mut().filter(|c| !group.is_empty() && c.group == group).collect();
        let Some(first) = members.first() else { return };
        let chosen = first.partition as usize % members.len();

        // The chosen consumer becomes active only after the current one has stepped down.
        let (at, activity) = match members.iter().position(|member| member.activity() != Activity::Waiting) {
            None => (chosen, Activity::Active),
            Some(current) if current == chosen => return,
            Some(current) => (current, Activity::SteppingDown),
        };
        members[at].set_activity(activity);
        effects.push(Effect::ActivityChanged { session: members[at].session.into(), tag: members[at].tag.clone() });
    }
}
