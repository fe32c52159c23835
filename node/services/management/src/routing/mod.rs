//! Explains where a message would go, without publishing it.
//!
//! The route comes from the same router that real publishes use, which reports its hops. This module only arranges them
//! as a tree, and puts them into words.

mod bindings;
mod tree;

use std::sync::Arc;

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::operations::admin::AdminError;
use warren_proto::amqp091::{FieldTable, Properties, PropertiesRef};
use warren_proto::message::{KeysHeader, keys_in};

use crate::{Code, Error, Result};

/// The longest routing key, as in a publish.
const MAX_KEY_BYTES: usize = 255;

/// The route of one message.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Explanation {
    /// The outcome, in a sentence or two.
    pub summary: String,
    /// Whether the message reaches a queue other than a holding queue.
    pub routed: bool,
    /// The steps of the route, as a tree in depth-first order.
    pub steps: Vec<Step>,
    /// Whether steps were left out, because there are too many.
    pub truncated: bool,
}

/// A place that the message reaches, or that it misses.
#[derive(Debug, Clone, Serialize)]
pub struct Step {
    /// The number of steps above it.
    pub depth: usize,
    /// What leads here.
    pub via: Via,
    /// `exchange` or `queue`.
    pub kind: &'static str,
    /// Empty for the default exchange.
    pub name: String,
    /// What leads here, in words.
    pub how: String,
    /// What happens here, in words, if that is more than passing on or arriving.
    pub note: Option<String>,
}

/// What leads to a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Via {
    /// The publish itself.
    Publish,
    /// A binding that matches.
    Binding,
    /// No binding matches, and this is the alternate exchange.
    Alternate,
    /// The exchange delays or deduplicates the message, and this is its holding queue.
    Hold,
    /// The holding queue releases it.
    Release,
    /// It goes here only if the queue above dead-letters it.
    DeadLetter,
    /// It does not go here: this is one of the nearest bindings that do not match.
    Miss,
}

impl Explanation {
    /// The tree and the summary as text.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for step in &self.steps {
            let name = warren_broker::symptoms::quoted(step.name.as_bytes());
            let note = step.note.as_ref().map(|note| format!(": {note}")).unwrap_or_default();
            text += &format!("{}{} -> {} {name}{note}\n", "  ".repeat(step.depth), step.how, step.kind);
        }
        text + &self.summary
    }
}

/// Routes a message as if it were published on this node. No permission to publish is checked: the result shows only
/// bindings, which anyone who sees the virtual host may list.
#[warren_env::boxed]
pub async fn explain(
    broker: &Arc<Broker>,
    vhost: &str,
    exchange: &str,
    routing_key: &str,
    headers: FieldTable,
) -> Result<Explanation> {
    if routing_key.len() > MAX_KEY_BYTES {
        return Err(invalid(format!("a routing key has at most {MAX_KEY_BYTES} bytes")));
    }
    let exchange = if exchange == "amq.default" { "" } else { exchange };
    let block = Properties { headers: Some(headers), ..Properties::default() }.to_bytes();

    warren_env::blocking::in_place(|| -> Result<Explanation> {
        let view = broker.metadata().projections().load();
        let found = view.vhost(vhost).ok_or_else(|| AdminError::NoSuchVhost(vhost.to_owned()))?;
        if !exchange.is_empty() && found.exchange(exchange).is_none() {
            return Err(warren_broker::error::no_exchange(vhost, exchange).into());
        }

        let properties = PropertiesRef::parse(&block).map_err(|error| invalid(format!("headers: {error}")))?;
        let mut keys = vec![routing_key.as_bytes()];
        for header in [KeysHeader::Cc, KeysHeader::Bcc] {
            keys.extend(keys_in(properties, header).map_err(invalid)?);
        }
        Ok(tree::Builder::new(broker, view.tree(), vhost, found, properties).explain(exchange, &keys))
    })
}

fn invalid(reason: impl ToString) -> Error {
    Error::new(Code::Invalid, reason.to_string())
}
