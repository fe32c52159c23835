//! The settings of queues. Each has one row in [`SETTINGS`], with its argument, its policy key, its values, the queue
//! types that take it, and its rule of precedence.
//!
//! To add a setting, add its row, and read its value where the queue's configuration is built. Declares, the validation
//! of policies and the search for ineffective policies follow the row. The metadata store and the web UI cannot read
//! the rows, so tests hold their lists to them.

mod argument;
mod key;
mod rows;
#[cfg(test)]
mod tests;

use warren_metastore::records::QueueKind;
use warren_queues::quorum::{Config, Options};

pub use argument::{Argument, Refusal, Support};
pub use key::{Key, Merge};
pub use rows::{MAX_EXPIRY, SETTINGS};

/// Something that an argument, a policy key or both can set.
#[derive(Clone, Copy)]
pub struct Setting {
    /// The types of object that take the setting.
    pub targets: &'static [Target],
    /// The valid values.
    pub values: Values,
    /// The setting's queue argument, if any.
    pub argument: Option<Argument>,
    /// The setting's policy key, if any.
    pub key: Option<Key>,
    /// Which value counts if a queue has both the argument and the key. See [`Setting::precedence_in`].
    precedence: Option<Precedence>,
    /// The setting is accepted and does nothing, as in RabbitMQ.
    is_ignored: bool,
    /// Tells whether the setting is in force in a quorum queue. It is given for the settings that clients would notice
    /// when their classic queue is converted.
    pub is_in_force: Option<fn(&Config, &Options) -> bool>,
}

/// A type of object that settings apply to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Classic queues, mirrored or not.
    Classic,
    /// Quorum queues.
    Quorum,
    /// Streams.
    Stream,
    /// Exchanges, which take these settings only from policies.
    Exchange,
}

/// The values that a setting may have.
#[derive(Debug, Clone, Copy)]
pub enum Values {
    /// An integer of at least this value.
    AtLeast(i64),
    /// An integer in this range, including both ends.
    Between(i64, i64),
    /// Any value. The code that reads the setting checks it.
    Any,
    /// True or false.
    Boolean,
    /// A text.
    Text,
    /// A text that is not empty.
    Name,
    /// A regular expression.
    Pattern,
    /// One of these texts.
    OneOf(&'static [&'static str]),
    /// The name of a leader locator.
    Locator,
    /// A number and a unit of time.
    Age,
    /// The offset at which a stream begins, as an integer or as its digits.
    Offset,
}

/// Which value counts if a queue has a setting both as an argument and from its policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precedence {
    Lower,
    Higher,
    /// The lower limit counts, where a negative one means no limit.
    StricterLimit,
    /// A rate and its period count as a pair, and the pair with the lower rate wins.
    LowerRate,
    ArgumentFirst,
    PolicyFirst,
    /// The argument counts in a classic queue, and the policy in a quorum queue, as in RabbitMQ.
    PolicyUnlessClassic,
}

impl Setting {
    /// The setting that a queue argument names. Other arguments are stored and have no effect.
    pub fn of_argument(name: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.argument.as_ref().is_some_and(|argument| argument.name == name))
    }

    /// Whether an operator may change the argument of this name while its queue runs.
    pub fn is_changeable(name: &str) -> bool {
        Self::of_argument(name).and_then(|setting| setting.argument).is_some_and(|argument| argument.is_changeable)
    }

    /// The setting that a policy key names.
    pub fn of_key(name: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.key.as_ref().is_some_and(|key| key.name == name))
    }

    /// How a queue type takes the setting's argument.
    pub fn support(&self, kind: QueueKind) -> Support {
        if self.argument.is_none() || !self.targets.contains(&Target::of(kind)) {
            return Support::No;
        }
        if self.is_ignored { Support::Ignored } else { Support::Yes }
    }

    /// Whether the setting's policy key has an effect on this type of object.
    pub fn key_acts_on(&self, target: Target) -> bool {
        !self.is_ignored && self.key.is_some_and(|key| self.targets.contains(&target) || key.also_for.contains(&target))
    }

    /// The rule of precedence in a queue of this type.
    pub(super) fn precedence_in(&self, kind: QueueKind) -> Option<Precedence> {
        Some(match (self.precedence?, Target::of(kind)) {
            (Precedence::PolicyUnlessClassic, Target::Classic) => Precedence::ArgumentFirst,
            // A stream always follows its policy, so that its retention can be changed without a new declare.
            (Precedence::PolicyUnlessClassic, _) | (_, Target::Stream) => Precedence::PolicyFirst,
            (precedence, _) => precedence,
        })
    }
}

impl Target {
    /// The type whose settings a queue takes.
    pub fn of(kind: QueueKind) -> Self {
        match kind {
            QueueKind::Classic | QueueKind::MqttQos0 => Target::Classic,
            QueueKind::Quorum => Target::Quorum,
            QueueKind::Stream => Target::Stream,
        }
    }

    /// The queue type, or `None` for exchanges.
    pub fn queue_kind(self) -> Option<QueueKind> {
        match self {
            Target::Classic => Some(QueueKind::Classic),
            Target::Quorum => Some(QueueKind::Quorum),
            Target::Stream => Some(QueueKind::Stream),
            Target::Exchange => None,
        }
    }

    /// What messages call the objects of this type.
    pub fn plural(self) -> &'static str {
        match self {
            Target::Classic => "classic queues",
            Target::Quorum => "quorum queues",
            Target::Stream => "streams",
            Target::Exchange => "exchanges",
        }
    }
}
