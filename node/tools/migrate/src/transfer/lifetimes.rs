//! Keeps messages out of a target queue that a policy would expire sooner than the source does.
//!
//! This must be checked in advance: such a queue confirms the messages, so the source has deleted them before they
//! expire.

use serde_json::{Value, json};
use warren_client::amqp091::Error::ChannelClosed;
use warren_proto::amqp091::EXACT_PUTS;

use super::Transfer;
use super::dead_letters::passive;
use super::limits::{Settings, Unfit};
use super::snapshot::Queue;
use crate::amqp::{Amqp, table};
use crate::api::Name;
use crate::error::Error;

impl Transfer<'_, '_> {
    /// Asks a target with exact puts whether its queue `to` has a shorter `message-ttl` or `expires` than the source
    /// queue.
    pub(super) fn ask_for_lifetimes(&self, to: &Name, queue: &Queue, target: &mut Amqp) -> Result<(), Unfit> {
        if self.options.lifetimes_may_differ() {
            return Ok(());
        }

        let question = json!({"lifetimes-of": to.1, "message-ttl": queue.message_ttl_ms, "expires": queue.expires_ms});
        match target.with(&to.0, |channel| channel.call(passive(EXACT_PUTS, table(&question)))) {
            Err(Error::Amqp { source: ChannelClosed(406, reason), .. }) => {
                Err(Unfit::ShorterLife(reason.trim_start_matches("PRECONDITION_FAILED - ").to_owned()))
            }
            answer => Ok(answer.map(drop)?),
        }
    }

    /// Compares `message-ttl` and `expires` using the settings from the HTTP API, for a target without exact puts.
    pub(super) fn look_up_lifetimes(&self, queue: &Queue, found: &Settings) -> Result<(), Unfit> {
        if self.options.lifetimes_may_differ() {
            return Ok(());
        }

        for (key, wanted) in [("message-ttl", queue.message_ttl_ms), ("expires", queue.expires_ms)] {
            let limit = found.values(key).filter_map(Value::as_u64).min();
            if let Some(ms) = limit.filter(|ms| wanted.is_none_or(|wanted| *ms < wanted)) {
                return Err(Unfit::ShorterLife(format!("the queue's {key} is {ms} ms")));
            }
        }
        Ok(())
    }
}
