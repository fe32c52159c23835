//! Delays, deduplication keys, message groups and fan-outs: the options, and the arguments and headers that they make.

use std::hash::{BuildHasher, RandomState};

use clap::Args;
use warren_proto::message::directives::{DEDUPLICATION_KEY, DELIVERY_DELAY, GROUP_ID};
use warren_proto::table::FieldTable;

/// What messages carry besides their body, and what that asks of a quorum queue.
#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features {
    /// Milliseconds for which the queue holds each message; latencies then count from its due time (AMQP 0-9-1 only)
    #[arg(long, default_value_t = 0)]
    pub delay: u32,
    /// Gives each message a key of its own, which the queue knows for so many milliseconds (AMQP 0-9-1 only)
    #[arg(long, value_name = "CACHE_TTL")]
    pub deduplicate: Option<u32>,
    /// Message groups that messages have in turn; 0: they have none (AMQP 0-9-1 only)
    #[arg(long, default_value_t = 0)]
    pub groups: u64,
    /// Messages of one group that a consumer is given at a time
    #[arg(long, requires = "groups")]
    pub group_batch_size: Option<u16>,
    /// Messages of one group that consumers may hold at once; 0: any number
    #[arg(long, requires = "groups", conflicts_with = "group_batch_size")]
    pub group_concurrency: Option<u32>,
    /// Gives each message three headers and a new message_id, as frameworks do (AMQP 0-9-1 only)
    #[arg(long)]
    pub headers: bool,
    /// Sends each message to all queues, through amq.direct; consumers count every copy (AMQP 0-9-1 only)
    #[arg(long)]
    pub fanout: bool,
}

/// The exchange of a fan-out. Its key is the first queue's name, so that other clients of the exchange are left alone.
pub const FANOUT_EXCHANGE: &str = "amq.direct";

impl Features {
    /// The arguments of the queues.
    pub fn arguments(&self) -> FieldTable {
        let mut arguments = FieldTable::new();
        if let Some(ttl) = self.deduplicate {
            arguments = arguments.with("x-message-deduplication", true).with("x-cache-ttl", i64::from(ttl));
        }
        if let Some(size) = self.group_batch_size {
            arguments = arguments.with("x-group-batch-size", i64::from(size));
        }
        if let Some(concurrency) = self.group_concurrency {
            arguments = arguments.with("x-group-concurrency", i64::from(concurrency));
        }
        if self.groups > 0 { arguments.with("x-message-groups", true) } else { arguments }
    }
}

/// An encoded table of headers, and where each message has values of its own in it.
#[derive(Debug)]
pub struct Headers {
    pub table: Vec<u8>,
    /// With the first key, which is random so that producers and runs share none.
    key_at: Option<(usize, u64)>,
    /// With the number of groups.
    group_at: Option<(usize, u64)>,
}

impl Headers {
    pub fn new(features: Features) -> Self {
        let mut table = FieldTable::new();
        if features.headers {
            table =
                table.with("type", "com.example.orders.OrderPlaced").with("origin", "checkout").with("retries", 0_i64);
        }
        let mut add = |name, value: u32| {
            table.push(name, i64::from(value));
            table.to_bytes().len() - size_of::<i64>()
        };
        if features.delay > 0 {
            add(DELIVERY_DELAY, features.delay);
        }
        let key_at = features.deduplicate.map(|_| (add(DEDUPLICATION_KEY, 0), RandomState::new().hash_one(0)));
        let group_at = (features.groups > 0).then(|| (add(GROUP_ID, 0), features.groups));
        Headers { table: table.to_bytes().to_vec(), key_at, group_at }
    }

    /// Makes a copy of the table that of message `number`.
    #[inline]
    pub fn fill(&self, copy: &mut [u8], number: u64) {
        if let Some((at, first)) = self.key_at {
            copy[at..at + 8].copy_from_slice(&first.wrapping_add(number).to_be_bytes());
        }
        if let Some((at, groups)) = self.group_at {
            copy[at..at + 8].copy_from_slice(&(number % groups).to_be_bytes());
        }
    }
}
