//! Checks a filled queue against its [`Receipt`], and records the result in the message counts of a restore or an
//! import.

use warren_client::Receipt;
use warren_management::Code;
use warren_metastore::records::QueueMark;

use crate::protocol::Marking;
use crate::{Link, Progress, QueueName};

pub const TIME_TO_LIVE: &str = "their time to live";
pub const LENGTH_LIMIT: &str = "a length limit";

/// A queue that a tool has filled.
pub struct Filled {
    pub queue: QueueName,
    pub receipt: Receipt,
    /// The number of confirmed messages that the tool's balance counts as arrived.
    pub arrived: u64,
}

impl Filled {
    /// Warns if the queue may have lost messages.
    pub fn check(self, link: &dyn Link, progress: &Progress) {
        let Filled { queue, receipt, arrived } = self;
        let warn = |count: u64, finding: String| {
            progress.account(|balance| balance.unverify(count));
            progress.warn(format!(
                "{queue} {finding}, so it may have lost {count} messages that it confirmed: if it lacks them, purge it \
                 and fill it again (a restore needs --again)"
            ));
        };

        let after = match link.mark(&queue, Marking::Current) {
            Ok(Some(mark)) => Some(mark),
            Err(error) if error.code() == Code::NotFound => None,
            Ok(None) | Err(_) => return warn(receipt.given(), "could not be checked at the end".to_owned()),
        };

        match receipt.check(after.as_ref(), 0) {
            Ok(()) => {
                let Some(after) = after else { return };
                let gone = arrived.saturating_sub(after.depth);
                let removed = receipt.removed(&after);
                let evicted = removed.evicted.min(gone);
                let expired = removed.expired.min(gone - evicted);
                progress.account(|balance| {
                    balance.remove(evicted, Some(LENGTH_LIMIT));
                    balance.remove(expired, Some(TIME_TO_LIVE));
                    balance.remove(gone - evicted - expired, Some(uncounted_rules(&after)));
                });
            }
            Err(loss) => warn(receipt.unverified(loss), loss.to_string()),
        }
    }
}

/// Names the ordinary causes that may explain why a queue has fewer messages than it was given. Consumers are always
/// named, because a client that polls cannot be ruled out.
fn uncounted_rules(mark: &QueueMark) -> &'static str {
    match (mark.message_ttl_ms, mark.max_length.or(mark.max_length_bytes)) {
        _ if mark.drops.is_some() => "consumers",
        (Some(_), None) => "the queue's message-ttl or consumers",
        (_, Some(_)) => "the queue's length limit, expiry or consumers",
        (None, None) => "consumers, expiry or retention",
    }
}
