//! Reports the outcomes of publishes, as ranges.

use warren_broker::direct_reply::NO_QUEUE;
use warren_broker::session::confirms::{Cause, Failure, Token, UNREPORTED};
use warren_broker::session::{DroppedPublish, Outstanding};
use warren_proto::amqp10::{
    Accepted, DeliveryId, Disposition, Encode, Encoded, Rejected, Released, Role, Symbol, condition,
};

use super::incoming::Delivery;
use super::{Io, Link, LinkId, Session};
use crate::context::Context;
use crate::fault::Fault;

struct Unconfirmed {
    link: LinkId,
    /// `None` if the client has settled it and wants no outcome.
    id: Option<DeliveryId>,
    size: u32,
    /// Whether it is accepted even if it reaches no queue.
    is_for_topic: bool,
}

/// The publishes of a session whose outcome has not been sent.
#[derive(Default)]
pub struct Confirms {
    waiting: Outstanding<Unconfirmed>,
    bytes: usize,
    released: Vec<DeliveryId>,
    /// The links that have lost a pre-settled message, and have yet to be detached with the cause.
    dropped: Vec<(LinkId, DroppedPublish)>,
    /// The sender is a shovel, which has to learn of a message without a route even if it publishes to a topic.
    pub(super) is_for_shovel: bool,
}

impl Confirms {
    #[inline]
    pub fn track(&mut self, link: LinkId, delivery: Delivery, size: usize, is_for_topic: bool) -> Token {
        self.bytes += size;
        let id = (!delivery.settled).then_some(delivery.id);
        let number = self.waiting.push(Unconfirmed { link, id, size: size as u32, is_for_topic });
        if delivery.settled { number | UNREPORTED } else { number }
    }

    /// Records a message that was refused before it could be routed.
    pub fn release(&mut self, delivery: Delivery) {
        self.released.extend((!delivery.settled).then_some(delivery.id));
    }

    fn note_dropped(&mut self, token: Token, cause: &DroppedPublish) {
        if let Some(publish) = self.waiting.get_mut(token & !UNREPORTED)
            && !self.dropped.iter().any(|(link, _)| *link == publish.link)
        {
            self.dropped.push((publish.link, cause.clone()));
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn settled_by_sender(&mut self, disposition: &Disposition<'_>) {
        let first = disposition.first;
        let last = disposition.last.unwrap_or(disposition.first);
        // Skip the scan if the range ends before the oldest waiting publish. Some clients settle every delivery after
        // they have received its outcome.
        let oldest = self.waiting.get_mut(self.waiting.lowest()).and_then(|publish| publish.id);
        if !disposition.settled || oldest.is_some_and(|oldest| oldest.since(last) > 0) {
            return;
        }
        self.waiting.retain(0..=u64::MAX, |_, publish| {
            publish.id.take_if(|id| id.since(first) >= 0 && last.since(*id) >= 0);
            true
        });
    }
}

impl Session {
    pub(super) fn write_outcomes(&mut self, io: &mut Io) {
        let channel = self.channel;
        let resolved = self.queues.take_confirms().unwrap_or_default();
        for failures in resolved.failures.chunk_by(|a, b| (a.group, a.cause) == (b.group, b.cause)) {
            // The sender of a pre-settled message gets no outcome, so only a detach and the counters show the loss.
            let Failure { group, cause, .. } = failures[0];
            let presettled = failures.iter().map(|failure| failure.token).filter(|token| token & UNREPORTED != 0);
            self.cx.broker.sessions().count_dropped_for(group, cause, presettled.clone().count() as u64);
            if let Some(dropped) = DroppedPublish::of(self.cx.broker.router(), group, cause) {
                presettled.for_each(|token| self.confirms.note_dropped(token, &dropped));
            }

            let fault = rejection(&self.cx, &failures[0]);
            if fault.is_none() {
                // A topic's last subscriber may leave while a message is on its way.
                let of_topics = failures.iter().filter_map(|failure| {
                    self.confirms
                        .waiting
                        .get_mut(failure.token & !UNREPORTED)
                        .filter(|publish| publish.is_for_topic)?;
                    self.confirmed(failure.token)
                });
                write_dispositions(channel, of_topics, Accepted {}, io);
            }

            let ids = failures.iter().filter_map(|failure| self.confirmed(failure.token));
            match fault {
                Some(fault) => write_dispositions(channel, ids, Rejected { error: Some(fault.error()) }, io),
                None => write_dispositions(channel, ids, Released {}, io),
            }
        }
        let unroutable = resolved.unroutable.iter().filter_map(|message| self.confirmed(message.token?));
        write_dispositions(channel, unroutable, Released {}, io);
        write_dispositions(channel, self.confirms.released.drain(..), Released {}, io);
        write_dispositions(channel, resolved.acks.iter().filter_map(|token| self.confirmed(*token)), Accepted {}, io);
    }

    /// Detaches the links whose pre-settled messages the broker has given up.
    pub(super) fn detach_after_drops(&mut self, io: &mut Io) {
        while let Some((id, cause)) = self.confirms.dropped.pop() {
            if matches!(self.links.get(&id.handle), Some(Link::Incoming(link)) if link.id == id) {
                let detached = self.fail(id.handle, Fault::new(condition::PRECONDITION_FAILED, cause), io);
                debug_assert!(detached.is_ok(), "a new fault ends only its link");
            }
        }
    }

    /// Finishes a publish, once. Returns its id if the client waits for the outcome.
    #[inline]
    fn confirmed(&mut self, token: Token) -> Option<DeliveryId> {
        let publish = self.confirms.waiting.take(token & !UNREPORTED)?;
        self.confirms.bytes -= publish.size as usize;
        match self.links.get_mut(&publish.link.handle)? {
            Link::Incoming(link) if link.id == publish.link => {
                link.confirm(publish.size);
                link.note_if_low(&mut self.low_on_credit);
                publish.id
            }
            _ => None,
        }
    }
}

/// `None` if the message counts as unroutable.
fn rejection(cx: &Context, failure: &Failure) -> Option<Fault> {
    let (condition, reason, text) = match failure.cause {
        Cause::Deleted => return None,
        Cause::Full => (condition::RESOURCE_LIMIT_EXCEEDED, "maxlen", "has reached its maximum length"),
        Cause::TooLarge => (condition::RESOURCE_LIMIT_EXCEEDED, "too-large", "has a disk too small for the message"),
        Cause::Unavailable => (condition::PRECONDITION_FAILED, "unavailable", "is unavailable"),
    };
    let queue = cx.broker.metadata().queue_of_group(failure.group);
    let name = queue.as_ref().map_or("", |queue| &queue.name);
    // Shorten the queue's name in the description. The name is in the frame twice, and the client may limit frames to
    // 512 bytes.
    let fault = match failure.group {
        NO_QUEUE => Fault::new(condition, "this node knows no route, and reaches no majority"),
        _ => Fault::new(condition, format!("queue '{}' {text}", &name[..name.floor_char_boundary(64)])),
    };
    Some(fault.with_info(|info| {
        info.entry(Symbol("queue"), name);
        info.entry(Symbol("reason"), Symbol(reason));
    }))
}

/// Settles incoming deliveries.
pub fn write_dispositions(channel: u16, ids: impl IntoIterator<Item = DeliveryId>, outcome: impl Encode, io: &mut Io) {
    let mut state = None;
    for (first, last) in ranges(ids) {
        let state = state.get_or_insert_with(|| Encoded::new(&outcome)).value();
        io.send(channel, &Disposition { role: Role::Receiver, first, last, settled: true, state, batchable: false });
    }
}

/// Joins consecutive ids into the `first` and `last` of dispositions.
pub fn ranges(ids: impl IntoIterator<Item = DeliveryId>) -> impl Iterator<Item = (DeliveryId, Option<DeliveryId>)> {
    let mut ids = ids.into_iter().peekable();
    std::iter::from_fn(move || {
        let first = ids.next()?;
        Some((first, std::iter::successors(Some(first), |id| ids.next_if_eq(&id.plus(1))).skip(1).last()))
    })
}
