//! Follows a stream's deliveries and their confirms, and decides where the next subscription starts. It does no I/O.

use std::collections::VecDeque;

use warren_metastore::records::ShovelPosition;
use warren_proto::amqp091::FieldValue;
use warren_proto::stream::OffsetSpec;

use crate::error::{Error, Result};

/// The limit on messages published beyond the saved position. A crash repeats at most this many.
pub const MAX_UNSAVED: u64 = 10_000;
/// How far the source's clock may be behind this cluster's when a subscription starts at a time instead of an offset.
const CLOCK_MARGIN_MS: u64 = 60_000;
/// The anchor is given up after this many subscriptions in a row have not found it. A lagging replica may cause one
/// miss.
const MAX_MISSES: u8 = 2;

/// A message of the stream.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Mark {
    pub offset: u64,
    /// A hash of the body and of the stream's identity.
    pub checksum: u64,
}

/// What a delivery means for the pump.
#[derive(Debug, PartialEq)]
pub enum Verdict {
    Forward,
    /// The delivery is the anchor, which the destination already has.
    Skip,
    /// The source is an ordinary queue. The message is forwarded, and no later one needs a verdict.
    NoStream,
}

struct InFlight {
    tag: u64,
    mark: Mark,
    is_confirmed: bool,
}

pub struct Cursor {
    /// The position of a shovel that has not started yet.
    blank: ShovelPosition,
    /// `None` before the first subscription, and for a source that has proved to be no stream.
    position: Option<ShovelPosition>,
    /// Whether the source is known to be a stream. Offsets in its messages do not prove that, because a message keeps
    /// its offset when it is moved from a stream to an ordinary queue.
    is_certain: bool,
    /// The anchor at which this subscription started, until its first delivery.
    expected: Option<Mark>,
    has_delivery: bool,
    misses: u8,
    /// The deliveries from the oldest unconfirmed one on.
    in_flight: VecDeque<InFlight>,
    /// The number of messages by which the position has advanced. `saved` is this count as of the last save.
    moved: u64,
    saved: u64,
}

impl Cursor {
    /// Resumes at the `stored` position if it belongs to the same source as `blank`.
    pub fn new(blank: ShovelPosition, stored: Option<ShovelPosition>) -> Self {
        let mut position = stored.filter(|stored| {
            stored.source == blank.source && stored.addresses.iter().any(|address| blank.addresses.contains(address))
        });
        if let Some(position) = &mut position {
            position.addresses.clone_from(&blank.addresses);
            if position.delete_after != blank.delete_after {
                position.delete_after = blank.delete_after;
                position.remaining = None;
            }
        }
        Cursor {
            blank,
            position,
            is_certain: false,
            expected: None,
            has_delivery: false,
            misses: 0,
            in_flight: VecDeque::new(),
            moved: 0,
            saved: 0,
        }
    }

    pub fn position(&self) -> Option<&ShovelPosition> {
        self.position.as_ref()
    }

    pub fn is_certain(&self) -> bool {
        self.is_certain
    }

    pub fn anchor(&self) -> Option<Mark> {
        let position = self.position.as_ref()?;
        Some(Mark { offset: position.offset?, checksum: position.checksum })
    }

    /// The anchor, while the subscription that started there has delivered nothing.
    pub fn expected(&self) -> Option<Mark> {
        self.expected
    }

    /// Notes the identity of the stream that the coming marks are of.
    pub fn set_identity(&mut self, identity: u64) {
        self.blank.identity = identity;
    }

    /// Prepares a new subscription. Returns the offset to subscribe at, or `None` if the `configured` offset applies.
    pub fn begin(&mut self, is_certain: bool, configured: Option<&FieldValue>) -> Option<FieldValue> {
        self.is_certain = is_certain;
        self.expected = self.anchor();
        self.has_delivery = false;
        self.in_flight.clear();
        if let Some(anchor) = self.expected {
            return Some(FieldValue::I64(anchor.offset as i64));
        }

        // An offset such as `next` would now mean a later place than it did at the first start.
        let started_ms = self.position.as_ref()?.started_ms;
        let start_ms = match OffsetSpec::parse(configured.map_or(Some("next"), FieldValue::as_str)?, started_ms)? {
            OffsetSpec::Next | OffsetSpec::Last => started_ms.saturating_sub(CLOCK_MARGIN_MS),
            OffsetSpec::Timestamp(ms) => ms,
            OffsetSpec::First | OffsetSpec::Offset(_) => return None,
        };
        Some(FieldValue::Timestamp(start_ms / 1000))
    }

    /// Notes a subscription to a source that may be a stream, with what is left of `src-delete-after`.
    pub fn note_subscribed(&mut self, remaining: Option<u64>, now_ms: u64) {
        self.started(now_ms).remaining = remaining;
    }

    /// Notes the stream's last message at the time when the shovel first subscribed with the offset `next`.
    pub fn note_end(&mut self, end: Mark) {
        if self.anchor().is_none() {
            self.set_anchor(end, true);
        }
    }

    pub fn forget(&mut self) {
        self.position = None;
        self.expected = None;
    }

    /// Takes a subscription's first delivery for the anchor of a restored position if it is the same message. `checksum`
    /// returns the delivery's checksum in a stream of the given identity.
    pub fn recognise_restored(&mut self, mark: Mark, checksum: impl FnOnce(u64) -> u64) {
        let Some(position) = self.position.as_ref().filter(|position| position.restored.is_some()) else { return };
        if self.expected == Some(Mark { offset: mark.offset, checksum: checksum(position.identity) }) {
            self.expected = Some(mark);
        }
    }

    /// Decides what to do with a delivery. `mark` is `None` for a message without an offset. Fails if the delivery
    /// shows that the stream has been replaced since the anchor was set.
    pub fn deliver(&mut self, tag: u64, mark: Option<Mark>, now_ms: impl FnOnce() -> u64) -> Result<Verdict> {
        let Some(mark) = mark else {
            self.forget();
            return Ok(Verdict::NoStream);
        };

        if !std::mem::replace(&mut self.has_delivery, true) {
            // A higher offset does not count as a miss: it means that retention has removed the anchor.
            let expected = self.expected.take();
            if expected.is_some_and(|anchor| mark != anchor && mark.offset <= anchor.offset) {
                return Err(self.note_miss());
            }
            self.misses = 0;
            // Skip the anchor only in a known stream. An ordinary queue may ignore the offset, and its next message is
            // a new one even if it looks like the anchor.
            let is_copied = self.started(now_ms()).is_copied && self.is_certain && expected == Some(mark);
            self.set_anchor(mark, is_copied);
            if is_copied {
                return Ok(Verdict::Skip);
            }
        }
        self.in_flight.push_back(InFlight { tag, mark, is_confirmed: false });
        Ok(Verdict::Forward)
    }

    /// Notes that the stream lacks the anchor, and returns the error with which to end the subscription.
    pub fn note_miss(&mut self) -> Error {
        self.misses += 1;
        if let Some(position) = self.position.as_mut().filter(|_| self.misses >= MAX_MISSES) {
            position.offset = None;
            self.misses = 0;
        }
        Error::StreamReplaced
    }

    /// Moves the position over the messages that are now confirmed without a gap.
    pub fn confirm(&mut self, tag: u64) {
        if let Ok(index) = self.in_flight.binary_search_by_key(&tag, |message| message.tag) {
            self.in_flight[index].is_confirmed = true;
        }
        while let Some(&InFlight { mark, is_confirmed: true, .. }) = self.in_flight.front() {
            self.in_flight.pop_front();
            self.moved += 1;
            self.set_anchor(mark, true);
            if let Some(remaining) = self.position.as_mut().and_then(|position| position.remaining.as_mut()) {
                *remaining = remaining.saturating_sub(1);
            }
        }
    }

    /// Whether this delivery is close enough to the saved position to be published.
    pub fn admits(&self, tag: u64) -> bool {
        self.unsaved() + (self.in_flight.partition_point(|message| message.tag < tag) as u64) < MAX_UNSAVED
    }

    pub fn unsaved(&self) -> u64 {
        self.moved - self.saved
    }

    /// What to pass to [`Self::note_saved`] once the current position is saved.
    pub fn moved(&self) -> u64 {
        self.moved
    }

    pub fn note_saved(&mut self, moved: u64) {
        debug_assert!((self.saved..=self.moved).contains(&moved), "saves follow each other");
        self.saved = moved;
    }

    fn started(&mut self, now_ms: u64) -> &mut ShovelPosition {
        self.position.get_or_insert_with(|| {
            let mut position = self.blank.clone();
            position.started_ms = now_ms;
            position
        })
    }

    fn set_anchor(&mut self, mark: Mark, is_copied: bool) {
        if let Some(position) = &mut self.position {
            position.offset = Some(mark.offset);
            position.checksum = mark.checksum;
            position.identity = self.blank.identity;
            position.is_copied = is_copied;
            position.restored = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARTED_MS: u64 = 7_200_000;

    fn source(source: u64, addresses: &[u64]) -> ShovelPosition {
        let mut blank = ShovelPosition::default();
        blank.source = source;
        blank.addresses = addresses.to_vec();
        blank
    }

    fn deliver(cursor: &mut Cursor, tag: u64, offset: u64) -> Result<Verdict> {
        cursor.deliver(tag, Some(Mark { offset, checksum: offset }), || STARTED_MS)
    }

    /// A cursor with `count` deliveries, whose offsets start at 100 and whose tags start at 0.
    fn with_deliveries(count: u64) -> Cursor {
        let mut cursor = Cursor::new(source(1, &[1, 2]), None);
        assert_eq!(cursor.begin(true, None), None);
        cursor.note_subscribed(None, STARTED_MS);
        (0..count).for_each(|tag| assert_eq!(deliver(&mut cursor, tag, 100 + tag).unwrap(), Verdict::Forward));
        cursor
    }

    #[test]
    fn a_subscription_goes_on_at_the_first_gap_in_the_confirms() {
        let mut cursor = with_deliveries(4);
        [0, 1, 3].into_iter().for_each(|tag| cursor.confirm(tag));

        assert_eq!(cursor.begin(true, None), Some(FieldValue::I64(101)));
        assert_eq!(deliver(&mut cursor, 0, 101).unwrap(), Verdict::Skip);
        assert_eq!(deliver(&mut cursor, 1, 102).unwrap(), Verdict::Forward);
    }

    #[test]
    fn a_first_message_without_a_confirm_is_forwarded_again() {
        let mut cursor = with_deliveries(2);
        assert_eq!(cursor.begin(true, None), Some(FieldValue::I64(100)));
        assert_eq!(deliver(&mut cursor, 0, 100).unwrap(), Verdict::Forward);
    }

    #[test]
    fn a_source_that_may_be_a_queue_has_no_message_skipped() {
        let mut cursor = with_deliveries(1);
        cursor.confirm(0);
        assert_eq!(cursor.begin(false, None), Some(FieldValue::I64(100)));
        assert_eq!(deliver(&mut cursor, 0, 100).unwrap(), Verdict::Forward);
    }

    #[test]
    fn a_source_that_may_be_a_stream_resumes_at_the_time_of_its_first_start() {
        let start = Some(FieldValue::Timestamp((STARTED_MS - CLOCK_MARGIN_MS) / 1000));
        assert_eq!(with_deliveries(0).begin(false, None), start);

        // The same goes for one that has been replaced.
        let mut cursor = with_deliveries(1);
        for _ in 0..MAX_MISSES {
            assert_eq!(cursor.begin(false, None), Some(FieldValue::I64(100)));
            assert!(deliver(&mut cursor, 0, 3).is_err());
        }
        assert_eq!(cursor.begin(false, None), start);
    }

    #[test]
    fn a_relative_offset_counts_from_the_first_start() {
        let mut cursor = with_deliveries(0);
        let mut start = |text: &str| cursor.begin(true, Some(&FieldValue::text(text)));
        assert_eq!(start("next"), Some(FieldValue::Timestamp((STARTED_MS - CLOCK_MARGIN_MS) / 1000)));
        assert_eq!(start("1h"), Some(FieldValue::Timestamp(3600)));
        assert_eq!(start("first"), None);
    }

    #[test]
    fn a_stream_that_keeps_lacking_the_anchor_is_read_anew() {
        let first = FieldValue::text("first");
        for other in [Mark { offset: 3, checksum: 3 }, Mark { offset: 100, checksum: 0 }] {
            let mut cursor = with_deliveries(1);
            for _ in 0..MAX_MISSES {
                assert_eq!(cursor.begin(true, Some(&first)), Some(FieldValue::I64(100)));
                assert!(cursor.deliver(0, Some(other), || STARTED_MS).is_err());
            }
            assert_eq!(cursor.begin(true, Some(&first)), None);
        }
    }

    #[test]
    fn only_a_restored_position_holds_in_a_stream_of_another_identity() {
        for (restored, body, holds) in [(Some(7), 100, true), (Some(7), 55, false), (None, 100, false)] {
            let mut original = with_deliveries(1);
            original.confirm(0);
            let mut position = original.position().cloned().unwrap();
            position.restored = restored;

            let mut cursor = Cursor::new(source(1, &[1]), Some(position));
            cursor.set_identity(9);
            cursor.begin(true, None);
            let mark = Mark { offset: 100, checksum: 9 + body };
            cursor.recognise_restored(mark, |identity| identity + body);
            assert_eq!(cursor.deliver(0, Some(mark), || STARTED_MS).ok(), holds.then_some(Verdict::Skip));
            assert_eq!(cursor.anchor() == Some(mark), holds);
        }
    }

    #[test]
    fn publishing_waits_for_a_save() {
        let mut cursor = with_deliveries(MAX_UNSAVED + 2);
        cursor.confirm(0);
        assert!(cursor.admits(MAX_UNSAVED - 1) && !cursor.admits(MAX_UNSAVED));

        cursor.note_saved(cursor.moved());
        assert!(cursor.admits(MAX_UNSAVED) && !cursor.admits(MAX_UNSAVED + 1));
    }

    #[test]
    fn a_position_holds_while_its_source_keeps_one_address() {
        let stored = with_deliveries(1).position().cloned();
        let holds = |blank| Cursor::new(blank, stored.clone()).anchor().is_some();
        assert!(holds(source(1, &[2, 3])));
        assert!(!holds(source(1, &[3])) && !holds(source(2, &[1, 2])));
    }
}
