//! Imports exchanges, queues and bindings. Existing ones stay unchanged, and unsupported ones are skipped.

use std::collections::BTreeSet;
use std::sync::Arc;

use warren_metastore::field_json;
use warren_metastore::projections::Policies;
use warren_metastore::records::{self, DestinationKind, ExchangeKind, QueueKind};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queue_host::capabilities::Capabilities;

use super::{
    ImportError, ImportFailure, Prepared, Rejection, Run, name, named_binding, named_exchange, named_queue, vhost_of,
};
use crate::definitions::unsupported::{is_foreign_exchange, queue_type};
use crate::definitions::{document, exact_binding, queue_arguments};
use crate::operations::arguments::{self, Named};
use crate::operations::binding::{binding, fits};
use crate::operations::exchange::{bare, check_type};
use crate::operations::holding::check_not_holding;
use crate::operations::queue::check_quorum_flags;
use crate::operations::rules::MAX_NAME;
use crate::operations::{BindingSpec, QueueSpec};

/// Starts the name of a queue that the server has named for one client.
const SERVER_NAMED: &str = "amq.gen-";

fn is_built_in(exchange: &document::Exchange) -> bool {
    exchange.name.is_empty() || exchange.name.starts_with("amq.")
}

impl Run<'_> {
    /// Refuses a document with more new exchanges than the cluster has room for, before the first one is declared.
    pub(super) fn check_exchange_limit(&self, exchanges: &[document::Exchange]) -> Result<(), ImportError> {
        let Some(limit) = self.target.config.limits.exchanges else { return Ok(()) };
        let metadata = self.target.metadata;

        // Exchanges that exist or will be left out need no room.
        let mut new = BTreeSet::new();
        for of in exchanges {
            let vhost = vhost_of(&of.vhost);
            let kind = ExchangeKind::from_name(&of.kind);
            if !is_foreign_exchange(&kind) && !is_built_in(of) && metadata.exchange(vhost, &of.name).is_none() {
                new.insert((vhost, &of.name));
            }
        }

        let view = metadata.projections().load();
        let existing: usize =
            view.vhosts().filter_map(|vhost| view.vhost(&vhost.name)).map(|vhost| vhost.exchange_count()).sum();
        if new.is_empty() || existing + new.len() <= limit {
            return Ok(());
        }
        let why = format!("the exchanges of the definitions would exceed its limit of {limit}");
        Err(ImportError { what: "the cluster".to_owned(), why, kind: ImportFailure::Rejected })
    }

    pub(super) fn exchange(&self, of: &document::Exchange) -> Prepared {
        let vhost = vhost_of(&of.vhost);
        if is_built_in(of) {
            // The broker declares its own exchanges, some of them only once their feature is on.
            let is_own = of.name.is_empty() || of.name.starts_with("amq.rabbitmq.");
            if !is_own && self.target.metadata.exchange(vhost, &of.name).is_none() {
                self.skip(&named_exchange(of), "the name is reserved");
            }
            return Ok(None);
        }
        name(&of.name)?;
        if self.target.metadata.exchange(vhost, &of.name).is_some() {
            return Ok(None);
        }

        let kind = ExchangeKind::from_name(&of.kind);
        if is_foreign_exchange(&kind) {
            self.skip(&named_exchange(of), &format!("exchanges of type {} are not available in this version", of.kind));
            return Ok(None);
        }

        let arguments = field_json::table(&of.arguments)?;
        check_type(&kind, &arguments)?;
        if arguments.get("alternate-exchange").is_some_and(|value| value.as_str().is_none()) {
            return Err(Rejection::AlternateExchange);
        }
        self.target.check_room("an exchange")?;

        let exchange = records::Exchange {
            durable: of.durable.unwrap_or(true),
            auto_delete: of.auto_delete,
            internal: of.internal,
            arguments: bare(&arguments),
            user: Arc::clone(&self.user),
            ..records::Exchange::named(vhost, &of.name, kind)
        };
        let bytes = 2 * (vhost.len() + of.name.len()) + exchange.arguments.len() + 50;
        let Some(hold) = exchange.hold() else { return Ok(Some((exchange.create_if_absent(), bytes))) };
        let place = |spec: &QueueSpec| self.target.new_queue(vhost, &self.user, QueueKind::Quorum, spec, None);
        let queue = self.target.rules().holding_queue(&exchange, hold, place)?;
        let write = exchange.create_if_absent().and(queue.create_for_exchange(&of.name));
        Ok(Some((write, 3 * bytes + queue.arguments.len() + 50 * queue.members.len())))
    }

    /// Prepares the import of a queue. `coming` has the policies of its virtual host, if the import stores them only
    /// after the queues and bindings.
    pub(super) fn queue(&self, of: &document::Queue, coming: Option<&Policies>) -> Prepared {
        let vhost = vhost_of(&of.vhost);
        if self.target.metadata.queue_target(vhost, &of.name).is_some() {
            return Ok(None);
        }
        // Exports have such queues, but no client would look for one again. Leaving it out is no reason to refuse.
        if of.name.starts_with(SERVER_NAMED) {
            self.notice(format!("{} is left out: the server has named it for one client", named_queue(of)));
            return Ok(None);
        }
        if of.name.starts_with("amq.") {
            self.skip(&named_queue(of), "the name is reserved");
            return Ok(None);
        }
        name(&of.name)?;

        // The type may be an argument or a field of its own. The argument wins.
        let mut arguments = field_json::table(&of.arguments)?;
        arguments::drop_undefined_type(&mut arguments);
        let asked = arguments.get("x-queue-type").and_then(FieldValue::as_str).map(queue_type).map(str::to_owned);
        let asked = asked.or_else(|| of.kind.as_deref().map(queue_type).map(str::to_owned));
        let named = Named { vhost, name: &of.name };
        let has_argument = arguments.get("x-queue-type").is_some();
        if let Some(asked) = &asked
            && (has_argument || asked != QueueKind::Classic.name())
        {
            arguments.set("x-queue-type", FieldValue::text(asked.as_str()));
        }

        let mut spec = QueueSpec {
            name: of.name.clone(),
            passive: false,
            durable: of.durable.unwrap_or(true),
            exclusive: false,
            auto_delete: of.auto_delete,
            nowait: true,
            arguments,
        };
        let kind = match arguments::queue_kind(&spec.arguments, named)? {
            Some(kind) => kind,
            None if asked.is_some() => QueueKind::Classic,
            None => self.target.rules().default_kind(vhost, &spec),
        };
        if arguments::needs_type_argument(kind) && spec.arguments.get("x-queue-type").is_none() {
            spec.arguments.set("x-queue-type", FieldValue::text(kind.name()));
        }

        arguments::check_imported(kind, &spec.arguments, named)?;
        for reason in arguments::unusable(kind, &spec.arguments, named) {
            self.notice(format!("queue '{}' in virtual host '{vhost}' is imported, but {reason}", of.name));
        }
        if !Capabilities::of(kind).temporary {
            check_quorum_flags(&spec, named)?;
        }
        self.target.rules().check_deprecated(&spec)?;
        self.target.rules().check_type_enabled(kind)?;
        self.target.check_room("a queue")?;

        let queue = self.target.new_queue(vhost, &self.user, kind, &spec, coming);
        let queue = queue_arguments::with_former_sets(queue, &of.warren_former_arguments)?;
        let argument_bytes = queue.arguments.len() + queue.former_arguments().iter().map(Vec::len).sum::<usize>();
        let bytes = 2 * (vhost.len() + of.name.len()) + argument_bytes + 50 * queue.members.len() + 80;
        Ok(Some((queue.create_if_absent(), bytes)))
    }

    pub(super) fn binding(&self, of: &document::Binding) -> Prepared {
        let vhost = vhost_of(&of.vhost);
        let kind = match of.destination_type.as_str() {
            "queue" => DestinationKind::Queue,
            "exchange" => DestinationKind::Exchange,
            other => return Err(Rejection::DestinationType { found: other.to_owned() }),
        };
        let left_out = |why: &str| {
            self.skip(&named_binding(of), why);
            Ok(None)
        };
        if of.source.is_empty() {
            let is_implicit = kind == DestinationKind::Queue && of.routing_key == of.destination;
            return if is_implicit { Ok(None) } else { left_out("the default exchange takes no bindings") };
        }

        let metadata = self.target.metadata;
        // Leave out a binding whose source or destination is missing. RabbitMQ exports the bindings of exclusive queues
        // and internal exchanges, but not those objects.
        let Some(source) = metadata.exchange(vhost, &of.source) else {
            return left_out("its exchange does not exist");
        };
        let leads_somewhere = match kind {
            DestinationKind::Queue => metadata.queue_target(vhost, &of.destination).is_some(),
            DestinationKind::Exchange => metadata.exchange(vhost, &of.destination).is_some(),
        };
        if !leads_somewhere && kind == DestinationKind::Queue && of.destination.starts_with(SERVER_NAMED) {
            self.notice(format!("{} is left out: the server has named its queue for one client", named_binding(of)));
            return Ok(None);
        }
        if !leads_somewhere {
            return left_out("what it leads to does not exist");
        }
        if kind == DestinationKind::Queue
            && let Some(queue) = metadata.queue(vhost, &of.destination)
            && let Err(error) = check_not_holding(&queue)
        {
            return left_out(&error.to_string());
        }

        let (key, arguments) = self.key_and_arguments(of)?;
        if key.len() > MAX_NAME {
            return Err(Rejection::RoutingKey);
        }
        let spec = BindingSpec { source: of.source.clone(), kind, destination: of.destination.clone(), key, arguments };
        match fits(self.target.rules(), &source, &spec) {
            // RabbitMQ stores a binding before it reads the selector, so it exports invalid ones too.
            Err(error) if source.kind.is_jms_topic() => return left_out(&error.to_string()),
            checked => checked?,
        }

        let binding = binding(&source.vhost, &spec);
        if binding.exists(metadata.projections().peek().tree()).unwrap_or(false) {
            return Ok(None);
        }

        self.target.check_room("a binding")?;
        let names = vhost.len() + of.source.len() + of.destination.len();
        let bytes = 8 * names + 3 * of.routing_key.len() + 2 * binding.arguments.len() + 300;
        Ok(Some((self.target.rules().put_binding(&binding), bytes)))
    }

    /// A binding's key and arguments, in their [exact](exact_binding) forms if the document has them. If those
    /// contradict `routing_key` or `arguments`, which people edit, the latter win.
    fn key_and_arguments(&self, of: &document::Binding) -> Result<(Vec<u8>, FieldTable), Rejection> {
        let key = of.warren_routing_key.as_ref().map(|exact| exact_binding::read_routing_key(exact, &of.routing_key));
        let arguments = of.warren_arguments.as_ref().map(|exact| exact_binding::read_arguments(exact, &of.arguments));
        if matches!(key, Some(None)) || matches!(arguments, Some(None)) {
            self.notice(format!("{}: a warren_ field contradicts the others, and is ignored", named_binding(of)));
        }

        let key = key.flatten().unwrap_or_else(|| of.routing_key.clone().into_bytes());
        Ok((key, arguments.flatten().map_or_else(|| field_json::table(&of.arguments), Ok)?))
    }
}
