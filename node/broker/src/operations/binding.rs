//! Binding queues and exchanges to exchanges.

use std::sync::Arc;

use warren_cluster::events::{Attributed, Importance};
use warren_cluster::metadata::{Metadata, WriteError};
use warren_error::{BrokerError, Precondition, Refusal, no_exchange, no_queue};
use warren_metastore::projections::{MAX_HASH_WORDS, MAX_WEIGHT, binding_selector, binding_weight, hash_words};
use warren_metastore::records::{Balancing, Binding, DestinationKind, Exchange, ExchangeKind, QueueKind};
use warren_metastore::tree::{AbortCode, MetaError};
use warren_proto::table::{FieldTable, TableRef};

use super::arguments::show;
use super::exchange::bare;
use super::topology_rules::TopologyRules;
use super::{Context, clean_name, write_failed};
use crate::access::{Permission, Resource};
use crate::operations::Topology;

/// A binding to be made or removed.
#[derive(Debug, Clone)]
pub struct BindingSpec {
    /// The exchange that it leads from.
    pub source: String,
    /// What `destination` is.
    pub kind: DestinationKind,
    /// Where it leads.
    pub destination: String,
    /// The binding key.
    pub key: Vec<u8>,
    /// Its arguments.
    pub arguments: FieldTable,
}

impl Topology {
    /// Creates a binding. Succeeds if it exists already.
    #[warren_env::boxed]
    pub async fn bind(&self, cx: &Context, spec: BindingSpec) -> Result<(), BrokerError> {
        let spec = cleaned(spec);
        // Look up the exchange and the queue before the checks that need them. The lookups wait for objects that this
        // node has not seen yet.
        let source = self.metadata.find(|| self.metadata.exchange(&cx.vhost, &spec.source)).await;
        if spec.kind == DestinationKind::Queue {
            self.metadata.find(|| self.metadata.queue(&cx.vhost, &spec.destination)).await;
        }

        self.check_binding(cx, &spec).await?;
        let source = source.ok_or_else(|| no_exchange(&cx.vhost, &spec.source))?;
        warren_metastore::field_json::check_depth(&spec.arguments)?;
        fits(self.rules(), &source, &spec)?;
        let binding = binding(&cx.vhost, &spec);
        self.check_forwarding(cx, &binding).await?;
        self.check_room_for(&binding)?;

        match cx.on_behalf(self.metadata.write(self.rules().put_binding(&binding))).await {
            Ok(reply) if Binding::is_new(&reply) && source.kind.is_recent_history() => {
                // Boxed, since the future holds a whole session and would enlarge that of every bind.
                Box::pin(self.replay_history(&source, &binding)).await;
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(WriteError::Refused(MetaError::Aborted { code })) => Err(match code {
                AbortCode::NoSuchDestination => missing_destination(cx, &spec),
                _ => no_exchange(&cx.vhost, &spec.source),
            }),
            Err(error) => Err(write_failed(error, "binding", &spec.destination)),
        }
    }

    /// Fails if the binding is new, and would take or send messages of topics that the user may not use.
    async fn check_forwarding(&self, cx: &Context, binding: &Binding) -> Result<(), BrokerError> {
        let mut checked = self.access.check_traces(&cx.user, &cx.vhost, &binding.source);
        if checked.is_ok() && binding.destination_kind == DestinationKind::Exchange {
            checked = self.access.check_target(&cx.user, &cx.vhost, &binding.destination, None).await;
        }
        checked.or_else(|error| if binding.exists(&self.metadata.tree()) == Ok(true) { Ok(()) } else { Err(error) })
    }

    /// Fails if the binding is new and the node has no memory for it.
    pub fn check_room_for(&self, binding: &Binding) -> Result<(), BrokerError> {
        let room = self.sessions.budget().check_room("a binding");
        room.or_else(|error| if binding.exists(&self.metadata.tree()) == Ok(true) { Ok(()) } else { Err(error) })
    }

    /// Removes a binding. Succeeds if it does not exist.
    #[warren_env::boxed]
    pub async fn unbind(&self, cx: &Context, spec: BindingSpec) -> Result<(), BrokerError> {
        let spec = cleaned(spec);
        self.check_binding(cx, &spec).await?;
        let deleted = cx.on_behalf(self.delete_binding(&binding(&cx.vhost, &spec), &cx.user.name)).await;
        deleted.map_err(|error| write_failed(error, "unbinding", &spec.destination))
    }

    /// Removes a binding without a check of permissions. The history names `user`.
    #[warren_env::boxed]
    pub async fn delete_binding(&self, binding: &Binding, user: &str) -> Result<(), WriteError> {
        if self.metadata.write(binding.delete()).by(user).await?.changed() {
            let fields = serde_json::json!({
                "vhost": &*binding.vhost,
                "name": &*binding.destination,
                "source_name": &*binding.source,
                "routing_key": String::from_utf8_lossy(&binding.key),
            });
            let queue = self.metadata.queue(&binding.vhost, &binding.destination);
            let importance = queue.map_or(Importance::Notable, |queue| Importance::of_queue_change(&queue, user));
            self.metadata.events().history.record_as(importance, "binding.deleted", Some(user), fields);
        }
        Ok(())
    }

    /// Whether the user may make and remove the binding.
    pub async fn check_binding(&self, cx: &Context, spec: &BindingSpec) -> Result<(), BrokerError> {
        let default = || BrokerError::from(Refusal::DefaultExchange);
        let destination = match spec.kind {
            DestinationKind::Queue => {
                if spec.destination.starts_with(crate::operations::queue::REPLY_TO) {
                    return Err(Refusal::BindingReplyAddress.into());
                }
                Resource::Queue(&spec.destination)
            }
            DestinationKind::Exchange => {
                if spec.destination.is_empty() {
                    return Err(default());
                }
                Resource::Exchange(&spec.destination)
            }
        };
        if spec.source.is_empty() {
            return Err(default());
        }

        self.access.check(&cx.user, &cx.vhost, Permission::Write, destination).await?;
        self.access.check(&cx.user, &cx.vhost, Permission::Read, Resource::Exchange(&spec.source)).await?;
        self.access.check_binding_key(&cx.user, &cx.vhost, &spec.source, &spec.key).await?;

        if spec.kind == DestinationKind::Queue
            && let Some(queue) = self.metadata.queue(&cx.vhost, &spec.destination)
        {
            self.check_exclusive(cx, &queue)?;
            super::holding::check_not_holding(&queue)?;
        }
        Ok(())
    }
}

fn cleaned(spec: BindingSpec) -> BindingSpec {
    BindingSpec { source: clean_name(&spec.source), destination: clean_name(&spec.destination), ..spec }
}

fn missing_destination(cx: &Context, spec: &BindingSpec) -> BrokerError {
    match spec.kind {
        DestinationKind::Queue => no_queue(&cx.vhost, &spec.destination),
        DestinationKind::Exchange => no_exchange(&cx.vhost, &spec.destination),
    }
}

/// Checks a binding's key and arguments against the type of its exchange.
pub(crate) fn fits(rules: TopologyRules<'_>, source: &Exchange, spec: &BindingSpec) -> Result<(), BrokerError> {
    let kind = source.routing_kind();
    match *kind {
        ExchangeKind::Topic if rules.config.queues.unlimited_wildcards => Ok(()),
        ExchangeKind::Topic => check_topic_key(spec),
        ExchangeKind::Headers => check_x_match(spec),
        ExchangeKind::Direct | ExchangeKind::Fanout => Ok(()),
        ExchangeKind::Other(_) if kind.is_jms_topic() => check_selector(spec),
        ExchangeKind::Other(_) => match kind.balancing() {
            Some(Balancing::ConsistentHash) => check_weight(spec),
            Some(Balancing::LocalRandom) => check_local_random(rules.metadata, &source.vhost, spec),
            Some(Balancing::Random | Balancing::ModulusHash) | None => Ok(()),
        },
    }
}

pub(crate) fn binding(vhost: &Arc<str>, spec: &BindingSpec) -> Binding {
    Binding {
        vhost: Arc::clone(vhost),
        source: spec.source.as_str().into(),
        destination_kind: spec.kind,
        destination: spec.destination.as_str().into(),
        key: spec.key.as_slice().into(),
        arguments: bare(&spec.arguments.sorted()),
    }
}

fn check_selector(spec: &BindingSpec) -> Result<(), BrokerError> {
    let selector = binding_selector(TableRef::new(&bare(&spec.arguments)));
    selector.map(drop).map_err(|cause| {
        Precondition::InvalidSelector { exchange: spec.source.clone(), cause: cause.to_string() }.into()
    })
}

fn check_weight(spec: &BindingSpec) -> Result<(), BrokerError> {
    binding_weight(&spec.key).map(drop).ok_or_else(|| {
        BrokerError::from(Precondition::InvalidWeight {
            key: String::from_utf8_lossy(&spec.key).to_string(),
            max: MAX_WEIGHT,
        })
    })
}

fn check_local_random(metadata: &Metadata, vhost: &str, spec: &BindingSpec) -> Result<(), BrokerError> {
    // The rule goes by the type, as in RabbitMQ, since a classic queue can gain and lose its replicas.
    let queue = metadata.queue_target(vhost, &spec.destination);
    let has_wrong_type = queue.is_some_and(|queue| matches!(queue.kind, QueueKind::Quorum | QueueKind::Stream));
    if spec.kind == DestinationKind::Queue && !has_wrong_type && spec.key.is_empty() {
        return Ok(());
    }
    Err(Precondition::LocalRandomBinding { exchange: spec.source.to_string() }.into())
}

fn check_topic_key(spec: &BindingSpec) -> Result<(), BrokerError> {
    if hash_words(&spec.key) > MAX_HASH_WORDS {
        return Err(Precondition::TooManyWildcards {
            key: String::from_utf8_lossy(&spec.key).to_string(),
            max: MAX_HASH_WORDS,
        }
        .into());
    }
    Ok(())
}

fn check_x_match(spec: &BindingSpec) -> Result<(), BrokerError> {
    match spec.arguments.get("x-match") {
        None => Ok(()),
        Some(value) if matches!(value.as_str(), Some("all" | "any" | "all-with-x" | "any-with-x")) => Ok(()),
        Some(value) => Err(Precondition::InvalidMatch { value: show(Some(value)) }.into()),
    }
}
