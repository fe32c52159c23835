//! The record of a message's deaths (`x-death`). It is kept in annotations, or in the legacy formats in headers.

use std::time::Duration;

use bytes::Bytes;
use warren_proto::amqp091::{Properties, ShortStr};
use warren_proto::message::{Format, KeysHeader, Message, annotations};
use warren_proto::table::{FieldTable, FieldValue, ValueRef};
use warren_queues::outbox::Address;
use warren_queues::quorum::DeadReason;

use crate::symptoms::Rejections;

const DEATHS: &str = "x-death";
const FIRST: [&str; 3] = ["x-first-death-queue", "x-first-death-reason", "x-first-death-exchange"];
const LAST: [&str; 3] = ["x-last-death-queue", "x-last-death-reason", "x-last-death-exchange"];

/// The annotation with the dead-letter routing key that replaced a message's route. The message keeps its `CC` header,
/// which routing ignores as long as the routing key equals this annotation.
const CC_REPLACED_BY: &str = "cc-replaced-by";

/// Deaths in one queue for one reason.
#[derive(Debug, Clone, PartialEq)]
struct Death {
    count: i64,
    reason: Bytes,
    queue: Bytes,
    /// The time of the first death, in seconds since 1970.
    time: FieldValue,
    exchange: FieldValue,
    routing_keys: FieldValue,
    original_expiration: Option<FieldValue>,
    /// The times of the first and the last death, in ms since 1970. The legacy formats do not keep them.
    times_ms: [i64; 2],
}

impl Death {
    fn read(table: &FieldTable, times_ms: [i64; 2]) -> Option<Self> {
        let text = |name| match table.get(name)? {
            FieldValue::LongStr(text) => Some(text.clone()),
            _ => None,
        };
        Some(Death {
            count: table.get("count")?.as_int()?,
            reason: text("reason")?,
            queue: text("queue")?,
            time: table.get("time")?.clone(),
            exchange: table.get("exchange")?.clone(),
            routing_keys: table.get("routing-keys")?.clone(),
            original_expiration: table.get("original-expiration").cloned(),
            times_ms,
        })
    }

    fn as_rejections(&self, now_ms: u64) -> Option<Rejections> {
        let FieldValue::Timestamp(first_s) = self.time else { return None };
        let span = Duration::from_secs((now_ms / 1000).saturating_sub(first_s));
        Some(Rejections { count: self.count.try_into().ok()?, span })
    }

    fn write(self) -> FieldValue {
        let mut table = FieldTable::new()
            .with("count", self.count)
            .with("reason", FieldValue::LongStr(self.reason))
            .with("queue", FieldValue::LongStr(self.queue))
            .with("time", self.time)
            .with("exchange", self.exchange)
            .with("routing-keys", self.routing_keys);
        if let Some(expiration) = self.original_expiration {
            table.push("original-expiration", expiration);
        }
        FieldValue::Table(table)
    }
}

/// A dead message in the form in which it is published again.
#[derive(Debug)]
pub(crate) struct Rewritten {
    pub message: Message,
    /// The keys to route it by.
    pub keys: Vec<Bytes>,
    /// The message's rejections in the queue that it leaves, if a rejection is why it leaves.
    pub rejections: Option<Rejections>,
    /// The queues that the message has died in since it was last rejected. Routing it to one of them would form a
    /// cycle.
    pub died_in: Vec<Bytes>,
}

impl Rewritten {
    /// Whether routing to `queue` would form a cycle: the message has died there, and no client has rejected it since.
    pub fn is_cycle(&self, queue: &str) -> bool {
        self.died_in.iter().any(|died| *died == queue.as_bytes())
    }
}

/// Rewrites a message that died in `queue` for its dead-letter exchange, and records the death. `None` if its
/// properties cannot be parsed, although they were checked when it was published.
pub(crate) fn rewrite(
    original: &Message,
    queue: &str,
    reason: DeadReason,
    to: &Address,
    now_ms: u64,
) -> Option<Rewritten> {
    let message = &original.clone().into_amqp091();
    let mut properties = message.properties().to_properties().ok()?;
    let mut headers = properties.headers.take().unwrap_or_default();
    let mut annotations = message.annotations().to_table().ok()?;
    let annotated = message.format() != Format::Legacy;
    if !message.is_dead_lettered() {
        // A client may have copied these headers from another message, so they are not trusted.
        [DEATHS].iter().chain(&FIRST).chain(&LAST).for_each(|name| drop(headers.remove(name)));
    }

    // Remove the message's time to live, so that it does not apply in the next queue.
    let expiration = properties.expiration.take();
    annotations.remove(annotations::TTL);

    let own_keys: Vec<Bytes> = public_keys(message).map(Bytes::copy_from_slice).collect();
    let hidden_keys = hide_bcc(message, &mut headers, &mut annotations);

    // If the message died here for the same reason before, that record moves to the front. It then counts for cycle
    // detection again, even if it predates a redrive.
    let records = if annotated { &mut annotations } else { &mut headers };
    let mut deaths = if message.is_dead_lettered() { known_deaths(records) } else { Vec::new() };
    let is_renewed = |death: &Death| *death.queue == *queue.as_bytes() && *death.reason == *reason.name().as_bytes();
    let handled = deaths.iter().rev().take(handled_deaths(original)).filter(|death| !is_renewed(death)).count();
    record(&mut deaths, queue, reason, message, &own_keys, expiration, now_ms);
    let rejections = deaths[0].as_rejections(now_ms).filter(|_| reason == DeadReason::Rejected);
    let died_in = since_rejected(&deaths, handled);
    if handled_deaths(original) > 0 {
        records.set(annotations::HANDLED_DEATHS, handled as i64);
    }

    if !message.is_dead_lettered() {
        set_summary(records, FIRST, queue, reason, message.exchange());
    }
    set_summary(records, LAST, queue, reason, message.exchange());
    if annotated {
        let times = deaths.iter().flat_map(|death| death.times_ms).map(FieldValue::I64);
        records.set(annotations::DEATH_TIMES, FieldValue::Array(times.collect()));
    }
    records.set(DEATHS, FieldValue::Array(deaths.into_iter().map(Death::write).collect()));

    let keys = match &to.routing_key {
        Some(key) => vec![Bytes::copy_from_slice(key.as_bytes())],
        None => own_keys.into_iter().chain(hidden_keys).collect(),
    };
    if to.routing_key.is_some() && headers.get(KeysHeader::Cc.name()).is_some() {
        if annotated {
            annotations.set(CC_REPLACED_BY, FieldValue::LongStr(keys[0].clone()));
        } else {
            // Remove the header, because the legacy format has no annotation to disable it. It would otherwise route
            // the message again at its next death.
            headers.remove(KeysHeader::Cc.name());
        }
    }

    properties.headers = Some(headers);
    let message = original.dead_lettered_amqp10(&to.exchange, &keys[0], true).unwrap_or_else(|| {
        Message::dead_lettered(&to.exchange, &keys[0], &Properties::to_bytes(&properties), message.body().clone())
    });
    let message = if annotated { message.with_annotations(&annotations) } else { message };
    Some(Rewritten { message, keys, rejections, died_in })
}

/// The routing key of an AMQP 0-9-1 message, and the keys in `CC` unless a dead-letter routing key has replaced them.
pub(crate) fn public_keys(message: &Message) -> impl Iterator<Item = &[u8]> {
    let key = message.routing_key();
    let is_replaced = matches!(message.annotations().get(CC_REPLACED_BY), Some(ValueRef::LongStr(by)) if by == key);
    let copies = message.keys_in(KeysHeader::Cc).ok().filter(|_| !is_replaced);
    std::iter::once(key).chain(copies.into_iter().flatten())
}

/// Moves the keys of the `BCC` header into an annotation, and returns them. They are used for routing after this death
/// but not after later ones. Only a redrive restores them.
fn hide_bcc(message: &Message, headers: &mut FieldTable, annotations: &mut FieldTable) -> Vec<Bytes> {
    let keys: Vec<Bytes> = message.keys_in(KeysHeader::Bcc).into_iter().flatten().map(Bytes::copy_from_slice).collect();
    headers.remove(KeysHeader::Bcc.name());
    annotations.remove(annotations::HIDDEN_KEYS);
    if !keys.is_empty() {
        let noted = keys.iter().cloned().map(FieldValue::LongStr);
        annotations.set(annotations::HIDDEN_KEYS, FieldValue::Array(noted.collect()));
    }
    keys
}

/// How many of the oldest records came before a redrive, and so do not count towards a cycle.
fn handled_deaths(message: &Message) -> usize {
    let count = message.annotations().get(annotations::HANDLED_DEATHS);
    count.and_then(|count| count.as_int()?.try_into().ok()).unwrap_or(0)
}

/// Whether a redrive has undone the message's last death. A move marks its deaths as handled too, but only a redrive
/// gives it back the exchange and routing key that it died with.
pub(crate) fn is_redriven(message: &Message) -> bool {
    let deaths = message.header(DEATHS).and_then(|deaths| deaths.to_value().ok());
    let deaths = deaths.as_ref().and_then(FieldValue::as_array).unwrap_or_default();
    let Some(last) = deaths.first().and_then(FieldValue::as_table) else { return false };

    let key = last.get("routing-keys").and_then(FieldValue::as_array).and_then(|keys| keys.first());
    handled_deaths(message) >= deaths.len()
        && last.get("exchange").and_then(FieldValue::as_str) == Some(message.exchange())
        && matches!(key, Some(FieldValue::LongStr(key)) if key[..] == *message.routing_key())
}

/// The queues that count towards a cycle: those of the deaths since the last rejection, except for the oldest `handled`
/// deaths. `deaths` is ordered newest first.
fn since_rejected(deaths: &[Death], handled: usize) -> Vec<Bytes> {
    let deaths = &deaths[..deaths.len().saturating_sub(handled)];
    deaths.iter().take_while(|death| *death.reason != *b"rejected").map(|death| death.queue.clone()).collect()
}

/// The queues that a message has died in since it was last rejected.
pub(crate) fn died_in(message: &Message) -> Vec<Bytes> {
    let deaths = message.is_dead_lettered().then(|| message.header(DEATHS)?.to_value().ok()).flatten();
    deaths
        .map(|deaths| since_rejected(&known_deaths(&FieldTable::new().with(DEATHS, deaths)), handled_deaths(message)))
        .unwrap_or_default()
}

fn known_deaths(headers: &FieldTable) -> Vec<Death> {
    let deaths = headers.get(DEATHS).and_then(FieldValue::as_array).unwrap_or_default();
    let times = headers.get(annotations::DEATH_TIMES).and_then(FieldValue::as_array).unwrap_or_default();
    let mut times = times.iter().filter_map(FieldValue::as_int);
    deaths
        .iter()
        .filter_map(|death| Death::read(death.as_table()?, [(); 2].map(|()| times.next().unwrap_or(0))))
        .collect()
}

/// Counts a death in the record for its queue and reason, and moves that record to the front.
fn record(
    deaths: &mut Vec<Death>,
    queue: &str,
    reason: DeadReason,
    message: &Message,
    keys: &[Bytes],
    expiration: Option<ShortStr>,
    now_ms: u64,
) {
    let same = |death: &Death| *death.queue == *queue.as_bytes() && *death.reason == *reason.name().as_bytes();
    let death = match deaths.iter().position(same) {
        Some(at) => {
            let mut death = deaths.remove(at);
            death.count = death.count.saturating_add(1);
            death.times_ms[1] = now_ms as i64;
            death
        }
        None => Death {
            count: 1,
            times_ms: [now_ms as i64; 2],
            reason: Bytes::from_static(reason.name().as_bytes()),
            queue: Bytes::copy_from_slice(queue.as_bytes()),
            time: FieldValue::Timestamp(now_ms / 1000),
            exchange: FieldValue::text(message.exchange()),
            routing_keys: FieldValue::Array(keys.iter().cloned().map(FieldValue::LongStr).collect()),
            original_expiration: expiration.map(|text| FieldValue::text(text.as_str())),
        },
    };

    deaths.insert(0, death);
}

/// Sets the three headers that describe the first or the last death.
fn set_summary(headers: &mut FieldTable, names: [&str; 3], queue: &str, reason: DeadReason, exchange: &str) {
    for (name, value) in names.into_iter().zip([queue, reason.name(), exchange]) {
        headers.set(name, FieldValue::text(value));
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    fn to(routing_key: Option<&str>) -> Address {
        Address { exchange: "dlx".into(), routing_key: routing_key.map(str::to_owned) }
    }

    fn published(headers: FieldTable) -> Message {
        let properties = Properties {
            headers: Some(headers),
            expiration: ShortStr::try_from("50").ok(),
            priority: Some(7),
            ..Properties::persistent()
        };
        Message::new(&mut BytesMut::new(), "ex", b"key", &properties.to_bytes(), Bytes::from_static(b"body"))
    }

    fn headers(message: &Message) -> FieldTable {
        message.headers().and_then(|headers| headers.to_table().ok()).unwrap_or_default()
    }

    fn deaths(message: &Message) -> Vec<(i64, String, String)> {
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        known_deaths(&headers(message)).iter().map(|d| (d.count, text(&d.queue), text(&d.reason))).collect()
    }

    fn dies(message: &Message, queue: &str, reason: DeadReason) -> Rewritten {
        rewrite(message, queue, reason, &to(None), 1_700_000_000_999).expect("rewritten")
    }

    #[test]
    fn a_first_death_is_recorded_with_where_the_message_came_from() {
        let cc = FieldTable::new().with("CC", FieldValue::Array(vec!["other".into()])).with("app", 5_i64);
        let rewritten = dies(&published(cc), "q", DeadReason::Expired);
        let message = &rewritten.message;
        assert_eq!((message.exchange(), message.routing_key()), ("dlx", &b"key"[..]));
        assert_eq!(rewritten.keys, [&b"key"[..], b"other"]);
        assert_eq!((message.expiration_ms(), message.priority(), message.is_persistent()), (None, Some(7), true));
        let told = headers(message);
        let death = told.get(DEATHS).and_then(FieldValue::as_array).and_then(|deaths| deaths[0].as_table()).unwrap();
        let keys = FieldValue::Array(vec!["key".into(), "other".into()]);
        let expected = FieldTable::new()
            .with("count", 1_i64)
            .with("reason", "expired")
            .with("queue", "q")
            .with("time", FieldValue::Timestamp(1_700_000_000))
            .with("exchange", "ex")
            .with("routing-keys", keys)
            .with("original-expiration", "50");
        assert_eq!(*death, expected);
        for names in [FIRST, LAST] {
            let values = names.map(|name| told.get(name).and_then(FieldValue::as_str).unwrap_or_default().to_owned());
            assert_eq!(values, ["q", "expired", "ex"]);
        }
        assert_eq!(told.get("app").and_then(FieldValue::as_int), Some(5));
        assert!(told.get("CC").is_some());
    }

    #[test]
    fn hidden_keys_route_a_dead_message_and_are_not_told() {
        let headers = FieldTable::new().with("BCC", FieldValue::Array(vec!["hidden".into()]));
        let block = Properties { headers: Some(headers), ..Properties::default() }.to_bytes();
        let message = Message::with_bcc(&mut BytesMut::new(), "ex", b"key", &block, Bytes::from_static(b"body"));
        let rewritten = dies(&message, "q", DeadReason::MaxLen);
        assert_eq!(rewritten.keys, [&b"key"[..], b"hidden"]);
        let told = self::headers(&rewritten.message);
        assert!(told.get("BCC").is_none());
        let death = told.get(DEATHS).and_then(FieldValue::as_array).and_then(|deaths| deaths[0].as_table()).unwrap();
        assert_eq!(death.get("routing-keys"), Some(&FieldValue::Array(vec!["key".into()])));
    }

    #[test]
    fn a_configured_key_replaces_the_route_for_good_and_leaves_the_cc_header() {
        let cc = FieldTable::new().with("CC", FieldValue::Array(vec!["other".into()]));
        let message = published(cc).with_annotations(&FieldTable::new());
        let rewritten = rewrite(&message, "q", DeadReason::MaxLen, &to(Some("dead")), 0).unwrap();
        assert_eq!(rewritten.keys, [&b"dead"[..]]);
        assert_eq!(rewritten.message.routing_key(), b"dead");

        assert!(headers(&rewritten.message).get("CC").is_some());
        assert_eq!(dies(&rewritten.message, "next", DeadReason::Expired).keys, [&b"dead"[..]]);
    }

    #[test]
    fn deaths_of_one_queue_and_reason_are_counted_and_the_newest_comes_first() {
        let first = dies(&published(FieldTable::new()), "a", DeadReason::Expired).message;
        let second = dies(&first, "b", DeadReason::Rejected).message;
        let third = dies(&second, "a", DeadReason::Expired).message;
        let counts = [(2, "a".to_owned(), "expired".to_owned()), (1, "b".to_owned(), "rejected".to_owned())];
        assert_eq!(deaths(&third), counts);
        let told = headers(&third);
        assert_eq!(told.get("x-first-death-queue").and_then(FieldValue::as_str), Some("a"));
        assert_eq!(told.get("x-first-death-exchange").and_then(FieldValue::as_str), Some("ex"));
        assert_eq!(told.get("x-last-death-exchange").and_then(FieldValue::as_str), Some("dlx"));
    }

    #[test]
    fn what_a_client_says_of_deaths_is_not_believed() {
        let claimed = Death {
            count: 9,
            times_ms: [1000; 2],
            reason: Bytes::from_static(b"expired"),
            queue: Bytes::from_static(b"b"),
            time: FieldValue::Timestamp(1),
            exchange: "x".into(),
            routing_keys: FieldValue::Array(Vec::new()),
            original_expiration: None,
        };
        let headers =
            FieldTable::new().with(DEATHS, FieldValue::Array(vec![claimed.write()])).with("x-first-death-queue", "b");
        let rewritten = dies(&published(headers), "q", DeadReason::Expired);
        assert_eq!(deaths(&rewritten.message), [(1, "q".to_owned(), "expired".to_owned())]);
        assert!(!rewritten.is_cycle("b"));
    }

    #[test]
    fn a_message_that_nobody_rejected_does_not_go_round() {
        let first = dies(&published(FieldTable::new()), "a", DeadReason::Expired);
        assert!(first.is_cycle("a") && !first.is_cycle("b"));
        let second = dies(&first.message, "b", DeadReason::Expired);
        assert!(second.is_cycle("a") && second.is_cycle("b"));
        let rejected = dies(&first.message, "b", DeadReason::Rejected);
        assert!(!rejected.is_cycle("a") && !rejected.is_cycle("b"));
        let later = dies(&rejected.message, "c", DeadReason::Expired);
        assert!(later.is_cycle("c") && !later.is_cycle("b") && !later.is_cycle("a"));
    }
}
