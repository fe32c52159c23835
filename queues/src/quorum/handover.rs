//! The quorum machine's side of a [handover](crate::handover).

use warren_proto::ids::Reference;

use super::Reply;
use super::command::Mode;
use super::config::Config;
use super::consumer::{Consumer, ENDLESS_TIMEOUT_MS, Kind, Lifecycle, TimeoutSource};
use super::effects::Effects;
use super::handling::Features;
use super::messages::{Gates, Message, When};
use super::mirror::{ClassicRules, Custody, Mirror, Promotion};
use super::state::{Meta, Queue};
use super::subscription::new_consumer;
use super::version::{MV4, OLDEST_SERVED};
use crate::checked_out::CheckedOut;
use crate::classic::{self, ConsumerTimeout, Entry};
use crate::handover::{Backlog, Clients, ConsumerRole, Copies, Flow, MovedConsumer, NotCopied};
use crate::outbox::{Letter, Outbox};
use crate::purges::RecentPurges;

impl Queue {
    /// The mirrored queue that goes on where a classic one has stopped. Its [encoded state](Self::encode_state) is what
    /// a group [imports](super::Mirroring::Import). Its dead letters follow with [`inherit_letters`](Self::inherit_letters).
    pub fn from_classic(
        machine: &classic::Machine,
        auto_delete: bool,
        purges: RecentPurges,
        copies: &mut Copies,
    ) -> Result<Queue, NotCopied> {
        let Clients { publishers, rejections, receipts, consumers, turns, allowance, last_key, last_active_ms } =
            machine.clients();
        let rules = ClassicRules::new(machine.config(), auto_delete);
        let applied = Reference(copies.last_new_id());
        let mut queue =
            Queue { applied, last_active_ms, purges, receipts, ..Queue::new(Config::mirrored(machine.config())) };
        queue.set_mirror(Mirror { custody: Custody::Imported, key_base: last_key, rejections, ..Mirror::new(rules) });
        queue.puts.allowance = allowance;

        // Bands cannot store the redelivered flag, so a marked message joins the requeued ones. Those are served first,
        // so all earlier messages of its priority join them too, to keep the order.
        let mut returned_below = [0; 256];
        for entry in machine.peek().filter(|entry| entry.redelivered) {
            returned_below[usize::from(entry.priority)] = entry.position + 1;
        }
        for entry in machine.peek() {
            let is_returned = entry.redelivered || entry.position < returned_below[usize::from(entry.priority)];
            queue.adopt_ready(copies.claim(entry)?, is_returned, rules);
        }
        queue.messages.sort_returns();

        for (session, next_seq) in publishers {
            queue.sessions.enqueuer_or_insert(session, &mut Effects::new()).next_seq = next_seq;
        }
        consumers.into_iter().try_for_each(|consumer| queue.adopt(consumer, copies))?;
        queue.consumers.schedule_all(&turns);

        if let Some((rules, keys)) = machine.keys() {
            let keys = keys.renumbered(|id| copies.new_id(id));
            // Raise the last applied reference to cover the renumbered keys. The decoder refuses a state with a
            // reference beyond its last command.
            queue.applied = queue.applied.max(keys.last_departed().unwrap_or_default());
            queue.messages.restore_gates(Gates::with_keys(rules, keys));
        }
        Ok(queue)
    }

    /// Takes over the dead letters of a classic queue: those in its host's `outbox`, of which none may have targets, and
    /// then those that are still in its machine.
    pub fn inherit_letters(
        &mut self,
        outbox: &Outbox,
        machine: &classic::Machine,
        copies: &mut Copies,
    ) -> Result<(), NotCopied> {
        debug_assert_eq!(outbox.routed_len(), 0, "a target may have a copy already");
        for letter in outbox.letters().cloned().chain(machine.untaken_letters()) {
            let position = copies.claim(letter.entry())?.position;
            self.outbox.push(Letter { position, ..letter });
        }
        if !self.outbox.is_empty() {
            self.outbox.copy_address(outbox);
        }
        Ok(())
    }

    /// Takes over the times at which a classic queue's messages arrived, since the log dates only their copies. The
    /// classic queue's node has run since `started_ms`. A group below version 11 must import the state
    /// [without these times](Self::without_arrivals).
    pub fn inherit_arrivals(&mut self, machine: &classic::Machine, started_ms: u64, copies: &Copies) {
        if let Some(mirror) = &mut self.mirror {
            mirror.arrivals = machine.arrivals.renumbered(copies, started_ms);
            mirror.last_copy = Reference(copies.last_new_id());
        }
    }

    fn adopt_ready(&mut self, entry: Entry, is_returned: bool, rules: ClassicRules) {
        if is_returned {
            return self.messages.push_returned(message_of(entry));
        }
        let band = rules.band(Some(entry.priority));
        let reference = Reference(entry.position);
        self.messages.enqueue(band, MV4, reference, entry.body_size, entry.delivery_count, expiry_of(entry));
    }

    fn adopt(&mut self, moved: MovedConsumer, copies: &mut Copies) -> Result<(), NotCopied> {
        let default_ms = moved.timeout.default_ms.unwrap_or(ENDLESS_TIMEOUT_MS);
        let timeout_ms = moved.timeout.own_ms.or(self.config.consumer_timeout_ms).unwrap_or(default_ms);
        let held = moved.held.into_iter().map(|(msg_id, entry, since_ms)| {
            let deadline = When::at(since_ms.saturating_add(timeout_ms));
            let message = Message { deadline, ..message_of(copies.claim(entry)?) };
            self.messages.restore_held(&message);
            Ok((msg_id, message))
        });

        let mut consumer = Consumer {
            meta: moved.meta,
            withholding: moved.withholding,
            suspected: moved.cut_off.then_some(self.last_active_ms),
            timeout_ms: Some(timeout_ms),
            timeout_source: TimeoutSource::new(OLDEST_SERVED, moved.timeout.own_ms, Some(default_ms)),
            held: CheckedOut::restore(moved.next_msg_id, held.collect::<Result<_, _>>()?),
            ..new_consumer(moved.key, &moved.id, Kind::Subscription, Mode::SimplePrefetch(0))
        };
        consumer.common.priority = moved.priority;

        match moved.flow {
            Flow::Prefetch(prefetch) => consumer.mode = Mode::SimplePrefetch(prefetch),
            Flow::Unlimited { unsent } => consumer.unsent = Some(unsent),
            Flow::Credit { credit, delivery_count } => {
                consumer.mode = Mode::Credited { initial_delivery_count: 0 };
                (consumer.granted, consumer.delivery_count) = (credit, delivery_count);
            }
        }
        match moved.role {
            ConsumerRole::Served => {}
            ConsumerRole::Exclusive => self.mirror.iter_mut().for_each(|mirror| mirror.exclusive = Some(moved.key)),
            ConsumerRole::Waiting => consumer.waiting = true,
            ConsumerRole::Cancelled => consumer.lifecycle = Lifecycle::Cancelled,
            ConsumerRole::Dequeue => consumer.kind = Kind::Dequeue,
        }

        self.sessions.consumer_added(moved.id.session, &mut Effects::new());
        // The leader reports a node's return only for the sessions that the queue believes to be cut off.
        if let Some(session) = self.sessions.get_mut(moved.id.session) {
            session.suspected |= moved.cut_off;
        }
        self.consumers.insert(consumer);
        Ok(())
    }

    /// Replaces the queue's state with that of a converted classic queue. Until now the queue held the copied messages
    /// as ordinary ones, which kept their log entries alive.
    pub(super) fn import(&mut self, meta: &Meta, state: &[u8]) -> Reply {
        let fits = |new: &Queue| self.mirror.is_none() && new.applied < meta.reference;
        let Some(new) = Queue::decode_state(state).ok().filter(fits) else { return Reply::Unsupported };

        let old = std::mem::replace(self, Queue { applied: meta.reference, version: meta.version, ..new });
        if let Some(mirror) = &mut self.mirror {
            // Clear the position of the last promotion, so that an election before the import does not count as a
            // failover of the queue.
            mirror.promotion = mirror.promotion_at(meta).map(|last| Promotion { at: Reference::default(), ..last });
        }

        // Keep the features, so that a paused queue stays paused across the import.
        if old.features() != Features::default() {
            self.messages.set_features(meta, old.features());
        }
        self.messages.reclaimed(state.len() as u64 + old.overview().bytes.saturating_sub(self.overview().bytes));
        Reply::Ok
    }

    pub(super) fn release(&mut self) -> Reply {
        let Some(rules) = self.classic_rules() else { return Reply::Unsupported };
        *self = Queue { applied: self.applied, ..Queue::new(Config::default()) };
        self.set_mirror(Mirror { custody: Custody::Released, ..Mirror::new(rules) });
        Reply::Ok
    }

    /// The ready, unacknowledged and dead messages of a mirrored queue, from a reference on.
    pub fn backlog(&self, from: u64) -> Backlog {
        let held = self.consumers.iter().flat_map(|consumer| consumer.held.iter());
        let letters = self.outbox.letters().map(Letter::entry);
        Backlog::new(letters.chain(held.map(|(_, message)| entry_of(message))).chain(self.ready_entries()), from)
    }

    fn ready_entries(&self) -> impl Iterator<Item = Entry> {
        let max_priority = self.classic_rules().map_or(0, |rules| rules.max_priority);
        let fresh = self.messages.bands().iter().flat_map(move |(band, fifo)| {
            fifo.iter().map(move |message| Entry { priority: band.min(max_priority), ..entry_of(&message) })
        });
        self.messages.returns().iter().map(entry_of).chain(fresh)
    }

    /// The classic queue that goes on where this mirrored one has stopped. `next_position` is above those of all
    /// copies. No dead letter may have targets.
    pub fn to_classic(
        &self,
        now_ms: u64,
        config: classic::Config,
        next_position: u64,
        copies: &mut Copies,
    ) -> Result<(classic::Machine, RecentPurges), NotCopied> {
        let clients = Clients {
            publishers: self.sessions.publishers().collect(),
            rejections: self.mirror.as_ref().map(|mirror| mirror.rejections.clone()).unwrap_or_default(),
            receipts: self.receipts.clone(),
            consumers: self.consumers.iter().map(|consumer| self.moved(consumer, now_ms)).collect(),
            turns: self.consumers.service().iter().map(|(_, key)| key).collect(),
            allowance: self.puts.allowance,
            last_key: self.key_at(self.applied).0,
            last_active_ms: self.last_active_ms,
        };
        let mut machine = classic::Machine::take_over((config, next_position), self.ready_entries(), clients, copies)?;
        machine.drops = self.drops;
        if let Some(mirror) = &self.mirror {
            machine.arrivals = mirror.arrivals.renumbered(copies, now_ms);
        }

        // A classic machine sends its letters where its configuration says, so without an exchange it can take none.
        for letter in self.outbox.letters() {
            if machine.config().dead_letter.is_none() {
                return Err(NotCopied { id: letter.position });
            }
            machine.inherit_letter(letter.reason, copies.claim(letter.entry())?);
        }

        if let Some((rules, gates)) = self.features().deduplication.zip(self.messages.gates()) {
            machine.inherit_keys(rules, gates.keys.renumbered(|id| copies.new_id(id)));
        }
        Ok((machine, self.purges.clone()))
    }

    fn moved(&self, consumer: &Consumer, now_ms: u64) -> MovedConsumer {
        let since_ms = |message: &Message| match (message.deadline.get(), consumer.timeout_ms) {
            (Some(deadline), Some(timeout_ms)) => deadline.saturating_sub(timeout_ms),
            _ => now_ms,
        };

        MovedConsumer {
            id: consumer.common.id.clone(),
            key: consumer.common.key,
            priority: consumer.common.priority,
            meta: consumer.meta.clone(),
            role: match consumer.kind {
                Kind::Dequeue => ConsumerRole::Dequeue,
                // Hand over a timed-out consumer as cancelled, because a classic queue cancels consumers that time out.
                _ if consumer.lifecycle == Lifecycle::Cancelled || !consumer.timed_out.is_empty() => {
                    ConsumerRole::Cancelled
                }
                _ if consumer.waiting || consumer.lifecycle == Lifecycle::Quiescing => ConsumerRole::Waiting,
                _ if self.exclusive_consumer() == Some(consumer.common.key) => ConsumerRole::Exclusive,
                _ => ConsumerRole::Served,
            },
            flow: match (consumer.mode, consumer.unsent) {
                (Mode::Credited { .. }, _) => {
                    Flow::Credit { credit: consumer.granted, delivery_count: consumer.delivery_count }
                }
                (Mode::SimplePrefetch(_), Some(_)) => Flow::Unlimited { unsent: consumer.in_flight() },
                (Mode::SimplePrefetch(prefetch), None) => Flow::Prefetch(prefetch),
            },
            withholding: consumer.withholding,
            cut_off: consumer.suspected.is_some() && consumer.held.is_empty(),
            timeout: match consumer.timeout_source {
                TimeoutSource::Fixed => ConsumerTimeout { own_ms: consumer.timeout_ms, default_ms: None },
                TimeoutSource::Queue { default_ms } => {
                    ConsumerTimeout { own_ms: None, default_ms: default_ms.filter(|ms| *ms != ENDLESS_TIMEOUT_MS) }
                }
            },
            next_msg_id: consumer.held.next_id(),
            held: consumer
                .held
                .iter()
                .map(|(msg_id, message)| (msg_id, entry_of(message), since_ms(message)))
                .collect(),
        }
    }
}

fn expiry_of(entry: Entry) -> When {
    When::from(Some(entry.expires_at_ms).filter(|at| *at != Entry::NEVER))
}

fn message_of(entry: Entry) -> Message {
    let fresh = Message::fresh(Reference(entry.position), entry.body_size, entry.delivery_count, expiry_of(entry));
    Message { acquired_count: entry.redelivered.into(), ..fresh }.with_priority(entry.priority)
}

/// Converts a message to a classic entry. The head size and durability are left unset, because a quorum queue does not
/// track them.
fn entry_of(message: &Message) -> Entry {
    Entry {
        position: message.reference.0,
        expires_at_ms: message.expiry.get().unwrap_or(Entry::NEVER),
        body_size: message.size,
        delivery_count: message.total_delivery_count(),
        priority: message.priority(),
        redelivered: message.acquired_count > 0,
        ..Entry::default()
    }
}
