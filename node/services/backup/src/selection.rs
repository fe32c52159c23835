//! Which messages an export has.

use std::num::NonZeroU64;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde::{Deserialize, Serialize};
use warren_management::messages::{Conditions, InvalidCondition, Reason};

/// The first `count` messages that meet the conditions. The default selects all.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Selection {
    /// What a message must have.
    pub conditions: Conditions,
    /// Messages to export at most.
    pub count: Option<NonZeroU64>,
}

impl Selection {
    /// Whether it selects every message of any queue.
    pub(crate) fn is_all(&self) -> bool {
        self.conditions.is_empty() && self.count.is_none()
    }
}

/// A [`Selection`] on the command line.
#[derive(Debug, Args)]
#[command(next_help_heading = "Selection")]
pub struct SelectionOptions {
    /// Selects the messages with this message_id
    #[arg(long, value_name = "ID", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    message_id: Option<String>,
    /// Selects the messages with this correlation_id
    #[arg(long, value_name = "ID", allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new())]
    correlation_id: Option<String>,
    /// Selects by a header; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = header_pair)]
    header: Vec<String>,
    /// Selects by the last death: rejected, expired, maxlen or delivery_limit
    #[arg(long)]
    reason: Option<Reason>,
    /// Selects the messages that last died in this queue
    #[arg(long, value_name = "QUEUE")]
    origin: Option<String>,
    /// Ends after this many messages
    #[arg(long)]
    count: Option<NonZeroU64>,
}

impl SelectionOptions {
    pub(crate) fn selection(&self) -> Result<Selection, warren_management::Error> {
        let mut conditions = Conditions {
            reason: self.reason,
            origin: self.origin.clone(),
            headers: None,
            message_id: self.message_id.clone(),
            correlation_id: self.correlation_id.clone(),
        };
        self.header.iter().try_for_each(|pair| conditions.add_header(pair))?;
        Ok(Selection { conditions, count: self.count })
    }
}

/// Makes a malformed header a usage error.
fn header_pair(pair: &str) -> Result<String, InvalidCondition> {
    Conditions::default().add_header(pair).map(|()| pair.to_owned())
}
