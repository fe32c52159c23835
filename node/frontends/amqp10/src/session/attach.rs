//! Attaches links, or refuses them (section 2.6.3).

use std::sync::Arc;

use futures_util::FutureExt as _;
use warren_broker::ConsumerSpec;
use warren_broker::moves::MOVER_ARGUMENT;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::amqp10::{
    Attach, Decode, DeliveryCount, Encoded, Map, ReceiverSettleMode, Released, Role, SenderSettleMode, Source, Symbol,
    Target, Value, address, condition, descriptor, write_descriptor, write_list,
};
use warren_proto::table::FieldTable;

use super::browse::Browser;
use super::deferral::{DEFERRAL_TOKENS, Digest};
use super::incoming::Incoming;
use super::outgoing::{Grant, Outgoing, consumer_tag};
use super::{Completion, Io, Link, LinkId, Session, filters};
use crate::fault::Fault;
use crate::terminus::{
    self, COPY, Destination, Node, Origin, TEMPORARY_QUEUE, TemporaryQueue, Terminus, VOLATILE_QUEUE,
};

const OUTCOMES: [&str; 4] = ["amqp:accepted:list", "amqp:rejected:list", "amqp:released:list", "amqp:modified:list"];

/// A link whose node is being looked up or declared.
pub struct Attaching {
    id: LinkId,
    request: Encoded,
    /// The latest credit that the client has sent ahead.
    pub grant: Option<Grant>,
    /// The digests of the deferral tokens that the client has claimed ahead.
    pub tokens: Vec<Digest>,
}

impl Attaching {
    /// The reply without the broker's terminus, which announces a `detach`. It repeats the client's if that fits.
    pub fn refusal(&self, io: &Io) -> Attach<'_> {
        let full = reply(&decoded(&self.request), Value::Null);
        if io.check_fits(&full).is_ok() { full } else { Attach { source: Value::Null, target: Value::Null, ..full } }
    }
}

fn decoded(request: &Encoded) -> Attach<'_> {
    Attach::decode(request.value()).unwrap_or_default()
}

/// Repeats the client's terminus and settle modes: some clients report a mismatch of modes instead of the real error.
fn reply<'a>(request: &Attach<'a>, terminus: Value<'a>) -> Attach<'a> {
    let Attach { name, handle, snd_settle_mode, rcv_settle_mode, source, target, .. } = *request;
    let common = Attach { name, handle, snd_settle_mode, rcv_settle_mode, source, target, ..Attach::default() };
    match request.role {
        Role::Sender => Attach { role: Role::Receiver, target: terminus, ..common },
        Role::Receiver => {
            Attach { role: Role::Sender, source: terminus, initial_delivery_count: Some(DeliveryCount(0)), ..common }
        }
    }
}

impl Session {
    pub(super) fn attach(&mut self, attach: &Attach<'_>, io: &mut Io) -> Result<(), Fault> {
        let handle = attach.handle;
        if handle > self.handle_max {
            let text = format!("handle {handle} exceeds handle-max {}", self.handle_max);
            return Err(Fault::new(condition::FRAMING_ERROR, text));
        }
        if self.links.contains_key(&handle) {
            return Err(Fault::new(condition::HANDLE_IN_USE, format!("handle {handle} is in use")));
        }

        self.last_serial = self.last_serial.wrapping_add(1);
        let id = LinkId { handle, serial: self.last_serial };
        let request = Encoded::new(attach);
        let attaching = Attaching { id, request: request.clone(), grant: None, tokens: Vec::new() };
        self.links.insert(handle, Link::Attaching(Box::new(attaching)));

        if self.operations > self.cx.settings.tuning.max_links {
            return self.fail(
                handle,
                Fault::new(condition::RESOURCE_LIMIT_EXCEEDED, "too many attaches in progress"),
                io,
            );
        }
        if let Err(error) =
            self.cx.broker.sessions().budget().check_room_beyond_allowance("a link", self.links.len() - 1)
        {
            return self.fail(handle, Fault::new(condition::RESOURCE_LIMIT_EXCEEDED, error), io);
        }

        if let Some(node) = self.join_pair(attach) {
            return self.resolved(id, node.map(Terminus::from), io);
        }
        if let Err(fault) = check_supported(attach) {
            return self.fail(handle, fault, io);
        }

        // A shovel publishes a rejected message again, so tell the queues to expect retries. The option applies to the
        // whole session, which a shovel shares with no other client.
        if attach.role == Role::Sender && attach.properties.get(MOVER_ARGUMENT).is_some() {
            self.queues.retry_refused();
            self.confirms.is_for_shovel = true;
        }

        let cx = Arc::clone(&self.cx);
        let session = self.id();
        let mut resolving = async move { terminus::resolve(&cx, &decoded(&request)).await }.boxed();
        if let Some(terminus) = (&mut resolving).now_or_never() {
            return self.resolved(id, terminus, io);
        }
        self.operations += 1;
        io.operations.push(resolving.map(move |terminus| (session, Completion::Resolved(id, terminus))).boxed());
        Ok(())
    }

    pub(super) fn resolved(&mut self, id: LinkId, terminus: Result<Terminus, Fault>, io: &mut Io) -> Result<(), Fault> {
        let (request, grant, tokens) = match self.links.get_mut(&id.handle) {
            Some(Link::Attaching(link)) if link.id == id => {
                (link.request.clone(), link.grant, std::mem::take(&mut link.tokens))
            }
            _ => return Ok(()),
        };
        let attach = decoded(&request);
        let link = terminus.and_then(|Terminus { node, temporary }| match node {
            Node::Destination(destination) => self.accept_sender(id, &attach, destination, temporary, io),
            Node::Origin(origin) => self.accept_receiver(id, &attach, origin, temporary, io),
        });
        match link {
            Ok(link) => self.links.insert(id.handle, link),
            Err(fault) => return self.fail(id.handle, fault, io),
        };
        self.links_changed(io);

        self.claim(id.handle, tokens);
        if let Some(Link::Incoming(link)) = self.links.get(&id.handle) {
            self.windows.write_flow(Some(link.flow()), io);
        } else if let Some(grant) = grant {
            self.grant(id.handle, grant, io);
        }
        Ok(())
    }

    fn accept_sender(
        &self,
        id: LinkId,
        attach: &Attach<'_>,
        destination: Destination,
        temporary: Option<TemporaryQueue>,
        io: &mut Io,
    ) -> Result<Link, Fault> {
        let dynamic = temporary.as_ref().map(|queue| Dynamic::new(queue.name(), TEMPORARY_QUEUE));
        let target =
            dynamic.as_ref().map_or_else(|| Target::decode(attach.target).unwrap_or_default(), Dynamic::target);
        let target = Encoded::new(target);
        let offered =
            if let Destination::Queue(queue) = &destination { target_capabilities(queue) } else { Encoded::default() };

        let reply = Attach {
            offered_capabilities: offered.value(),
            rcv_settle_mode: ReceiverSettleMode::First,
            max_message_size: Some(self.cx.settings.max_message_size as u64),
            properties: if matches!(destination, Destination::Management) { attach.properties } else { Map::default() },
            ..reply(attach, target.value())
        };
        io.check_fits(&reply)?;
        io.send(self.channel, &reply);

        Ok(Link::Incoming(Box::new(Incoming::new(
            id,
            attach,
            destination,
            temporary,
            self.cx.settings.tuning.max_link_credit,
        ))))
    }

    fn accept_receiver(
        &mut self,
        id: LinkId,
        attach: &Attach<'_>,
        origin: Origin,
        temporary: Option<TemporaryQueue>,
        io: &mut Io,
    ) -> Result<Link, Fault> {
        let manages = matches!(origin, Origin::Management);
        let settled = manages || attach.snd_settle_mode == SenderSettleMode::Settled;
        let mut requested = Source::decode(attach.source)?;
        if temporary.is_some() {
            requested =
                Source { durable: Some(0), expiry_policy: Some(Symbol("link-detach")), timeout: Some(0), ..requested };
        }
        let stream = match &origin {
            Origin::Queue(queue) if queue.kind == QueueKind::Stream => Some(&**queue),
            _ => None,
        };
        let (options, accepted) = stream.map(|_| filters::accept(requested.filter, &self.cx.broker)).unzip();
        // Never browse a queue that was created for this link. It holds the link's own copies of the messages, and
        // would grow for ever if they were not consumed.
        let is_shared_queue = matches!(origin, Origin::Queue(_)) && stream.is_none() && temporary.is_none();
        // A durable JMS subscriber also asks for the distribution mode `copy`, but expects to consume.
        let is_subscriber = terminus::jms::is_topic(requested.capabilities) && requested.durable.unwrap_or(0) > 0;
        let browses = is_shared_queue && !is_subscriber && requested.distribution_mode == Some(COPY);
        let mode = if browses || stream.is_some() { COPY } else { Symbol("move") };
        let offered = match &origin {
            Origin::Queue(queue) if !browses && self.offers_deferral(queue) => Encoded::symbols([DEFERRAL_TOKENS]),
            _ => stream.map(filters::capabilities).unwrap_or_default(),
        };
        let source = actual_source(&requested, &origin, mode, accepted.as_ref());
        let reply = Attach {
            offered_capabilities: offered.value(),
            snd_settle_mode: if settled { SenderSettleMode::Settled } else { SenderSettleMode::Unsettled },
            max_message_size: attach.max_message_size,
            properties: if manages { attach.properties } else { Map::default() },
            ..reply(attach, source.value())
        };
        io.check_fits(&reply)?;

        let mut link = Outgoing::new(attach, settled, origin, temporary);
        link.filters = accepted.map(|set| filters::describe(set.as_map(), &self.cx.broker)).unwrap_or_default();
        if browses && let Origin::Queue(queue) = &link.origin {
            self.browsers.insert(id.handle, Browser::new(id, Arc::clone(queue)));
            io.send(self.channel, &reply);
        } else if let Origin::Queue(queue) = &link.origin {
            let spec = consumer_spec(attach, settled, &self.cx.caller.user.name)?;
            match options {
                Some(options) => self.queues.consume_stream_with_credit(queue, spec, options),
                None => self.queues.consume_with_credit(queue, spec, self.cx.settings.tuning.max_queue_credit),
            }
            link.unsent_attach = Some(Encoded::new(reply));
        } else {
            io.send(self.channel, &reply);
        }
        Ok(Link::Outgoing(Box::new(link)))
    }
}

/// Delays are offered for each link and not for the connection, because other types of queues would ignore them.
fn target_capabilities(queue: &QueueTarget) -> Encoded {
    match queue.kind {
        QueueKind::Quorum => Encoded::symbols(["DELAYED_DELIVERY"]),
        QueueKind::Classic | QueueKind::Stream | QueueKind::MqttQos0 => filters::capabilities(queue),
    }
}

fn check_supported(attach: &Attach<'_>) -> Result<(), Fault> {
    let is_known = |outcome: Value<'_>| outcome.as_str().is_some_and(|name| OUTCOMES.contains(&name));
    let feature = if matches!(attach.target.described(), Some((descriptor::COORDINATOR, _))) {
        "a transaction coordinator"
    } else if !attach.unsettled.is_empty() || attach.incomplete_unsettled {
        "link recovery"
    } else if attach.rcv_settle_mode == ReceiverSettleMode::Second
        && attach.snd_settle_mode != SenderSettleMode::Settled
    {
        "rcv-settle-mode second"
    } else if Source::decode(attach.source).is_ok_and(|source| !source.outcomes.multiple().all(is_known)) {
        "an outcome other than accepted, rejected, released and modified"
    } else {
        return Ok(());
    };
    Err(Fault::unsupported(feature))
}

fn consumer_spec(attach: &Attach<'_>, settled: bool, user: &str) -> Result<ConsumerSpec, Fault> {
    let integer = |name: &str, min: i128| {
        let invalid = || Fault::invalid(format!("link property '{name}' is not an integer in its range"));
        attach.properties.get(name).map(|value| value.as_int().filter(|n| *n >= min).ok_or_else(invalid)).transpose()
    };
    let priority = integer("rabbitmq:priority", i128::MIN)?.map(|n| n.clamp(i32::MIN.into(), i32::MAX.into()) as i32);

    let mut arguments = FieldTable::new();
    if let Some(priority) = priority {
        arguments.push("x-priority", i64::from(priority));
    }
    if attach.properties.get(MOVER_ARGUMENT).is_some() {
        arguments.push(MOVER_ARGUMENT, true);
    }

    Ok(ConsumerSpec {
        tag: consumer_tag(attach.handle),
        no_ack: settled,
        exclusive: false,
        prefetch: 0,
        priority: priority.unwrap_or(0),
        arguments: arguments.to_bytes(),
        user: user.to_owned(),
        timeout_ms: integer("rabbitmq:consumer-timeout", 0)?.map(|ms| ms as u64),
    })
}

/// The source as it is in force. Only a stream has `filters`.
fn actual_source(requested: &Source<'_>, origin: &Origin, mode: Symbol<'_>, filters: Option<&Encoded>) -> Encoded {
    let dynamic = match origin {
        Origin::Queue(queue) if requested.dynamic => Some(Dynamic::new(&queue.name, TEMPORARY_QUEUE)),
        Origin::Replies(endpoint) => Some(Dynamic::new(&endpoint.address.encode(), VOLATILE_QUEUE)),
        Origin::Queue(_) | Origin::Management => None,
    };
    let released = Encoded::new(Released {});
    let all = Encoded::symbols(OUTCOMES);
    Encoded::new(Source {
        distribution_mode: Some(mode),
        filter: filters.map(Encoded::as_map).unwrap_or_default(),
        default_outcome: released.value(),
        outcomes: requested.outcomes.multiple().next().map_or(all.value(), |_| requested.outcomes),
        ..dynamic.as_ref().map_or(*requested, Dynamic::source)
    })
}

/// Describes a node that the broker created for a link.
struct Dynamic {
    address: String,
    properties: Encoded,
    capabilities: Encoded,
}

impl Dynamic {
    fn new(queue: &str, capability: &str) -> Self {
        let properties = Encoded::map(|map| {
            let policy = map.key(Symbol("lifetime-policy"));
            write_descriptor(policy, descriptor::DELETE_ON_CLOSE);
            write_list(policy, [Value::Null; 0]);
            map.entry(Symbol("supported-dist-modes"), Encoded::symbols(["move"]));
        });
        Dynamic { address: address::of_queue(queue), properties, capabilities: Encoded::symbols([capability]) }
    }

    fn target(&self) -> Target<'_> {
        Target {
            address: Some(&self.address),
            durable: Some(0),
            expiry_policy: Some(Symbol("link-detach")),
            timeout: Some(0),
            dynamic: true,
            dynamic_node_properties: self.properties.as_map(),
            capabilities: self.capabilities.value(),
        }
    }

    fn source(&self) -> Source<'_> {
        let Target { address, durable, expiry_policy, timeout, dynamic, dynamic_node_properties, capabilities } =
            self.target();
        Source {
            address,
            durable,
            expiry_policy,
            timeout,
            dynamic,
            dynamic_node_properties,
            capabilities,
            ..Source::default()
        }
    }
}
