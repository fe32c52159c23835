//! Hands messages to their queues and collects the confirms.
//!
//! A *stream* here is the session's ordered stream of requests to one queue of any type. A *mailbox* is an MQTT QoS 0
//! queue, which never replies. A *put* is a publish by which an operator moves or restores a message. A publish is
//! *stranded* if its queue was deleted before it replied, or if it had no route on a node that was cut off. It is then
//! routed again, perhaps to a *successor*: a new queue of the same name.

pub mod confirms;
pub(super) mod dropped;
pub(super) mod fanout;
pub(super) mod mandatory;
mod oversize;
pub(super) mod qos0_publish;
mod reply_paths;
pub(super) mod reroute;
mod retries;

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;
use warren_raft::defect::Defect;
use warren_raft::meter::Meter;

use self::confirms::{Cause, Confirms, Resolved, Token, Unroutable};
use self::dropped::DroppedPublish;
use self::fanout::FanoutBacklog;
use self::qos0_publish::Mail;
use self::reply_paths::CongestedPaths;
use self::reroute::{Addressing, Stranded};
use self::retries::Retries;
use super::driver::Driver;
use super::driver::table::StreamTable;
use super::ordered::{OrderedStream, PendingPublish};
use super::report::Reporting;
use crate::body_id;
use crate::queue::put::is_put;
use crate::queue_rpc::protocol::QueuedMessage;
use crate::route::Route;
use crate::stats::ExchangeSlot;

/// What a publisher wants to hear about a message.
#[derive(Debug, Clone, Copy)]
pub struct PublishOptions {
    /// Reported with the outcome. Without one, the publish is neither confirmed nor rejected.
    pub token: Option<Token>,
    /// A message without a route is reported as unroutable, rather than dropped and confirmed.
    pub mandatory: bool,
}

/// The part of a session that follows each publish to its outcome.
///
/// Invariant: a publish without an outcome has a copy in a stream, in the backlog or among the stranded ones, so a
/// reply or a timeout will resolve it.
#[derive(Default)]
pub(super) struct Publishing {
    /// Publishes to many queues that have not been handed to all of their streams yet.
    backlog: Option<Box<FanoutBacklog>>,
    confirms: Confirms,
    /// The first dropped publish that the client has yet to hear of.
    dropped: Option<Box<DroppedPublish>>,
    mail: Mail,
    reply_paths: CongestedPaths,
    /// Publishes that wait for current metadata, to be routed again.
    stranded: Option<Box<Stranded>>,
    /// Set if the publisher retries what is refused.
    retries: Option<Box<Retries>>,
    /// The generation of the newest route that a client's message took.
    routed_at: u64,
    /// The sequence number of the next publish; `None` outside confirm mode.
    next_token: Option<NonZeroU64>,
}

impl Publishing {
    pub fn select_confirms(&mut self) {
        self.next_token.get_or_insert(NonZeroU64::MIN);
    }

    pub fn report_all_failures(&mut self) {
        self.confirms.all_failures = true;
    }

    pub fn expect_retries(&mut self, meter: &Meter) {
        self.report_all_failures();
        self.retries.get_or_insert_with(|| Box::new(Retries::new(meter)));
    }

    pub fn confirms_selected(&self) -> bool {
        self.next_token.is_some()
    }

    #[inline]
    pub fn next_token(&mut self) -> Option<Token> {
        let token = self.next_token?;
        self.next_token = Some(token.saturating_add(1));
        Some(token.get())
    }

    /// Stamps and [dispatches](Self::dispatch) a client's message. A retry goes only where it is still needed.
    #[inline]
    pub fn submit(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        route: &Route,
        mut message: QueuedMessage,
        options: PublishOptions,
    ) {
        // Look for an earlier attempt before stamping the message, because the stamps differ between attempts.
        let rest = self.retries.as_mut().and_then(|retries| retries.begin(options.token?, route, &message));
        route.stamp(&mut message);
        match &rest {
            Some(rest) if rest.is_empty() => {
                self.enqueue(driver, &[], message, Addressing::Direct, options.token, None)
            }
            _ => self.dispatch(driver, reporting, rest.as_ref().unwrap_or(route), message, options),
        }
    }

    /// Does all for a client's message that involves no queue: counts and traces it, returns it if it is mandatory and
    /// unroutable, and sends its direct replies. Returns the exchange for which its confirm counts.
    #[inline]
    pub fn announce(
        &mut self,
        driver: &Driver,
        reporting: &mut Reporting,
        route: &Route,
        message: &QueuedMessage,
        options: PublishOptions,
    ) -> Option<ExchangeSlot> {
        let exchange = reporting.count_publish(route, message.body.len(), options);
        if let Some(traced) = &route.traced {
            reporting.trace_publish(driver.router.metadata(), traced, route, message);
        }
        driver.router.history.record(&route.history, &message.head, &message.body);

        if route.is_empty() && route.in_doubt().is_none() {
            if options.mandatory {
                let container = [&message.head[..], &message.body[..]].concat().into();
                self.confirms.unroutable(Unroutable { token: options.token, container });
                return exchange;
            }
            reporting.symptoms.dropped(&driver.router.stats, route, &message.head);
        }

        for address in &route.replies {
            address.send(message, &driver.router);
            self.reply_paths.replied_to(driver, address.session.node);
        }
        exchange
    }

    /// [Announces](Self::announce) a client's message, and hands it to the queues of its route.
    pub fn dispatch(
        &mut self,
        driver: &mut Driver,
        reporting: &mut Reporting,
        route: &Route,
        message: QueuedMessage,
        options: PublishOptions,
    ) {
        let exchange = self.announce(driver, reporting, route, &message, options);
        if let Some(vhost) = route.in_doubt() {
            let addressing = Addressing::Routed { sole: true, mandatory: options.mandatory };
            let confirm = options.token.and_then(|token| self.confirms.track(token, 1, exchange));
            let publish = pending(driver, vhost, message, addressing, options.token, confirm);
            return self.strand_unrouted(vhost, publish);
        }
        if options.mandatory && route.is_empty() {
            return;
        }

        if route.generation > self.routed_at {
            // The routing has changed, so first reroute earlier publishes to deleted queues. This message may go to a
            // redeclared queue, and must not overtake them.
            self.routed_at = route.generation;
            self.strand_deleted(driver);
            self.reroute_to_successors(driver, &route.queues);
        }

        // If its queue turns out to be deleted, only a message without other destinations can take a whole new route.
        // Any other could arrive twice, or at a queue that the frontend has excluded (`narrowed`).
        let sole = route.queues.len() == 1 && route.replies.is_empty() && !route.narrowed;
        let addressing = if is_put(&message.head) {
            Addressing::Direct
        } else {
            Addressing::Routed { sole, mandatory: options.mandatory && route.replies.is_empty() }
        };
        self.enqueue(driver, &route.queues, message, addressing, options.token, exchange);
    }

    /// Starts tracking a message's confirm, and hands the message to its mailboxes and queues.
    pub fn enqueue(
        &mut self,
        driver: &mut Driver,
        targets: &[Arc<QueueTarget>],
        message: QueuedMessage,
        addressing: Addressing,
        token: Option<Token>,
        exchange: Option<ExchangeSlot>,
    ) {
        let queues = targets.len() - self.mail.add(targets, &message);
        let confirm = token.and_then(|token| self.confirms.track(token, queues as u32, exchange));
        if queues == 0 {
            return;
        }

        // The remaining targets are mailboxes, so the message has arrived somewhere even if all its queues are deleted.
        if queues < targets.len()
            && let Some(number) = confirm
        {
            self.confirms.add_targets(number, 0, true);
        }

        let publish = pending(driver, &targets[0].vhost, message, addressing, token, confirm);
        self.enqueue_at_all(driver, targets, publish);
    }

    /// Hands a message to those of `targets` that are no mailboxes.
    fn enqueue_at_all(&mut self, driver: &mut Driver, targets: &[Arc<QueueTarget>], mut publish: PendingPublish) {
        let mut others = targets.iter().filter(|target| !qos0_publish::is_mailbox(target));
        let Some(last) = others.next_back() else { return };
        body_id::assign(&mut publish.message, targets, &driver.router.flags);

        if self.needs_backlog(driver, targets.len()) {
            return self
                .backlog
                .get_or_insert_with(|| Box::new(FanoutBacklog::new()))
                .push(others.chain([last]), publish);
        }

        for target in others {
            self.enqueue_at(driver, target, publish.clone());
        }
        self.enqueue_at(driver, last, publish);
    }

    /// Appends a publish to one queue's stream, unless the stream refuses publishes.
    fn enqueue_at(&mut self, driver: &mut Driver, target: &Arc<QueueTarget>, mut publish: PendingPublish) {
        if driver.exceeded_size(target, publish.message.len()).is_some() {
            // A rejection has no cause in most protocols, and would only be retried.
            self.dropped = DroppedPublish::of(&driver.router, target.group, Cause::TooLarge).map(Box::new);
            return self.refuse(driver, publish.confirm, target.group, Cause::TooLarge);
        }

        let needs_confirm = publish.addressing == Addressing::Direct && !driver.options.skips_unavailable_qos0;
        let mut stream = driver.stream_to(target);
        if needs_confirm {
            stream.require_confirms();
        }

        if stream.is_decoupled() && !stream.is_closed() {
            if let Some(number) = publish.release_publisher() {
                self.confirms.ack(number);
            }
            if !driver.has_room_for_decoupled(target.group) {
                return self.refuse(driver, None, target.group, Cause::Unavailable);
            }
            stream = driver.stream_to(target);
        }

        match stream.refusal_of(&publish) {
            None => {
                stream.publish(publish);
                driver.note_gathered();
            }
            Some(Cause::Deleted) => self.strand(target, None, publish),
            Some(cause) => {
                let confirm = publish.confirm;
                if Defect::SendRefused.is_injected() {
                    stream.publish(PendingPublish { confirm: None, ..publish });
                }
                self.refuse(driver, confirm, target.group, cause);
            }
        }
    }

    /// Records that one queue has the publishes with these confirm numbers.
    pub fn confirm(&mut self, numbers: Range<u64>) {
        numbers.for_each(|number| self.confirms.ack(number));
    }

    /// Tells the publisher that a queue did not take its message. If it asked for no confirm, the publish is counted as
    /// dropped, and may have to [end its channel](Self::take_dropped).
    pub fn refuse(&mut self, driver: &Driver, confirm: Option<u64>, group: GroupId, cause: Cause) {
        if let Some(number) = confirm {
            return self.confirms.nack(number, group, cause);
        }
        driver.router.sessions().count_dropped_for(group, cause, 1);
        if self.dropped.is_none() {
            self.dropped = DroppedPublish::of(&driver.router, group, cause).map(Box::new);
        }
    }

    pub fn has_dropped(&self) -> bool {
        self.dropped.is_some()
    }

    #[inline]
    pub fn take_dropped(&mut self) -> Option<DroppedPublish> {
        self.dropped.take().map(|dropped| *dropped)
    }

    /// Whether the publisher should wait, for any reason.
    pub fn is_blocked(&self, driver: &Driver) -> bool {
        self.is_saturated(driver)
            || driver.is_over_budget()
            || self.stranded.as_ref().is_some_and(|stranded| stranded.is_full())
            || driver.streams.load().blocked > 0
    }

    /// Takes and counts the outcomes since the last call.
    pub fn take_confirms(&mut self, reporting: &mut Reporting) -> Option<Resolved> {
        let mut resolved = self.confirms.take()?;
        if let Some(retries) = &mut self.retries {
            retries.resolve(&mut resolved);
        }
        reporting.count_confirms(&mut self.confirms, &resolved);
        Some(resolved)
    }

    /// Whether no further publish fits before a flush.
    #[inline]
    pub fn is_saturated(&self, driver: &Driver) -> bool {
        self.is_saturated_for_all_queues(driver) || driver.holds_too_much()
    }

    /// Like [`Self::is_saturated`], but ignores the limit on publishes held for unreachable queues.
    #[inline]
    pub fn is_saturated_for_all_queues(&self, driver: &Driver) -> bool {
        driver.is_saturated() || self.mail.is_held_up() || self.reply_paths.is_held_up() || self.is_backlog_full()
    }

    /// Drops the outcomes so far, which a transaction does not report. Returns whether any was a rejection.
    pub fn discard_tokens(&mut self) -> bool {
        self.confirms.discard_tokens()
    }

    pub fn confirms(&self) -> &Confirms {
        &self.confirms
    }

    /// Whether some publishes have yet to be given to a stream.
    pub fn has_unplaced(&self) -> bool {
        self.stranded.is_some() || self.backlog.is_some()
    }

    /// Whether a later flush is needed, to hand publishes to their streams or to check a congested link again.
    pub fn needs_flush(&self) -> bool {
        self.has_unplaced() || self.mail.is_held_up() || self.reply_paths.is_held_up()
    }

    /// Stops waiting for the paths of direct replies, once nobody is left to slow down.
    pub fn forget_reply_paths(&mut self) {
        self.reply_paths = CongestedPaths::default();
    }

    /// The copies of messages, one for each queue, that have no reply.
    pub fn pending_copies(&self, streams: &StreamTable) -> usize {
        streams.load().publishes
            + self.backlog.as_ref().map_or(0, |backlog| backlog.copies())
            + self.stranded.as_ref().map_or(0, |stranded| stranded.len())
    }

    /// Takes a closed session's publishes, in order, for a queue that has certainly not received them. Nobody awaits
    /// their outcomes.
    pub fn take_unsent(&mut self, stream: &mut OrderedStream) -> Vec<PendingPublish> {
        let mut publishes: Vec<PendingPublish> = stream.take_unsent().collect();
        if let Some(backlog) = &mut self.backlog {
            backlog.take_share(stream.target().group, &mut publishes);
        }
        self.backlog.take_if(|backlog| backlog.is_empty());

        publishes.iter_mut().filter_map(|publish| publish.confirm.take()).for_each(|number| self.confirms.ack(number));
        publishes
    }

    /// Counts all copies without a reply as dropped, when a closed session gives up on them.
    pub fn count_abandoned(&self, driver: &Driver) {
        let sessions = driver.router.sessions();
        let in_streams = driver.streams.values().map(|stream| (stream.target().group, stream.pending().publishes()));
        for (group, copies) in in_streams.chain(self.backlog.iter().flat_map(|backlog| backlog.copies_by_queue())) {
            sessions.count_dropped_for(group, Cause::Unavailable, copies as u64);
        }
        sessions.count_dropped_publishes(self.stranded.as_ref().map_or(0, |stranded| stranded.len() as u64));
    }

    /// Sends the messages for mailboxes, and checks whether their links and the paths of direct replies have room.
    pub fn flush_unconfirmed(&mut self, driver: &Driver) {
        self.mail.flush(driver.router.queue_transport());
        self.reply_paths.review(driver);
    }

    /// Stops waiting for congested nodes, since no publisher is left to slow down.
    pub fn close(&mut self) {
        self.mail = Mail::default();
    }

    pub fn check_invariants(&self, streams: &StreamTable) {
        self.confirms.check_invariants();
        if let Some(backlog) = &self.backlog {
            backlog.check_invariants();
        }
        if let Some(stranded) = &self.stranded {
            stranded.check_invariants();
        }

        assert!(self.confirms.unresolved() <= self.pending_copies(streams), "a publish will never get an outcome");
    }
}

/// Makes a message ready to wait for its queues. `confirm` is the number under which its `token` is tracked.
#[inline]
fn pending(
    driver: &Driver,
    vhost: &Arc<str>,
    message: QueuedMessage,
    addressing: Addressing,
    token: Option<Token>,
    confirm: Option<u64>,
) -> PendingPublish {
    let charge = driver.router.sessions().budget().intake.charge(vhost, message.len());
    let awaits_restart =
        driver.options.waits_for_restarts || token.is_none_or(|token| token & confirms::UNREPORTED != 0);
    // A client's publish with an unreported token gets no confirm. A direct one is a handover from another queue, whose
    // copy is deleted on the reply.
    let needs_sync = token.is_some_and(|token| token & confirms::UNREPORTED == 0 || addressing == Addressing::Direct);
    PendingPublish { confirm, message, addressing, awaits_restart, needs_sync, charge }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::QueueKind;
    use warren_proto::ids::SessionRef;

    use super::*;
    use crate::session::fixtures::{GROUP, SESSION, publish, target};

    #[test]
    fn tokens_count_from_one_however_often_confirms_are_selected() {
        let mut publishing = Publishing::default();
        assert_eq!(publishing.next_token(), None);
        for token in 1..=2 {
            publishing.select_confirms();
            assert_eq!(publishing.next_token(), Some(token));
        }
    }

    #[test]
    fn a_late_confirm_resolves_only_the_stranded_publishes_that_it_names() {
        let mut publishing = Publishing::default();
        for seq in 1..=2 {
            let number = publishing.confirms.track(10 * seq, 1, None).unwrap();
            publishing.strand(&target(QueueKind::Quorum, GROUP), Some((SESSION, seq)), publish(number));
        }

        publishing.confirm_stranded(GROUP, SessionRef { id: 2, ..SESSION }, 1..=2);
        publishing.confirm_stranded(GROUP, SESSION, 1..=1);
        assert_eq!(publishing.take_confirms(&mut Reporting::default()).unwrap().acks, [10]);
        publishing.check_invariants(&StreamTable::default());
    }

    #[test]
    #[should_panic(expected = "never get an outcome")]
    fn a_publish_without_a_copy_fails_the_check() {
        let mut publishing = Publishing::default();
        publishing.confirms.track(1, 1, None);
        publishing.check_invariants(&StreamTable::default());
    }
}
