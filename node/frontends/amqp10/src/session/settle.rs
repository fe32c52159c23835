//! Applies a consumer's outcomes (section 3.4).

use std::ops::RangeInclusive;

use bytes::Bytes;
use warren_broker::Settlement;
use warren_broker::queue_rpc::protocol::Modification;
use warren_proto::amqp10::{
    Decode, DeliveryId, DeliveryState, Disposition, Encoded, Modified, Released, Role, Value, check_annotations,
};

use super::confirms::ranges;
use super::windows::delivery_id;
use super::{Io, Link, Session};
use crate::fault::Fault;

impl Session {
    pub(super) fn settle(&mut self, disposition: &Disposition<'_>, io: &mut Io) -> Result<(), Fault> {
        let state = Option::<DeliveryState<'_>>::decode(disposition.state).map_err(Fault::invalid)?;
        let settlement = match state {
            None | Some(DeliveryState::Received) if !disposition.settled => return Ok(()),
            // Released is the default outcome of every link.
            None | Some(DeliveryState::Received | DeliveryState::Released) => Settlement::Requeue { failed: false },
            Some(DeliveryState::Accepted) => Settlement::Ack,
            Some(DeliveryState::Rejected) => Settlement::Discard { failed: true },
            Some(DeliveryState::Modified(m)) if m.undeliverable_here => {
                Settlement::Discard { failed: m.delivery_failed }
            }
            Some(DeliveryState::Modified(m)) => Settlement::Requeue { failed: m.delivery_failed },
        };
        let modification = match state {
            Some(DeliveryState::Modified(m)) if !m.message_annotations.is_empty() => {
                self.check_token(m.message_annotations)?;
                Some(modification(&m)?)
            }
            _ => None,
        };

        let unsettled = &mut self.windows.unsettled;
        let numbers =
            numbers(disposition.first, disposition.last.unwrap_or(disposition.first), unsettled.next_number());
        let mut modified = Vec::new();
        unsettled.retain(numbers, |_, delivery| {
            if delivery.timed_out
                && let Some(Link::Outgoing(link)) = self.links.get_mut(&delivery.handle)
            {
                link.timed_out -= 1;
            }
            match modification {
                Some(_) => modified.push(delivery.tag),
                None => _ = self.queues.settle(delivery.tag, false, settlement),
            }
            false
        });
        if let Some(modification) = modification {
            self.queues.modify(&modified, &modification);
        }

        if !disposition.settled {
            io.send(self.channel, &Disposition { role: Role::Sender, settled: true, ..*disposition });
        }
        Ok(())
    }

    /// The highest delivery tag that a disposition would settle, or 0.
    pub fn last_settled_tag(&mut self, disposition: &Disposition<'_>) -> u64 {
        let unsettled = &mut self.windows.unsettled;
        let numbers =
            numbers(disposition.first, disposition.last.unwrap_or(disposition.first), unsettled.next_number());
        let mut last = 0;
        unsettled.retain(numbers, |_, delivery| {
            last = delivery.tag.max(last);
            true
        });
        last
    }

    /// Whether the session has a consumer or an unsettled delivery.
    pub fn is_consuming(&self) -> bool {
        self.queues.is_consuming()
    }

    /// Cancels all consumers, and requeues the deliveries whose tags are above `last_kept`.
    pub fn release_consumers(&mut self, last_kept: u64) -> bool {
        self.queues.release_consumers(last_kept);
        self.queues.consumer_count() == 0
    }

    /// Tells the client of deliveries that their queue took back after the consumer timeout. `tags` ascend.
    pub(super) fn report_released(&mut self, tags: &[u64], io: &mut Io) {
        let mut ids = Vec::new();
        let state = Encoded::new(Released {});
        self.windows.unsettled.retain(0..=u64::MAX, |number, delivery| {
            if !delivery.timed_out
                && tags.binary_search(&delivery.tag).is_ok()
                && let Some(Link::Outgoing(link)) = self.links.get_mut(&delivery.handle)
            {
                delivery.timed_out = true;
                link.timed_out += 1;
                ids.push(delivery_id(number));
            }
            true
        });
        for (first, last) in ranges(ids) {
            io.send(
                self.channel,
                &Disposition { role: Role::Sender, first, last, state: state.value(), ..Disposition::default() },
            );
        }
    }
}

/// The delivery numbers for a range of ids, which wrap around: those nearest to the `next` number.
fn numbers(first: DeliveryId, last: DeliveryId, next: u64) -> RangeInclusive<u64> {
    let start = i64::from(first.since(delivery_id(next)));
    next.saturating_add_signed(start)..=next.saturating_add_signed(start + i64::from(last.since(first)))
}

fn modification(modified: &Modified<'_>) -> Result<Modification, Fault> {
    let annotations = modified.message_annotations;
    check_annotations(annotations).map_err(Fault::invalid)?;
    let encode = |(name, value): (&str, Value<'_>)| (Bytes::from(name.to_owned()), Encoded::new(value).into_bytes());
    Ok(Modification {
        failed: modified.delivery_failed,
        undeliverable_here: modified.undeliverable_here,
        deliver_at_ms: annotations.get("x-opt-delivery-time").and_then(|time| match time {
            Value::Timestamp(ms) => ms.try_into().ok(),
            other => other.as_int()?.try_into().ok(),
        }),
        annotations: annotations.named().map(encode).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_ids_may_cross_the_end_of_the_sequence() {
        let first = DeliveryId(u32::MAX - 1);
        let last = DeliveryId(1);
        let wrap = 1 << 32;
        assert_eq!(numbers(first, last, wrap + 10), wrap - 1..=wrap + 2);
        assert_eq!(numbers(first, last, 10), 0..=2);
        assert!(numbers(last, first, wrap + 10).is_empty());
    }
}
