//! Puts a message that another broker held into one queue, as it was: no routing, and no check of its `user_id`.

use warren_error::{BrokerError, Refusal, no_queue};
use warren_metastore::records::Hold;
use warren_proto::amqp091::MalformedArguments;
use warren_proto::message::{Format, Message, annotations};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queue_host::route::Route;

use super::Publisher;
use crate::QueuedMessage;
use crate::moves::{Moved, Put};

/// The tag that a user needs for a put. An administrator can give itself every permission and the tag `impersonator`,
/// so a put grants it nothing new.
const REQUIRED_TAG: &str = "administrator";
const DEATHS: &str = "x-death";

impl Publisher {
    /// Checks that the user may put messages. Fails with `AccessRefused` unless it is an administrator now.
    pub fn check_put(&self) -> Result<(), BrokerError> {
        if self.user.has_current_tag(self.broker.metadata(), REQUIRED_TAG) {
            return Ok(());
        }
        let user = &self.user.name;
        Err(Refusal::PutWithoutTag { user: user.to_string(), tag: REQUIRED_TAG }.into())
    }

    /// The route of a put. It also needs the permission to publish to the default exchange, and fails with `NotFound`
    /// for a missing queue. A holding queue needs the write permission on its exchange too.
    pub fn route_put(&mut self, queue: &str) -> Result<Route, BrokerError> {
        self.inquiries.begin();
        let route = self.attempt_put(queue);
        self.inquiries.end();
        route
    }

    fn attempt_put(&mut self, queue: &str) -> Result<Route, BrokerError> {
        self.check_put()?;
        let mut route = self.attempt("", &[], None)?;
        let target =
            self.broker.metadata().queue_target(&self.vhost, queue).ok_or_else(|| no_queue(&self.vhost, queue))?;
        if let Some(exchange) = target.record().holds_for() {
            self.check_write(exchange, route.generation)?;
        }

        route.queues.push(target);
        route.stamps = None;
        Ok(route)
    }

    /// What to submit on a route of [`route_put`](Self::route_put).
    pub fn put(&self, route: &Route, mut moved: Moved, put: Put) -> QueuedMessage {
        let target = &route.queues[0];
        let now_ms = warren_cluster::clock::median_wall_ms();
        // Only a holding queue applies the delay in the headers. A message of any other queue has already waited out
        // its delay.
        if Hold::of_queue(&target.name, target.kind).is_some() {
            moved = moved.with_asked_delay(target, now_ms);
        }
        moved.into_put(target.kind, put, now_ms)
    }
}

/// Turns the `x-death` headers of a moved message into this broker's own death history, so that dead-lettering
/// continues it. Dead-lettering drops such headers if they came with an ordinary publish.
pub fn adopt_deaths(message: Message) -> Result<Message, MalformedArguments> {
    if message.headers().is_none_or(|headers| headers.get(DEATHS).is_none()) {
        return Ok(message);
    }

    let mut properties = message.properties().to_properties()?;
    let dead =
        |block: &[u8]| Message::dead_lettered(message.exchange(), message.routing_key(), block, message.body().clone());
    if message.format() == Format::Legacy {
        return Ok(dead(message.property_block()));
    }

    // The death headers move out of the properties, and into the annotations.
    let is_record =
        |name: &str| name == DEATHS || name.starts_with("x-first-death-") || name.starts_with("x-last-death-");
    let headers = properties.headers.take().unwrap_or_default();
    let (records, kept): (Vec<_>, Vec<_>) = headers.into_iter().partition(|(name, _)| is_record(name.as_str()));
    let mut records = FieldTable::from_iter(records);
    properties.headers = Some(FieldTable::from_iter(kept));

    // An `x-death` entry has only the time of the first death, in seconds. It is used for the last death too.
    let time_ms = |death: &FieldValue| match death.as_table().and_then(|death| death.get("time")) {
        Some(FieldValue::Timestamp(seconds)) => i64::try_from(seconds.saturating_mul(1000)).unwrap_or(i64::MAX),
        _ => 0,
    };
    let deaths = records.get(DEATHS).and_then(FieldValue::as_array).unwrap_or_default();
    let times = deaths.iter().flat_map(|death| [time_ms(death); 2]).map(FieldValue::I64).collect();
    let handled = deaths.len() as i64;
    records.push(annotations::DEATH_TIMES, FieldValue::Array(times));
    // An application may have republished these headers, and a delivery does not show that. So these deaths do not
    // count towards cycle detection, and a real cycle is found one round later.
    records.push(annotations::HANDLED_DEATHS, handled);
    Ok(dead(&properties.to_bytes()).with_annotations(&records))
}
