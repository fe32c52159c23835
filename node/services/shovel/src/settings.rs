//! The configuration keys under `shovel` and `federation`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde_json::{Map, Value, json};
use warren_proto::amqp091::Method;

use crate::fields::Parsed;
use crate::job::Kind;
use crate::problem::InvalidDefinition;
use crate::shovel::{Shovel, declarations};
use crate::shutdown::Shutdown;
use crate::tls::TlsDefaults;

/// A node's settings for shovels and federation.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Whether this node runs shovels.
    pub shovels: bool,
    /// Whether this node runs federation links.
    pub federation: bool,
    /// Whether it runs those of either kind that connect to another broker.
    pub remote_links: bool,
    /// The default of `src-predeclared` and `dest-predeclared`.
    pub predeclared: bool,
    /// The shortest `src-delete-after-duration`.
    pub min_lifetime: Duration,
    /// The largest body that is published into this cluster, in bytes.
    pub max_message_size: usize,
    /// TLS options for AMQP 0-9-1 connections.
    pub amqp091_tls: TlsDefaults,
    /// TLS options for AMQP 1.0 connections.
    pub amqp10_tls: TlsDefaults,
    /// How the links of exchanges stop.
    pub exchange_shutdown: Shutdown,
    /// How the links of queues stop.
    pub queue_shutdown: Shutdown,
    pub(crate) statics: BTreeMap<String, Static>,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            shovels: true,
            federation: true,
            remote_links: true,
            predeclared: false,
            min_lifetime: Duration::from_secs(60),
            max_message_size: usize::MAX,
            amqp091_tls: TlsDefaults::default(),
            amqp10_tls: TlsDefaults::default(),
            exchange_shutdown: Shutdown::default(),
            queue_shutdown: Shutdown::default(),
            statics: BTreeMap::new(),
        }
    }
}

impl Settings {
    pub(crate) fn shutdown(&self, kind: Kind) -> Shutdown {
        match kind {
            Kind::Exchange => self.exchange_shutdown,
            Kind::Queue => self.queue_shutdown,
            Kind::Dynamic | Kind::Static => Shutdown::default(),
        }
    }

    /// Sets `shovel.static.NAME.KEY`, given the name and the parts of the key.
    pub fn set_static(&mut self, parts: &[&str], text: &str) -> Result<(), StaticShovelError> {
        let (name, key) = parts.split_first().ok_or(StaticShovelError::MissingName)?;
        self.statics.entry((*name).to_owned()).or_default().set(key, text)
    }

    /// The name and definition of each static shovel, with the keys of a dynamic one.
    pub fn static_definitions(&self) -> impl Iterator<Item = (&str, &Map<String, Value>)> {
        self.statics.iter().map(|(name, shovel)| (name.as_str(), &shovel.definition))
    }

    /// What is wrong with the static shovels, once all keys are set.
    pub fn problems(&self) -> Vec<String> {
        let invalid = self.statics.iter().filter_map(|(name, shovel)| Some((name, shovel.parse().err()?)));
        invalid.map(|(name, error)| format!("shovel.static.{name}: {error}")).collect()
    }
}

/// Why a key under `shovel.static` is refused.
#[derive(Debug, thiserror::Error)]
pub enum StaticShovelError {
    /// The key ends before the name.
    #[error("the shovel has no name")]
    MissingName,
    /// `declare` is not followed by a number.
    #[error("declarations are numbered")]
    UnnumberedDeclaration,
    /// A declaration has none of the known forms.
    #[error("expected `queue NAME [durable]`, `exchange NAME TYPE`, `bind EXCHANGE KEY QUEUE` or a JSON object")]
    UnknownDeclaration,
    /// A declaration begins as a JSON object and is not one.
    #[error("invalid JSON: {0}")]
    InvalidJson(serde_json::Error),
    /// A declaration's fields do not fit its method.
    #[error(transparent)]
    InvalidMethod(InvalidDefinition),
}

/// A static shovel, by the keys of a dynamic one.
#[derive(Clone, Default)]
pub(crate) struct Static {
    definition: Map<String, Value>,
    /// By side and index.
    declarations: BTreeMap<(&'static str, u32), Method>,
}

impl fmt::Debug for Static {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Static").finish_non_exhaustive()
    }
}

impl Static {
    fn set(&mut self, key: &[&str], text: &str) -> Result<(), StaticShovelError> {
        let (prefix, key) = match key {
            ["source", key @ ..] => ("src-", key),
            ["destination", key @ ..] => ("dest-", key),
            key => ("", key),
        };
        let (name, value) = match key {
            ["declare", index] => {
                let index = index.parse().map_err(|_| StaticShovelError::UnnumberedDeclaration)?;
                self.declarations.insert((prefix, index), declarations::parse(text)?);
                return Ok(());
            }
            ["uris", _] => {
                let earlier = self.definition.get(&format!("{prefix}uri")).and_then(Value::as_array);
                ("uri".to_owned(), earlier.into_iter().flatten().cloned().chain([json!(text)]).collect())
            }
            ["routing_key"] => ("exchange-key".to_owned(), json!(text)),
            [name @ ("queue" | "exchange" | "address")] => ((*name).to_owned(), json!(text)),
            _ => (
                key.join(".").replace('_', "-"),
                serde_json::from_str(text).unwrap_or_else(|_| json!(text.replace('_', "-"))),
            ),
        };
        self.definition.insert(format!("{prefix}{name}"), value);
        Ok(())
    }

    pub fn parse(&self) -> Parsed<Shovel> {
        let of = |side: &str| {
            let methods = self.declarations.iter().filter(|((prefix, _), _)| *prefix == side);
            methods.map(|(_, method)| method.clone()).collect()
        };
        declarations::shovel(self.definition.clone(), of("src-"), of("dest-"))
    }
}
