//! Keeps messages out of a target queue that would drop its dead letters for lack of a route.
//!
//! The exchanges and queues of a route are created if the target lacks them. Existing exchanges and policies are never
//! changed: if they break a route, the queue is not moved.

use serde_json::Value;
use warren_client::amqp091::Error::ChannelClosed;
use warren_metastore::reachability::{Hop, find_route};
use warren_proto::amqp091::{EXACT_PUTS, ExchangeDeclare, FieldTable, FieldValue, ShortStr};

use super::limits::{Settings, Unfit};
use super::snapshot::{Queue, Skip};
use super::target::create;
use super::{Transfer, show};
use crate::amqp::{Amqp, bind_method, exchange_declaration};
use crate::api::{Api, Name, path, text};
use crate::error::{Error, Result};

/// Binding keys that one question to the target names. They must fit into a frame.
const MAX_KEYS: usize = 100;

/// Fails unless the target's dead-letter exchange has a binding with each of these keys.
type KeyCheck<'a> = dyn FnMut(&[String]) -> Result<(), Unfit> + 'a;

fn keys_of(bindings: &[Value]) -> Vec<String> {
    bindings.iter().map(|binding| text(binding, "routing_key").to_owned()).collect()
}

fn bindings_from(api: &Api, vhost: &str, exchange: &str) -> Result<Vec<Value>> {
    let found = api.find(&path(&["exchanges", vhost, exchange, "bindings", "source"]))?;
    let mut bindings = found.and_then(|list| list.as_array().cloned()).unwrap_or_default();
    // Ignore bindings to server-named queues, which disappear with their clients.
    bindings.retain(|binding| !text(binding, "destination").starts_with("amq.gen"));
    Ok(bindings)
}

/// Follows a dead-letter route, and returns `None` if it leads to no queue. Otherwise returns the keys of the bindings
/// that it uses, or no keys if routing does not depend on them.
fn route(api: &Api, vhost: &str, exchange: &str, key: Option<&str>) -> Result<Option<Vec<String>>> {
    if exchange.is_empty() {
        let Some(queue) = key else { return Ok(Some(Vec::new())) };
        return Ok(api.find(&path(&["queues", vhost, queue]))?.map(|_| Vec::new()));
    }

    find_route(exchange, key, |name| -> Result<Option<Hop>> {
        let Some(definition) = api.find(&path(&["exchanges", vhost, name]))? else { return Ok(None) };
        Ok(Some(Hop {
            kind: text(&definition, "type").to_owned(),
            keys: keys_of(&bindings_from(api, vhost, name)?),
            alternate: alternate_of(api, vhost, &definition)?,
        }))
    })
}

/// An exchange's alternate exchange, by its arguments or else by its policy.
fn alternate_of(api: &Api, vhost: &str, exchange: &Value) -> Result<Option<String>> {
    let named = |table: &Value| table["alternate-exchange"].as_str().filter(|name| !name.is_empty()).map(str::to_owned);
    let own = named(&exchange["arguments"]);
    let policy = text(exchange, "policy");
    if own.is_some() || policy.is_empty() {
        return Ok(own);
    }
    Ok(api.find(&path(&["policies", vhost, policy]))?.and_then(|policy| named(&policy["definition"])))
}

/// Builds a passive declare. If `exchange` is [`EXACT_PUTS`], Warren treats the arguments as a request.
pub fn passive(exchange: &str, arguments: FieldTable) -> ExchangeDeclare {
    let kind = ShortStr::from_static("fanout");
    ExchangeDeclare { exchange: ShortStr::truncated(exchange), kind, passive: true, arguments, ..Default::default() }
}

impl Transfer<'_, '_> {
    /// The [`route`] in the source, if the target has to have one too.
    pub(super) fn required_route(&self, vhost: &str, queue: &Queue) -> Result<Option<Vec<String>>> {
        let is_checked = self.options.is_cutover || !self.options.queues_may_differ();
        match queue.dead_letter_exchange.as_deref().filter(|_| is_checked) {
            Some(exchange) => route(self.api, vhost, exchange, queue.dead_letter_key.as_deref()),
            None => Ok(None),
        }
    }

    /// Has a target with exact puts check its queue's route.
    pub(super) fn ask_for_route(&self, name: &Name, queue: &Queue, target: &mut Amqp) -> Result<(), Unfit> {
        let Some(keys) = self.required_route(&name.0, queue)? else { return Ok(()) };
        let (vhost, counterpart) = self.options.target_of(name);
        let mut ask = |argument: &'static str, keys: &[String]| -> Result<(), Unfit> {
            let keys =
                FieldValue::Array(keys.iter().take(MAX_KEYS).map(|key| FieldValue::text(key.as_str())).collect());
            let question = FieldTable::new().with("dead-letters-of", counterpart.as_str()).with(argument, keys);

            match target.with(&vhost, |channel| channel.call(passive(EXACT_PUTS, question))) {
                Err(Error::Amqp { source: ChannelClosed(406, reason), .. }) => {
                    Err(Unfit::NoRoute(reason.trim_start_matches("PRECONDITION_FAILED - ").to_owned()))
                }
                answer => Ok(answer.map(drop)?),
            }
        };

        ask("binding-keys", &keys)?;
        self.check_own_keys(&name.0, queue, &mut |keys| {
            keys.chunks(MAX_KEYS).try_for_each(|some| ask("required-keys", some))
        })
    }

    /// Dead letters that keep their own routing keys may take any binding of a direct or topic exchange, so `check` has
    /// to find the key of each in the target.
    fn check_own_keys(&self, vhost: &str, queue: &Queue, check: &mut KeyCheck<'_>) -> Result<(), Unfit> {
        let exchange = queue.dead_letter_exchange.as_deref().unwrap_or_default();
        if exchange.is_empty() || queue.dead_letter_key.is_some() {
            return Ok(());
        }
        let definition = self.api.find(&path(&["exchanges", vhost, exchange]))?.unwrap_or_default();
        let kind =
            if queue.is_holding { text(&definition["arguments"], "x-delayed-type") } else { text(&definition, "type") };
        if !matches!(kind, "direct" | "topic") {
            return Ok(());
        }

        let mut bindings = bindings_from(self.api, vhost, exchange)?;
        if check(&keys_of(&bindings)).is_ok() {
            return Ok(());
        }

        // Check again without the bindings of exclusive queues, which are not moved. Listing queues is costly, so it is
        // done only after a key was missing.
        let queues = self.api.find(&path(&["queues", vhost]))?.unwrap_or_default();
        for found in queues.as_array().into_iter().flatten().filter(|found| Skip::of(found) == Some(Skip::Exclusive)) {
            bindings
                .retain(|binding| binding["destination_type"] != "queue" || binding["destination"] != found["name"]);
        }
        check(&keys_of(&bindings))
    }

    /// Checks a queue's dead-letter route through the HTTP API, for a target without exact puts.
    pub(super) fn look_up_route(&self, name: &Name, queue: &Queue, api: &Api, found: &Settings) -> Result<(), Unfit> {
        if self.required_route(&name.0, queue)?.is_none() {
            return Ok(());
        }
        let Some(exchange) = found.values("dead-letter-exchange").find_map(Value::as_str) else {
            return Err(Unfit::NoRoute("the queue has no dead-letter exchange".into()));
        };
        let key = found.values("dead-letter-routing-key").find_map(Value::as_str);
        let vhost = self.options.target_of(name).0;
        if route(api, &vhost, exchange, key)?.is_none() {
            return Err(Unfit::NoRoute(format!("exchange '{exchange}' leads to no queue for them")));
        }

        self.check_own_keys(&name.0, queue, &mut |keys| {
            let bound = keys_of(&bindings_from(api, &vhost, exchange)?);
            match keys.iter().find(|key| !bound.contains(key)) {
                Some(key) => Err(Unfit::NoRoute(format!("exchange '{exchange}' has no binding with the key '{key}'"))),
                None => Ok(()),
            }
        })
    }

    /// Creates the exchanges and queues of a source queue's dead-letter route, where the target lacks them.
    pub(super) fn carry_route(&mut self, name: &Name, queue: &Queue, target: &mut Amqp) -> Result<()> {
        let within = |object: &str| (name.0.clone(), object.to_owned());
        match (queue.dead_letter_exchange.as_deref(), &queue.dead_letter_key) {
            (None, _) | (Some(""), None) => Ok(()),
            (Some(""), Some(key)) => self.carry_queue(&within(key), target).map(drop),
            (Some(exchange), _) => {
                self.carry_exchange(&within(exchange), target)?;
                let to = self.options.target_of(name);
                if queue.is_holding && !self.options.dry_run && target.depth(&to)?.is_none() {
                    let request = passive(EXACT_PUTS, FieldTable::new().with("delays-for", exchange));
                    target.with(&to.0, |channel| channel.call(request))?;
                }
                Ok(())
            }
        }
    }

    /// Creates a queue and its dead-letter route in the target, where they are missing. Returns false if the source
    /// queue is missing or exclusive, and so cannot be bound.
    fn carry_queue(&mut self, name: &Name, target: &mut Amqp) -> Result<bool> {
        let found = self.api.find(&path(&["queues", &name.0, &name.1]))?;
        let Some(found) = found.filter(|queue| Skip::of(queue) != Some(Skip::Exclusive)) else { return Ok(false) };

        // Visit each queue once, because dead-letter routes may have cycles.
        if self.carried.insert(("queue", name.clone())) {
            let queue = Queue::read(&found);
            let to = self.options.target_of(name);
            if target.depth(&to)?.is_none() {
                self.change(format!("create target queue {}", show(&to)), || create(target, &to, &queue))?;
            }
            self.carry_route(name, &queue, target)?;
        }
        Ok(true)
    }

    fn carry_exchange(&mut self, name: &Name, target: &mut Amqp) -> Result<()> {
        if !self.carried.insert(("exchange", name.clone())) {
            return Ok(());
        }
        let to = self.options.target_of(name);
        match target.with(&to.0, |channel| channel.call(passive(&to.1, FieldTable::new()))) {
            Err(Error::Amqp { source: ChannelClosed(404, _), .. }) => {}
            Ok(_) | Err(Error::Amqp { source: ChannelClosed(403, _), .. }) => return Ok(()),
            Err(error) => return Err(error),
        }
        let Some(found) = self.api.find(&path(&["exchanges", &name.0, &name.1]))? else { return Ok(()) };

        let declare = exchange_declaration(&found);
        let what = format!("create target exchange {} with its bindings", show(&to));
        self.change(what, || target.with(&to.0, |channel| channel.call(declare)).map(drop))?;

        if let Some(alternate) = found["arguments"]["alternate-exchange"].as_str().filter(|name| !name.is_empty()) {
            self.carry_exchange(&(name.0.clone(), alternate.to_owned()), target)?;
        }
        bindings_from(self.api, &name.0, &name.1)?
            .iter()
            .try_for_each(|binding| self.carry_binding(name, binding, target))
    }

    fn carry_binding(&mut self, from: &Name, binding: &Value, target: &mut Amqp) -> Result<()> {
        let end = (from.0.clone(), text(binding, "destination").to_owned());
        if binding["destination_type"] == "exchange" {
            self.carry_exchange(&end, target)?;
        } else if !self.carry_queue(&end, target)? {
            return Ok(());
        }
        if !self.options.dry_run {
            target.with(&self.options.target_of(from).0, |channel| channel.call(bind_method(binding)))?;
        }
        Ok(())
    }
}
