//! Tells which publishes an AMQP 0-9-1 broker has returned.
//!
//! A return has no sequence number. It has the message, and comes before the confirm of that message. So a confirm
//! counts as a return if an equal message has come back. Of two equal messages that may pick the wrong one, which makes
//! no difference: one of them is kept.
//!
//! A broker's interceptors may change the properties, so that a returned message equals none that was sent. Then every
//! message that it could be counts as returned. That may repeat a message, and loses none.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::BytesMut;
use warren_proto::amqp091::{BasicReturn, Content, FieldTable, PropertiesRef};
use warren_proto::message::{DeliveryCounts, Message};

use super::Event;

type Returned = Content<BasicReturn>;

struct Sent {
    message: Message,
    may_be_returned: bool,
}

#[derive(Default)]
pub struct Returns {
    /// By sequence number.
    unconfirmed: BTreeMap<u64, Sent>,
    /// Returned messages that equal an unconfirmed one, oldest first.
    returned: VecDeque<Returned>,
}

impl Returns {
    pub fn note_sent(&mut self, sequence: u64, message: Message) {
        self.unconfirmed.insert(sequence, Sent { message, may_be_returned: false });
    }

    pub fn note_returned(&mut self, returned: Returned) {
        if self.unconfirmed.values().any(|sent| is_equal(&sent.message, &returned)) {
            self.returned.push_back(returned);
            return;
        }

        // Take the candidates of the strictest test that any message passes.
        let headers = routing_headers(&returned.properties);
        let has_headers = |message: &Message| {
            let own = routing_headers(&properties(message));
            own.len() == headers.len() && own.iter().all(|(name, value)| headers.get(name) == Some(value))
        };
        let tests: [&dyn Fn(&Message) -> bool; 3] = [
            &|message| is_similar(message, &returned) && has_headers(message),
            &|message| is_similar(message, &returned),
            &|_| true,
        ];
        for test in tests {
            let mut is_found = false;
            for sent in self.unconfirmed.values_mut().filter(|sent| test(&sent.message)) {
                sent.may_be_returned = true;
                is_found = true;
            }
            if is_found {
                return;
            }
        }
    }

    /// Appends the outcomes of the publishes that the broker has acknowledged.
    pub fn confirm(&mut self, range: RangeInclusive<u64>, events: &mut Vec<Event>) {
        for (sequence, sent) in self.unconfirmed.extract_if(range.clone(), |_, _| true) {
            let equal = self.returned.iter().position(|returned| is_equal(&sent.message, returned));
            if equal.and_then(|index| self.returned.remove(index)).is_some() || sent.may_be_returned {
                events.push(Event::Unroutable(sequence..=sequence));
            }
        }
        // This covers only the rest, since a publish has one outcome.
        events.push(Event::Confirmed(range));
    }

    pub fn reject(&mut self, range: RangeInclusive<u64>) {
        self.unconfirmed.extract_if(range, |_, _| true).for_each(drop);
    }
}

fn properties(message: &Message) -> BytesMut {
    let mut block = BytesMut::new();
    message.write_delivered_properties(DeliveryCounts::default(), &mut block);
    block
}

/// Whether all but the properties are equal.
fn is_similar(message: &Message, returned: &Returned) -> bool {
    message.routing_key() == returned.method.routing_key.as_bytes()
        && *message.body() == returned.body
        && message.exchange() == &*returned.method.exchange
}

fn is_equal(message: &Message, returned: &Returned) -> bool {
    is_similar(message, returned) && properties(message) == returned.properties
}

/// The headers of a property block, without those that brokers set or remove.
fn routing_headers(block: &[u8]) -> FieldTable {
    let properties = PropertiesRef::locate(block).and_then(|properties| properties.to_properties());
    let mut headers = properties.ok().and_then(|properties| properties.headers).unwrap_or_default();
    for name in ["BCC", "timestamp_in_ms", "x-routed-by"] {
        headers.remove(name);
    }
    headers
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use warren_proto::amqp091::{Properties, ShortStr};

    use super::*;

    const BODY: Bytes = Bytes::from_static(b"body");

    fn block(headers: FieldTable) -> Bytes {
        Bytes::copy_from_slice(&Properties { headers: Some(headers), ..Properties::default() }.to_bytes())
    }

    fn region(name: &str) -> FieldTable {
        FieldTable::new().with("region", name)
    }

    /// Messages that differ only in a header.
    fn sent(regions: &[&str]) -> Returns {
        let mut returns = Returns::default();
        for (sequence, name) in (1..).zip(regions) {
            returns.note_sent(sequence, Message::new(&mut BytesMut::new(), "x", b"k", &block(region(name)), BODY));
        }
        returns
    }

    fn back(headers: FieldTable) -> Returned {
        let exchange = ShortStr::from_static("x");
        let method = BasicReturn { exchange, routing_key: ShortStr::from_static("k"), ..Default::default() };
        Content { method, properties: block(headers), body: BODY }
    }

    fn unroutable(returns: &mut Returns, range: RangeInclusive<u64>) -> Vec<u64> {
        let mut events = Vec::new();
        returns.confirm(range, &mut events);
        let sequence = |event| if let Event::Unroutable(range) = event { Some(*range.start()) } else { None };
        events.into_iter().filter_map(sequence).collect()
    }

    #[test]
    fn each_return_stands_for_one_equal_message() {
        let mut returns = sent(&["eu", "us", "us"]);
        returns.note_returned(back(region("us")));
        assert_eq!(unroutable(&mut returns, 0..=3), [2]);
    }

    #[test]
    fn a_rejected_message_does_not_use_up_the_return_of_an_equal_one() {
        let mut returns = sent(&["us", "us"]);
        returns.note_returned(back(region("us")));
        returns.reject(1..=1);
        assert_eq!(unroutable(&mut returns, 2..=2), [2]);
    }

    #[test]
    fn a_changed_message_stands_for_all_that_it_could_be() {
        let mut returns = sent(&["eu", "us"]);
        returns.note_returned(back(region("us").with("timestamp_in_ms", 7_i64)));
        assert_eq!(unroutable(&mut returns, 0..=2), [2]);

        let mut returns = sent(&["eu", "us"]);
        returns.note_returned(back(region("us").with("unknown", true)));
        assert_eq!(unroutable(&mut returns, 0..=2), [1, 2]);
    }
}
