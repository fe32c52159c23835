//! Exchanges that hold messages before they route them. Each does so in a quorum queue of its own, its *holding queue*.

use std::borrow::Cow;

use sha2::{Digest, Sha256};
use warren_proto::table::{TableRef, ValueRef};

use super::exchange::present;
use super::{Exchange, ExchangeKind, Queue, QueueKind, Record, layout};
use crate::machine::Write;
use crate::tree::{AbortCode, Condition, Op, Watch};

/// Bytes of a queue's name, at most.
const MAX_NAME: usize = 255;

/// Why an exchange holds messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hold {
    /// Until they are due.
    Delay,
    /// To drop those whose key it knows.
    Deduplication,
}

impl Hold {
    const ALL: [Hold; 2] = [Hold::Delay, Hold::Deduplication];
    /// The argument of a holding queue that has its [`exchange_type`](Self::exchange_type). Clients cannot set it.
    pub const ARGUMENT: &str = "x-holds-for";
    /// The argument of a delayed exchange that says how it routes.
    pub const DELAYED_TYPE: &str = "x-delayed-type";
    /// The argument by which a delayed exchange or a quorum queue lets delayed messages be replaced and cancelled.
    pub const SCHEDULE_IDS: &str = "x-schedule-ids";

    /// The type of the exchanges that hold messages for this reason.
    pub fn exchange_type(self) -> &'static str {
        match self {
            Hold::Delay => "x-delayed-message",
            Hold::Deduplication => "x-message-deduplication",
        }
    }

    /// The inverse of [`exchange_type`](Self::exchange_type).
    pub fn of_type(name: &str) -> Option<Hold> {
        Hold::ALL.into_iter().find(|hold| hold.exchange_type() == name)
    }

    fn prefix(self) -> &'static str {
        match self {
            Hold::Delay => "amq.delayed.",
            Hold::Deduplication => "amq.deduplicated.",
        }
    }

    /// Set for a holding queue. No other quorum queue has a name with `amq.`.
    pub fn of_queue(name: &str, kind: QueueKind) -> Option<Hold> {
        Hold::ALL.into_iter().find(|hold| kind == QueueKind::Quorum && name.starts_with(hold.prefix()))
    }

    /// The name of an exchange's holding queue. One that would be too long ends in a digest.
    pub fn queue_name(self, exchange: &str) -> String {
        let name = [self.prefix(), exchange].concat();
        if name.len() < MAX_NAME {
            return name;
        }
        // Shorten the name and append a digest. Pad the result to the maximum length, so that it cannot equal an
        // unshortened name.
        let digest = crate::export::hex(&Sha256::digest(exchange));
        let start = &name[..name.floor_char_boundary(MAX_NAME - digest.len() - 1)];
        format!("{start}{digest:.>width$}", width = MAX_NAME - start.len())
    }
}

impl Exchange {
    /// Set if its type holds messages.
    pub fn hold(&self) -> Option<Hold> {
        Hold::of_type(self.kind.name())
    }

    /// Whether it is a delayed exchange that has opted in to schedule ids.
    pub fn has_schedule_ids(&self) -> bool {
        self.hold() == Some(Hold::Delay)
            && matches!(TableRef::new(&self.arguments).get(Hold::SCHEDULE_IDS), Some(ValueRef::Bool(true)))
    }

    /// The type by which it matches bindings.
    pub fn routing_kind(&self) -> Cow<'_, ExchangeKind> {
        match self.hold() {
            None => Cow::Borrowed(&self.kind),
            Some(Hold::Deduplication) => Cow::Owned(ExchangeKind::Fanout),
            Some(Hold::Delay) => {
                Cow::Owned(ExchangeKind::from_name(text(&self.arguments, Hold::DELAYED_TYPE).unwrap_or_default()))
            }
        }
    }
}

impl Queue {
    /// The name of its exchange, if it is a holding queue.
    pub fn holds_for(&self) -> Option<&str> {
        Hold::of_queue(&self.name, self.kind).and_then(|_| text(&self.arguments, "x-dead-letter-exchange"))
    }

    /// Creates the queue unless it exists, to last as long as the exchange does; aborts with `NoSuchExchange`.
    pub fn create_for_exchange(&self, exchange: &str) -> Write {
        let path = layout::queue(&self.vhost, &self.name);
        let exchange = layout::exchange(&self.vhost, exchange);
        let keep_while = Some(vec![Watch { pattern: exchange.clone().into(), condition: Condition::HasPayload(true) }]);
        let put = Op::Put {
            path: path.clone(),
            condition: Condition::NodeExists(false),
            payload: Some(self.encode()),
            keep_while,
        };
        let create = vec![Op::If(present(path), Vec::new(), vec![put])];
        Op::If(present(exchange), create, vec![Op::Abort(AbortCode::NoSuchExchange)]).into()
    }
}

fn text<'a>(arguments: &'a [u8], name: &str) -> Option<&'a str> {
    std::str::from_utf8(TableRef::new(arguments).get(name)?.as_long_str()?).ok()
}
