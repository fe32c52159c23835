//! The headers by which a publisher asks for a delay, for deduplication or for a message group, in any protocol.

use bytes::BytesMut;
use sha2::{Digest, Sha256};

use super::head::{self, DEAD_LETTERED, Layout, PROTOCOL_AMQP10};
use super::{Content, Message, annotations};
use crate::amqp10::{Encode, Sections, Value};
use crate::amqp091::PropertiesRef;
use crate::table::{FieldValue, TableRef, ValueRef};

/// When a quorum queue may deliver the message, in ms since 1970.
pub const DELIVERY_TIME: &str = "x-opt-delivery-time";
/// For how long a quorum queue holds the message, in ms.
pub const DELIVERY_DELAY: &str = "x-opt-delivery-delay";
/// For how long an exchange of the type `x-delayed-message` holds the message, in ms.
pub const DELAY: &str = "x-delay";
/// The deduplication key.
pub const DEDUPLICATION_KEY: &str = "x-deduplication-header";
/// For how long that key is known, in ms.
pub const CACHE_TTL: &str = "x-cache-ttl";
/// The message group.
pub const GROUP_ID: &str = "x-group-id";
/// The id under which a delayed message can be replaced or cancelled.
pub const SCHEDULE_ID: &str = "x-schedule-id";
/// The id of a delayed message that this publish cancels.
pub const SCHEDULE_CANCEL: &str = "x-schedule-cancel";
/// The token by which a consumer can claim a message that it has requeued with a [`DELIVERY_TIME`].
pub const DEFERRAL_TOKEN: &str = "x-opt-deferral-token";

/// The length of the longest deferral token.
pub const MAX_TOKEN_BYTES: usize = 256;

/// The longest schedule id, and as much as is shown of a group's name.
const MAX_ID_BYTES: usize = 255;

/// A schedule id is empty or too long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a schedule id has 1 to {MAX_ID_BYTES} bytes")]
pub struct InvalidScheduleId;

/// The digest of a schedule id that is given as text. Queues store digests, so the function must not change.
pub fn schedule_digest(id: &[u8]) -> Result<[u8; 16], InvalidScheduleId> {
    Id::Field(ValueRef::LongStr(id)).schedule_digest().unwrap_or(Err(InvalidScheduleId))
}

/// The digest of a deferral token; `None` if it is too long. Queues store digests, so the function must not change.
pub fn deferral_digest(token: &[u8]) -> Option<[u8; 16]> {
    if token.len() > MAX_TOKEN_BYTES {
        return None;
    }
    Sha256::digest(token).first_chunk().copied()
}

/// A number of any type or in a string.
fn number(value: ValueRef<'_>) -> Option<f64> {
    let number = match value {
        ValueRef::LongStr(text) | ValueRef::ByteArray(text) => std::str::from_utf8(text).ok()?.trim().parse().ok()?,
        ValueRef::Decimal { scale, value } => f64::from(value as i32) / 10f64.powi(scale.into()),
        other => other.as_float().or_else(|| Some(other.as_int()? as f64))?,
    };
    Some(number).filter(|number| number.is_finite())
}

/// Rounds up, so that nothing is early. The upper bound, some 9,000 years, leaves room to add times.
fn millis(value: ValueRef<'_>) -> Option<u64> {
    number(value).filter(|ms| *ms >= 0.0).map(|ms| (ms.ceil() as u64).min(1 << 48))
}

/// The longest delay of an exchange, about 31 years. A larger value is probably a Unix time in ms, and would hold its
/// message for decades.
const MAX_EXCHANGE_DELAY_MS: f64 = 1e12;

/// Reads the header [`DELAY`] as a delay in ms. Returns `None` unless `value` is a number from 1 to 10^12.
///
/// Only a leader reads the header, and it logs the due time. Replicas therefore agree whatever their releases accept.
pub fn exchange_delay_ms(value: ValueRef<'_>) -> Option<u64> {
    number(value).filter(|ms| (1.0..=MAX_EXCHANGE_DELAY_MS).contains(ms)).map(|ms| ms.ceil() as u64)
}

/// A header's value. Field tables have no UUIDs.
#[derive(Debug, Clone, Copy)]
enum Id<'a> {
    Field(ValueRef<'a>),
    Uuid([u8; 16]),
}

impl Id<'_> {
    /// `None` for a header without a value.
    fn schedule_digest(self) -> Option<Result<[u8; 16], InvalidScheduleId>> {
        match self {
            Id::Field(ValueRef::Void) => None,
            Id::Field(ValueRef::LongStr(id) | ValueRef::ByteArray(id)) if id.len() > MAX_ID_BYTES => {
                Some(Err(InvalidScheduleId))
            }
            id => Some(id.digest(0).ok_or(InvalidScheduleId)),
        }
    }

    /// `None` for an empty value. Integers and UUIDs equal their text, which is all that some protocols can send.
    fn digest(self, salt: u64) -> Option<[u8; 16]> {
        let mut hash = Sha256::new_with_prefix(salt.to_le_bytes());
        match self {
            Id::Field(ValueRef::Void | ValueRef::LongStr([]) | ValueRef::ByteArray([])) => return None,
            Id::Field(ValueRef::LongStr(bytes) | ValueRef::ByteArray(bytes)) => hash.update(bytes),
            Id::Uuid(id) => hash.update(uuid::Uuid::from_bytes(id).to_string()),
            Id::Field(other) => match other.as_int() {
                Some(integer) => hash.update(integer.to_string()),
                None => {
                    let mut encoded = BytesMut::new();
                    other.to_value().ok()?.encode(&mut encoded);
                    hash.update(&encoded);
                }
            },
        }
        hash.finalize().first_chunk().copied()
    }
}

/// What a record of `x-death` adds to a key. The queue counts, since copies that died in different queues are no
/// duplicates of each other. The time does not, since it differs when a dead letter is sent again.
fn death_salt(death: ValueRef<'_>) -> Option<u64> {
    let ValueRef::Table(death) = death else { return None };
    let count = death.get("count")?.as_int()?;
    Id::Field(death.get("queue")?).digest(count as u64)?.first_chunk().copied().map(u64::from_le_bytes)
}

/// What a message's headers ask for. Of several with one name the first counts, in the order of [`Message::header`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Directives<'a> {
    delivery_time: Option<ValueRef<'a>>,
    delivery_delay: Option<ValueRef<'a>>,
    delay: Option<ValueRef<'a>>,
    private_delay: Option<ValueRef<'a>>,
    cache_ttl: Option<ValueRef<'a>>,
    deferral_token: Option<ValueRef<'a>>,
    deaths: Option<ValueRef<'a>>,
    move_id: u64,
    key: Option<Id<'a>>,
    group: Option<Id<'a>>,
    schedule_id: Option<Id<'a>>,
    schedule_cancel: Option<Id<'a>>,
    is_dead_letter: bool,
}

impl<'a> Directives<'a> {
    /// Reads an encoded head in one pass. `None`, after a few comparisons, if it has no place for a header.
    #[inline]
    pub fn of(head: &'a [u8]) -> Option<Self> {
        /// In the first byte of a property block.
        const HAS_HEADERS: u8 = 0x20;
        let (layout, len) = Layout::parse(head).ok()?;
        let content = layout.content(head);
        let annotations = layout.annotations(&head[..len]);
        let has_headers = content.first().is_some_and(|flags| head[1] == PROTOCOL_AMQP10 || flags & HAS_HEADERS != 0);
        (has_headers || !annotations.is_empty()).then(|| Self::read(head, content, TableRef::new(annotations)))
    }

    fn read(head: &[u8], content: &'a [u8], annotations: TableRef<'a>) -> Self {
        let mut found = Directives { private_delay: annotations.get(annotations::DELAY), ..Directives::default() };
        found.move_id = annotations.get(annotations::MOVE_ID).and_then(ValueRef::as_int).unwrap_or(0) as u64;
        found.read_table(annotations);
        if head[1] == PROTOCOL_AMQP10 {
            found.read_sections(&Sections::locate(content).unwrap_or_default());
        } else if let Some(headers) = PropertiesRef::locate(content).ok().and_then(|properties| properties.headers()) {
            found.read_table(headers);
        }
        found.is_dead_letter = head::flags(head) & DEAD_LETTERED != 0;
        found.deaths = found.deaths.filter(|_| found.is_dead_letter);
        found
    }

    fn read_table(&mut self, table: TableRef<'a>) {
        for (name, value) in table.fields().map_while(Result::ok).filter(|(name, _)| name.starts_with(b"x-")) {
            self.note(std::str::from_utf8(name).unwrap_or_default(), Id::Field(value));
        }
    }

    fn read_sections(&mut self, sections: &Sections<'a>) {
        let named = sections.annotations.named().chain(sections.application_properties.named());
        for (name, value) in named.chain([(GROUP_ID, sections.properties().group_id)]) {
            match value {
                // Pass a timestamp as an integer, because a field table's timestamp has only whole seconds.
                Value::Timestamp(ms) => self.note(name, Id::Field(ValueRef::I64(ms))),
                Value::Ulong(number) => self.note(name, Id::Field(ValueRef::I64(number as i64))),
                Value::Uuid(id) => self.note(name, Id::Uuid(id)),
                other => other.as_field_ref().into_iter().for_each(|value| self.note(name, Id::Field(value))),
            }
        }
    }

    fn note(&mut self, name: &str, value: Id<'a>) {
        let field = if let Id::Field(field) = value { Some(field) } else { None };
        match name {
            DEDUPLICATION_KEY => self.key = self.key.or(Some(value)),
            GROUP_ID => self.group = self.group.or(Some(value)),
            SCHEDULE_ID => self.schedule_id = self.schedule_id.or(Some(value)),
            SCHEDULE_CANCEL => self.schedule_cancel = self.schedule_cancel.or(Some(value)),
            DELIVERY_TIME => self.delivery_time = self.delivery_time.or(field),
            DELIVERY_DELAY => self.delivery_delay = self.delivery_delay.or(field),
            DELAY => self.delay = self.delay.or(field),
            CACHE_TTL => self.cache_ttl = self.cache_ttl.or(field),
            DEFERRAL_TOKEN => self.deferral_token = self.deferral_token.or(field),
            "x-death" => self.deaths = self.deaths.or(field),
            _ => {}
        }
    }

    /// For how long from now a queue is to hold it, in ms: the later of its time and its delay.
    pub fn queue_delay_ms(&self, wall_ms: impl FnOnce() -> u64) -> Option<u64> {
        let time_ms = self.delivery_time.and_then(|time| match time {
            ValueRef::Timestamp(seconds) => millis(ValueRef::F64(seconds as f64 * 1000.0)),
            other => millis(other),
        });
        time_ms.map(|at| at.saturating_sub(wall_ms())).max(self.delivery_delay.and_then(millis)).filter(|ms| *ms > 0)
    }

    /// For how long an exchange is to hold it, in ms.
    pub fn exchange_delay_ms(&self) -> Option<u64> {
        self.delay.and_then(exchange_delay_ms).max(self.private_delay.and_then(millis))
    }

    /// The digest of its deduplication key. Each death changes it, or a message that comes back from a retry queue
    /// would be dropped as a duplicate of itself. Queues store digests, so the function must not change.
    pub fn key(&self) -> Option<[u8; 16]> {
        let key = self.key?;
        let salt = match self.deaths {
            Some(ValueRef::Array(deaths)) => {
                deaths.iter().map_while(Result::ok).filter_map(death_salt).fold(0, u64::wrapping_add)
            }
            _ => 0,
        };
        // Salt the key with the move's id too. The source deletes a moved message, so the target must not drop it as a
        // duplicate.
        key.digest(salt.wrapping_add(self.move_id))
    }

    /// For how long its key is to be known, in ms.
    pub fn key_ttl_ms(&self) -> Option<u64> {
        self.cache_ttl.and_then(millis)
    }

    /// The digest of its group's id. Two groups that collide only wait for each other.
    pub fn group(&self) -> Option<u64> {
        self.group?.digest(0)?.first_chunk().copied().map(u64::from_le_bytes)
    }

    /// Its group's id as text for people, cut to 255 bytes.
    pub fn group_name(&self) -> Option<String> {
        Some(match self.group? {
            Id::Field(ValueRef::LongStr(bytes) | ValueRef::ByteArray(bytes)) => {
                String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_ID_BYTES)]).into_owned()
            }
            Id::Field(other) => other.as_int()?.to_string(),
            Id::Uuid(id) => uuid::Uuid::from_bytes(id).to_string(),
        })
    }

    /// Whether it names a time or a delay for a queue, even one that has passed.
    pub fn has_queue_delay(&self) -> bool {
        self.delivery_time.is_some() || self.delivery_delay.is_some()
    }

    /// The digest of its [`SCHEDULE_ID`].
    pub fn schedule_id(&self) -> Option<Result<[u8; 16], InvalidScheduleId>> {
        self.schedule_id?.schedule_digest()
    }

    /// The digest of its [`SCHEDULE_CANCEL`].
    pub fn schedule_cancel(&self) -> Option<Result<[u8; 16], InvalidScheduleId>> {
        self.schedule_cancel?.schedule_digest()
    }

    /// The digest of its [`DEFERRAL_TOKEN`], which counts only beside a [`DELIVERY_TIME`].
    pub fn deferral_token(&self) -> Option<[u8; 16]> {
        let ValueRef::LongStr(token) = self.delivery_time.and(self.deferral_token)? else { return None };
        deferral_digest(token)
    }

    /// Whether the broker has dead-lettered it.
    pub fn is_dead_letter(&self) -> bool {
        self.is_dead_letter
    }
}

impl Message {
    /// The same message with its [`DELAY`] negated, which tells consumers of the delay and delays it no further.
    pub fn with_delay_served(self) -> Self {
        let Some((value, ms)) = self.header(DELAY).and_then(|value| Some((value, exchange_delay_ms(value)?))) else {
            return self;
        };
        // Keep a 32-bit delay at 32 bits, because Java clients cast the header to the type that they sent.
        let negated = if let ValueRef::I32(ms) = value { FieldValue::I32(-ms) } else { FieldValue::I64(-(ms as i64)) };
        if self.sections().is_some_and(|sections| sections.annotations.get(DELAY).is_some()) {
            let mut encoded = BytesMut::new();
            Encode::encode(&negated, &mut encoded);
            return self.modified([(DELAY.as_bytes(), &encoded[..])]);
        }
        match self.content() {
            Content::Amqp091(_) if self.annotations().get(DELAY).is_none() => self.with_headers(&[(DELAY, negated)]),
            // Override the delay with an annotation, which takes precedence, because application properties must not be
            // changed.
            _ => self.with_annotation(DELAY, negated),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::amqp091::Properties;
    use crate::table::FieldTable;

    fn with(name: &str, value: impl Into<FieldValue>) -> Message {
        let block = Properties { headers: Some(FieldTable::new().with(name, value)), ..Properties::default() };
        Message::new(&mut BytesMut::new(), "x", b"key", &block.to_bytes(), Bytes::new())
    }

    #[test]
    fn a_delay_is_any_number_in_its_range() {
        let delay = |value: FieldValue| Directives::of(with(DELAY, value).head()).unwrap().exchange_delay_ms();
        for value in [FieldValue::U8(5), FieldValue::F64(4.2), "5".into(), FieldValue::Decimal { scale: 1, value: 50 }]
        {
            assert_eq!(delay(value), Some(5));
        }
        for value in [0.into(), (-5).into(), "soon".into(), "NaN".into(), true.into()] {
            assert_eq!(delay(value), None);
        }
        assert_eq!(with(DELAY, "5").with_delay_served().header(DELAY), Some(ValueRef::I64(-5)));
    }

    #[test]
    fn a_delay_beyond_32_bits_is_honoured_unless_it_is_a_timestamp() {
        const SIXTY_DAYS: i64 = 60 * 24 * 3_600_000;
        let delay = |ms: i64| Directives::of(with(DELAY, ms).head()).unwrap().exchange_delay_ms();
        assert_eq!([SIXTY_DAYS, 1_800_000_000_000, i64::MAX].map(delay), [Some(SIXTY_DAYS as u64), None, None]);
        assert_eq!(with(DELAY, SIXTY_DAYS).with_delay_served().header(DELAY), Some(ValueRef::I64(-SIXTY_DAYS)));
    }

    #[test]
    fn dead_letters_are_duplicates_only_after_the_same_deaths() {
        let key = |queue: &str, count: i64, time: u64| {
            let death = FieldTable::new().with("count", count).with("queue", queue);
            let deaths = FieldValue::Array(vec![FieldValue::Table(death.with("time", FieldValue::Timestamp(time)))]);
            let headers = FieldTable::new().with(DEDUPLICATION_KEY, "7").with("x-death", deaths);
            let block = Properties { headers: Some(headers), ..Properties::default() };
            let message = Message::dead_lettered("x", b"key", &block.to_bytes(), Bytes::new());
            Directives::of(message.head()).unwrap().key().unwrap()
        };
        assert_eq!(key("billing", 1, 10), key("billing", 1, 20));
        assert_ne!(key("billing", 1, 10), key("billing", 2, 10));
        assert_ne!(key("billing", 1, 10), key("shipping", 1, 10));
    }

    #[test]
    fn a_schedule_id_is_its_text_of_1_to_255_bytes() {
        let id = |value: FieldValue| Directives::of(with(SCHEDULE_CANCEL, value).head()).unwrap().schedule_cancel();
        assert_eq!(id(FieldValue::U8(7)), Some(Ok(0x695174de6da92bdafed34f7c866fabf3_u128.to_be_bytes())));
        assert_eq!(id(FieldValue::Void), None);
        for (length, is_valid) in [(0, false), (1, true), (255, true), (256, false)] {
            let text = "a".repeat(length);
            assert_eq!(schedule_digest(text.as_bytes()).is_ok(), is_valid);
            assert_eq!(Some(schedule_digest(text.as_bytes())), id(FieldValue::text(text)));
        }
    }

    #[test]
    fn a_key_is_its_text_and_an_empty_one_is_none() {
        let key = |value: FieldValue| Directives::of(with(DEDUPLICATION_KEY, value).head()).unwrap().key();
        assert_eq!(key(FieldValue::U8(7)), key("7".into()));
        assert_eq!(key("7".into()).map(u128::from_be_bytes), Some(0x695174de6da92bdafed34f7c866fabf3));
        assert_eq!((key("".into()), key(FieldValue::Void)), (None, None));
    }
}
