//! Draws a random, valid combination of a queue's features. Messages get lost where features meet, and nobody writes a
//! test for each pair.
//!
//! [`Features::draw`] gives a queue's arguments, its policy and the [`Messages`] to publish to it. All fields are
//! public, so a test can take out what it cannot judge.

use fastrand::Rng;
use serde_json::{Value, json};
use warren_proto::amqp091::{FieldTable, Properties, ShortStr};

/// How many groups the messages are spread over.
pub const GROUPS: u64 = 5;

/// The size of what is drawn: each time and limit is from one to eight times its unit.
#[derive(Debug, Clone, Copy)]
pub struct Scale {
    /// The unit of TTLs and delays. An unused queue expires after a thousand of them.
    pub time_ms: i64,
    /// The unit of length limits, in messages or in KiB.
    pub length: i64,
}

/// A queue's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A classic queue on one node.
    Classic,
    /// A classic queue under an `ha-mode` policy.
    Mirrored,
    /// A quorum queue.
    Quorum,
}

/// What a full queue does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// It drops its next message.
    DropHead,
    /// It refuses the new one.
    RejectPublish,
    /// It refuses and dead-letters the new one. Not for quorum queues.
    RejectPublishDlx,
}

/// What either arguments or a policy can set. If both do, the lower value counts.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rules {
    /// `message-ttl`.
    pub message_ttl_ms: Option<i64>,
    /// `max-length`.
    pub max_length: Option<i64>,
    /// `max-length-bytes`.
    pub max_length_bytes: Option<i64>,
    /// `delivery-limit`, for quorum queues.
    pub delivery_limit: Option<i64>,
    /// `expires`.
    pub expires_ms: Option<i64>,
}

/// The properties of a queue's messages. Those of each message follow from its number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Messages {
    /// They have three priorities.
    pub priorities: bool,
    /// Each has a deduplication key of its own.
    pub keys: bool,
    /// They belong to [`GROUPS`] groups.
    pub groups: bool,
    /// One in seven has this TTL.
    pub ttl_ms: Option<i64>,
    /// One in eleven has this delay.
    pub delay_ms: Option<i64>,
}

/// A value of `dead-letter-strategy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// The only one under which a dead letter may be dropped for want of its target.
    AtMostOnce,
    /// Waiting dead letters count towards the length limits.
    AtLeastOnce,
}

/// A durable queue.
#[derive(Debug, Clone, Copy)]
pub struct Features {
    /// Its type.
    pub kind: Kind,
    /// What its arguments set.
    pub declared: Rules,
    /// What its policy sets.
    pub policy: Rules,
    /// It matters only with a length limit.
    pub overflow: Overflow,
    /// The `dead-letter-strategy` that its declaration writes, if it dead-letters at all.
    pub strategy: Option<Strategy>,
    /// It has a single active consumer.
    pub single_active: bool,
    /// How long a requeued message waits.
    pub retry_delay_ms: Option<i64>,
    /// It matters only with groups.
    pub group_batch_size: i64,
    /// The queue acts on all that these have.
    pub messages: Messages,
}

fn one_in(rng: &mut Rng, n: u8) -> bool {
    rng.u8(..n) == 0
}

/// A multiple of `unit`, one time in `n`.
fn sometimes(rng: &mut Rng, n: u8, unit: i64) -> Option<i64> {
    one_in(rng, n).then(|| unit * rng.i64(1..=8))
}

impl Rules {
    /// Most rules are left out.
    pub fn draw(rng: &mut Rng, kind: Kind, scale: Scale) -> Self {
        Rules {
            message_ttl_ms: sometimes(rng, 4, scale.time_ms),
            max_length: sometimes(rng, 4, scale.length),
            max_length_bytes: sometimes(rng, 8, scale.length << 10),
            delivery_limit: (kind == Kind::Quorum && one_in(rng, 4)).then(|| rng.i64(0..3)),
            expires_ms: one_in(rng, 6).then_some(1_000 * scale.time_ms),
        }
    }

    /// Those that are set, by their policy keys.
    fn entries(self) -> impl Iterator<Item = (&'static str, i64)> {
        let all = [
            ("message-ttl", self.message_ttl_ms),
            ("max-length", self.max_length),
            ("max-length-bytes", self.max_length_bytes),
            ("delivery-limit", self.delivery_limit),
            ("expires", self.expires_ms),
        ];
        all.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }
}

impl Messages {
    /// The priority of message `id`.
    pub fn priority(&self, id: u64) -> Option<u8> {
        self.priorities.then_some((id % 3 * 4) as u8)
    }

    /// The group of message `id`.
    pub fn group(&self, id: u64) -> Option<u64> {
        self.groups.then_some(id % GROUPS)
    }

    /// The TTL of message `id`, in ms.
    pub fn ttl(&self, id: u64) -> Option<i64> {
        self.ttl_ms.filter(|_| id.is_multiple_of(7))
    }

    /// The delay of message `id`, in ms.
    pub fn delay(&self, id: u64) -> Option<i64> {
        self.delay_ms.filter(|_| id.is_multiple_of(11))
    }

    /// All properties of message `id`. A durable queue must keep it whatever its delivery mode, so that varies.
    pub fn properties(&self, id: u64) -> Properties {
        let mut headers = FieldTable::new();
        if self.keys {
            headers.set("x-deduplication-header", format!("key-{id}"));
        }
        if let Some(group) = self.group(id) {
            headers.set("x-group-id", group as i64);
        }
        if let Some(delay) = self.delay(id) {
            headers.set("x-opt-delivery-delay", delay);
        }

        Properties {
            headers: Some(headers),
            priority: self.priority(id),
            expiration: self.ttl(id).map(|ttl| ShortStr::truncated(&ttl.to_string())),
            delivery_mode: [None, Some(1), Some(2)][(id % 3) as usize],
            ..Properties::default()
        }
    }
}

impl Features {
    /// A queue of this type with no other feature.
    pub fn plain(kind: Kind) -> Self {
        Features {
            kind,
            declared: Rules::default(),
            policy: Rules::default(),
            overflow: Overflow::DropHead,
            strategy: None,
            single_active: false,
            retry_delay_ms: None,
            group_batch_size: 1,
            messages: Messages::default(),
        }
    }

    /// Half of the queues are quorum queues, which have the most features.
    pub fn draw(rng: &mut Rng, scale: Scale) -> Self {
        let kind = [Kind::Classic, Kind::Mirrored, Kind::Quorum, Kind::Quorum][rng.usize(..4)];
        let is_quorum = kind == Kind::Quorum;
        let overflow = match rng.u8(..4) {
            0 | 1 => Overflow::DropHead,
            2 if !is_quorum => Overflow::RejectPublishDlx,
            _ => Overflow::RejectPublish,
        };
        let messages = Messages {
            priorities: one_in(rng, 3),
            keys: one_in(rng, 3),
            groups: is_quorum && one_in(rng, 3),
            ttl_ms: sometimes(rng, 4, scale.time_ms),
            delay_ms: sometimes(rng, 3, scale.time_ms).filter(|_| is_quorum),
        };

        Features {
            kind,
            declared: Rules::draw(rng, kind, scale),
            policy: Rules::draw(rng, kind, scale),
            overflow,
            strategy: match rng.u8(..4) {
                0 | 1 if is_quorum && overflow == Overflow::RejectPublish => Some(Strategy::AtLeastOnce),
                2 => Some(Strategy::AtMostOnce),
                _ => None,
            },
            single_active: one_in(rng, 6),
            retry_delay_ms: (is_quorum && one_in(rng, 4)).then_some(scale.time_ms),
            group_batch_size: if one_in(rng, 3) { 4 } else { 1 },
            messages,
        }
    }

    /// The arguments of its declaration. Its dead letters go to the named queue, through the default exchange.
    pub fn arguments(&self, dead_letter_queue: Option<&str>) -> FieldTable {
        let is_quorum = self.kind == Kind::Quorum;
        let overflow = match self.overflow {
            Overflow::DropHead => "drop-head",
            Overflow::RejectPublish => "reject-publish",
            Overflow::RejectPublishDlx => "reject-publish-dlx",
        };
        let mut arguments = FieldTable::new().with("x-overflow", overflow);
        arguments.set("x-queue-type", if is_quorum { "quorum" } else { "classic" });
        for (key, value) in self.declared.entries() {
            arguments.set(&format!("x-{key}"), value);
        }

        if let Some(queue) = dead_letter_queue {
            arguments.set("x-dead-letter-exchange", "");
            arguments.set("x-dead-letter-routing-key", queue);
            match self.strategy {
                Some(Strategy::AtMostOnce) => arguments.set("x-dead-letter-strategy", "at-most-once"),
                Some(Strategy::AtLeastOnce) => arguments.set("x-dead-letter-strategy", "at-least-once"),
                None => {}
            }
        }

        if self.single_active {
            arguments.set("x-single-active-consumer", true);
        }
        if let Some(delay) = self.retry_delay_ms {
            arguments.set("x-delayed-retry-type", "all");
            arguments.set("x-delayed-retry-min", delay);
        }

        if self.messages.priorities && !is_quorum {
            arguments.set("x-max-priority", 9_i64);
        }
        if self.messages.keys {
            arguments.set("x-message-deduplication", true);
        }
        if self.messages.groups {
            arguments.set("x-message-groups", true);
            arguments.set("x-group-batch-size", self.group_batch_size);
        }
        arguments
    }

    /// The definition of its policy. A mirrored queue needs it before it is declared.
    pub fn policy_definition(&self) -> Value {
        // A policy cannot be empty, so it always has a limit that is out of reach.
        let mut definition = json!({"max-length": i32::MAX});
        for (key, value) in self.policy.entries() {
            definition[key] = value.into();
        }
        if self.kind == Kind::Mirrored {
            definition["ha-mode"] = "all".into();
        }
        definition
    }
}
