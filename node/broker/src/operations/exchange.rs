//! Declaring and deleting exchanges.

use warren_cluster::events::{Attributed, RequestDetails};
use warren_cluster::metadata::WriteError;
use warren_error::{BrokerError, Precondition, Refusal, no_exchange};
use warren_metastore::projections::HashOn;
use warren_metastore::records::CreateOrGet;
use warren_metastore::records::{Balancing, DeleteExchange, Exchange, ExchangeKind, Hold, Record};
use warren_metastore::tree::{AbortCode, MetaError};
use warren_proto::table::{FieldTable, FieldValue, TableRef};
use warren_recent_history::LENGTH_ARGUMENT;

use super::arguments::show;
use super::{Context, clean_name, write_failed};
use crate::access::{Permission, Resource};
use crate::operations::Topology;

/// The declaration of an exchange.
#[derive(Debug, Clone)]
pub struct ExchangeSpec {
    /// Its name.
    pub name: String,
    /// Its type's name.
    pub kind: String,
    /// Only check that it exists.
    pub passive: bool,
    /// See [`Exchange::durable`].
    pub durable: bool,
    /// See [`Exchange::auto_delete`].
    pub auto_delete: bool,
    /// See [`Exchange::internal`].
    pub internal: bool,
    /// Its arguments.
    pub arguments: FieldTable,
}

const ALTERNATE_EXCHANGE: &str = "alternate-exchange";

impl Topology {
    /// How many exchanges the virtual host may have: the cluster's limit, less the exchanges of the other virtual
    /// hosts.
    fn exchange_limit(&self, vhost: &str) -> Option<usize> {
        let limit = self.config.limits.exchanges?;
        let view = self.metadata.projections().peek();
        let others = view.vhosts().filter(|other| &*other.name != vhost).filter_map(|other| view.vhost(&other.name));
        Some(limit.saturating_sub(others.map(|other| other.exchange_count()).sum()))
    }

    /// Declares an exchange, or checks that it exists.
    #[warren_env::boxed]
    pub async fn exchange_declare(&self, cx: &Context, spec: ExchangeSpec) -> Result<(), BrokerError> {
        // Catch up first. A node that is behind could still find an exchange whose deletion was already confirmed to a
        // client.
        self.metadata.await_routes(&cx.vhost).await;
        self.find_or_create_exchange(cx, spec).await?;
        self.metadata.announce_routes(&cx.vhost).await;
        Ok(())
    }

    async fn find_or_create_exchange(&self, cx: &Context, spec: ExchangeSpec) -> Result<(), BrokerError> {
        let name = clean_name(&spec.name);
        if name.is_empty() {
            return Err(Refusal::DefaultExchange.into());
        }

        if spec.passive {
            self.access.check_any(&cx.user, &cx.vhost, Resource::Exchange(&name)).await?;
            if self.metadata.has_majority() {
                self.finish_deletes_behind(&cx.vhost, &name).await?;
            }
            let existing = self.metadata.find(|| self.metadata.exchange(&cx.vhost, &name)).await;
            return existing.map(|_| ()).ok_or_else(|| no_exchange(&cx.vhost, &name));
        }

        let kind = ExchangeKind::from_name(&spec.kind);
        check_type(&kind, &spec.arguments)?;
        self.access.check(&cx.user, &cx.vhost, Permission::Configure, Resource::Exchange(&name)).await?;
        let alternate = alternate_of(cx, &name, &spec.arguments)?;
        if self.metadata.exchange(&cx.vhost, &name).is_none() {
            warren_metastore::field_json::check_depth(&spec.arguments)?;
        }

        let wanted = Exchange {
            vhost: cx.vhost.clone(),
            name: name.as_str().into(),
            kind,
            durable: spec.durable,
            auto_delete: spec.auto_delete,
            internal: spec.internal,
            arguments: bare(&spec.arguments),
            user: cx.user.name.clone(),
            ..Exchange::default()
        };

        self.finish_deletes_behind(&cx.vhost, &name).await?;
        if let Some(existing) = self.metadata.exchange(&cx.vhost, &name) {
            equivalent(&existing, &wanted)?;
            return match existing.hold() {
                Some(hold) => Box::pin(self.ensure_holding_queue(&existing, hold)).await,
                None => Ok(()),
            };
        }

        // The remaining checks apply only to a new exchange.
        if name.starts_with("amq.") {
            return Err(Refusal::ReservedPrefix { kind: "exchange", name: name.to_string() }.into());
        }
        if let Some(alternate) = alternate {
            self.access.check_alternate(&cx.user, &wanted, alternate).await?;
        }
        self.sessions.budget().check_room("an exchange")?;

        let create = match self.exchange_limit(&cx.vhost) {
            Some(limit) => wanted.require_room(limit).and(wanted.create_or_get()),
            None => wanted.create_or_get(),
        };
        // Create the holding queue in the same command, so that no node ever sees the exchange without it.
        let holding = wanted.hold().map(|hold| self.plan_holding_queue(&wanted, hold)).transpose()?;
        let create = holding.iter().fold(create, |create, queue| create.and(queue.create_for_exchange(&name)));
        let reply = match cx.on_behalf(self.metadata.write(create)).await {
            Ok(reply) => Ok(reply),
            Err(WriteError::Refused(error)) => Err(error),
            Err(error) => return Err(write_failed(error, "declaring exchange", &name)),
        };

        match Exchange::created(reply) {
            Ok(CreateOrGet::Created) => match &holding {
                Some(queue) => Box::pin(self.start_holding_queue(queue)).await,
                None => Ok(()),
            },
            Ok(CreateOrGet::Exists(existing)) => equivalent(&existing, &wanted),
            Err(MetaError::Aborted { code: AbortCode::LIMIT_REACHED }) => {
                let limit = self.config.limits.exchanges.unwrap_or_default();
                Err(Precondition::ExchangeLimit { exchange: name.to_string(), limit }.into())
            }
            Err(error) => Err(super::refused(&error, "declaring exchange", &name)),
        }
    }

    /// Deletes an exchange. Succeeds if it does not exist.
    #[warren_env::boxed]
    pub async fn exchange_delete(&self, cx: &Context, name: &str, if_unused: bool) -> Result<(), BrokerError> {
        let name = clean_name(name);
        if name.is_empty() {
            return Err(Refusal::DefaultExchange.into());
        }
        if name.starts_with("amq.") {
            return Err(Refusal::SystemExchange { exchange: name.to_string(), vhost: cx.vhost.to_string() }.into());
        }
        self.access.check(&cx.user, &cx.vhost, Permission::Configure, Resource::Exchange(&name)).await?;

        let mode = if if_unused { DeleteExchange::IfUnused } else { DeleteExchange::Always };
        let deleting = self.metadata.write(Exchange::delete(&cx.vhost, &name, mode));
        match cx.on_behalf(deleting).with_details(RequestDetails::of(self.requester(cx), [])).await {
            Ok(_) => Ok(()),
            Err(WriteError::Refused(MetaError::Aborted { code: AbortCode::NoSuchExchange })) => Ok(()),
            Err(WriteError::Refused(MetaError::Aborted { code: AbortCode::InUse })) => {
                Err(Precondition::InUse { kind: "exchange", name: name.to_string(), vhost: cx.vhost.to_string() }
                    .into())
            }
            Err(error) => Err(write_failed(error, "deleting exchange", &name)),
        }
    }
}

/// Checks that the exchange type exists and takes these arguments.
pub fn check_type(kind: &ExchangeKind, arguments: &FieldTable) -> Result<(), BrokerError> {
    let hold = Hold::of_type(kind.name());
    if hold != Some(Hold::Delay) && arguments.get(Hold::SCHEDULE_IDS).is_some() {
        return Err(Precondition::ScheduleIdsWithoutDelay { kind: kind.name().to_owned() }.into());
    }
    match hold {
        Some(hold) => super::holding::check_arguments(hold, arguments),
        None => check_routing_type(kind, arguments),
    }
}

/// [`check_type`] for a type that holds no messages, or by which a delayed exchange routes.
pub(super) fn check_routing_type(kind: &ExchangeKind, arguments: &FieldTable) -> Result<(), BrokerError> {
    let checked = match (kind, kind.balancing()) {
        _ if kind.is_recent_history() => match arguments.get(LENGTH_ARGUMENT) {
            Some(length) if length.as_int().is_none_or(|length| length < 1) => {
                Err(Precondition::InvalidHistoryLength { value: show(Some(length)) })
            }
            _ => Ok(()),
        },
        (ExchangeKind::Other(name), None) if !kind.is_federation_upstream() && !kind.is_jms_topic() => {
            Err(Precondition::UnknownExchangeType { kind: name.to_string() })
        }
        (_, Some(Balancing::ConsistentHash)) => HashOn::from_arguments(TableRef::new(&bare(arguments)))
            .map(drop)
            .map_err(|error| Precondition::InvalidHashArguments { reason: error.to_string() }),
        _ => Ok(()),
    };
    Ok(checked?)
}

/// The alternate exchange that an exchange's arguments name.
fn alternate_of<'a>(cx: &Context, name: &str, arguments: &'a FieldTable) -> Result<Option<&'a str>, BrokerError> {
    let Some(value) = arguments.get(ALTERNATE_EXCHANGE) else { return Ok(None) };
    value.as_str().map(Some).ok_or_else(|| {
        BrokerError::from(Precondition::AlternateExchangeType {
            found: value.type_name().to_string(),
            exchange: name.to_string(),
            vhost: cx.vhost.to_string(),
        })
    })
}

/// A table's fields without its length, as records keep them.
pub(crate) fn bare(table: &FieldTable) -> std::sync::Arc<[u8]> {
    let mut out = bytes::BytesMut::new();
    table.encode_bare(&mut out);
    out[..].into()
}

fn alternate(exchange: &Exchange) -> Option<FieldValue> {
    let table = FieldTable::decode_bare(&exchange.arguments).ok()?;
    table.get(ALTERNATE_EXCHANGE).cloned()
}

fn equivalent(existing: &Exchange, wanted: &Exchange) -> Result<(), BrokerError> {
    let differs = |field: &str, received: &str, current: &str| {
        Err(Precondition::InequivalentProperty {
            argument: field.to_string(),
            kind: "exchange",
            name: existing.name.to_string(),
            vhost: existing.vhost.to_string(),
            received: received.to_string(),
            current: current.to_string(),
        }
        .into())
    };

    if existing.kind != wanted.kind {
        return differs("type", wanted.kind.name(), existing.kind.name());
    }
    let flags = [
        ("durable", wanted.durable, existing.durable),
        ("auto_delete", wanted.auto_delete, existing.auto_delete),
        ("internal", wanted.internal, existing.internal),
        (Hold::SCHEDULE_IDS, wanted.has_schedule_ids(), existing.has_schedule_ids()),
    ];
    for (field, received, current) in flags {
        if received != current {
            return differs(field, &received.to_string(), &current.to_string());
        }
    }

    let received = alternate(wanted);
    let current = alternate(existing);
    if received != current {
        return Err(Precondition::InequivalentArgument {
            argument: ALTERNATE_EXCHANGE.to_string(),
            kind: "exchange",
            name: existing.name.to_string(),
            vhost: existing.vhost.to_string(),
            received: show(received.as_ref()),
            current: show(current.as_ref()),
        }
        .into());
    }
    Ok(())
}
