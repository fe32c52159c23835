//! The form in which a message goes back to the upstream. The rules are those of a transfer.

use std::collections::BTreeMap;

use bytes::BytesMut;
use warren_broker::moves::queue_config;
use warren_client::amqp091::Error::ChannelClosed;
use warren_client::republish::{self, Publish, RETURN_EXCHANGE, SMALL_BODY};
use warren_metastore::projections::QueueTarget;
use warren_proto::amqp091::{EXACT_PUTS, ExchangeDeclare, Original, PUT_EXCHANGE, PutTerms};
use warren_proto::message::{DeliveryCounts, Message};

use crate::end::End;
use crate::end::topology::{bind, short};
use crate::error::{Error, Result};
use crate::job::hash;
use crate::worker::Worker;

/// The most values of `user_id` whose acceptance a link remembers.
const MAX_USERS: usize = 256;

/// How messages get into the upstream's queue.
enum Entry {
    /// The upstream is a Warren, and stores them as they are.
    Put,
    /// Through this fanout exchange, which keeps their routing keys.
    Exchange(String),
    /// Through the default exchange, since the user may not declare another one.
    Direct,
}

/// A message as it is published.
pub struct Outgoing {
    pub message: Message,
    /// Set if the upstream may refuse the message by closing the channel. Such a message is sent alone, since a close
    /// would lose the confirms of earlier messages, and they would be sent twice.
    pub trial: Option<Trial>,
}

/// What the upstream has not accepted before.
pub struct Trial {
    user_id: Option<String>,
    body_size: usize,
}

/// What a link knows of the messages that its upstream takes.
pub struct Rules {
    queue: String,
    entry: Entry,
    frame_max: u32,
    dead_letters: bool,
    needs_keys: bool,
    allows_changes: bool,
    largest_accepted: usize,
    /// Whether the upstream accepts a `user_id`, for those that were tried.
    users: BTreeMap<String, bool>,
}

impl Rules {
    pub fn new(queue: &str) -> Self {
        Rules {
            queue: queue.to_owned(),
            entry: Entry::Direct,
            frame_max: 0,
            dead_letters: false,
            needs_keys: false,
            allows_changes: false,
            largest_accepted: SMALL_BODY,
            users: BTreeMap::new(),
        }
    }

    /// Finds the best way into the upstream's queue, on a new channel that does not publish yet.
    pub async fn negotiate(&mut self, upstream: &mut dyn End, frame_max: u32) -> Result {
        let fanout =
            |name: &str| ExchangeDeclare { exchange: short(name), kind: short("fanout"), ..Default::default() };
        self.frame_max = frame_max;

        if upstream.server_properties().get("warren_version").is_some() {
            let offer = ExchangeDeclare { passive: true, ..fanout(EXACT_PUTS) };
            match upstream.apply(vec![offer.into()]).await {
                Ok(_) => {
                    self.entry = Entry::Put;
                    return Ok(());
                }
                Err(Error::Amqp091(ChannelClosed(403 | 404 | 406, _))) => {}
                Err(error) => return Err(error),
            }
        }

        // The exchange goes with its queue, or when the cutover removes its links.
        let name = format!("{RETURN_EXCHANGE}{:016x}", hash(0, self.queue.as_bytes()));
        let declare = ExchangeDeclare { auto_delete: true, ..fanout(&name) };
        self.entry = match upstream.apply(vec![declare.into(), bind(&name, "", &self.queue)]).await {
            Ok(_) => Entry::Exchange(name),
            Err(Error::Amqp091(ChannelClosed(403, _))) => Entry::Direct,
            Err(error) => return Err(error),
        };
        Ok(())
    }

    /// Reads the settings that can change while the link runs.
    pub fn refresh(&mut self, worker: &Worker, queue: &QueueTarget) {
        let dead_letter = queue_config(&worker.broker, queue).dead_letter;
        self.dead_letters = dead_letter.is_some();
        self.needs_keys =
            dead_letter.is_some_and(|route| route.routing_key.is_none()) || republish::is_subscription(&self.queue);
        self.allows_changes = worker.signals.options().allows_changes;
    }

    /// Fails if the message has to stay.
    pub fn prepare(&self, message: Message, is_redelivery: bool) -> Result<Outgoing> {
        let (publish, message) = match &self.entry {
            Entry::Put => (self.as_put(&message, is_redelivery), message),
            Entry::Exchange(_) | Entry::Direct => {
                let message = message.into_amqp091();
                (self.as_publish(&message)?, message)
            }
        };
        let Publish { exchange, routing_key, properties, user_id } = publish;
        if !republish::fits_frame(&properties, self.frame_max) {
            return Err(Error::Unsupported("headers as large as those of the next message"));
        }

        let body_size = message.body_size();
        let user_id = user_id.filter(|user| !self.users.contains_key(user));
        let is_untried = user_id.is_some() || body_size > self.largest_accepted;
        Ok(Outgoing {
            message: Message::new(&mut BytesMut::new(), &exchange, &routing_key, &properties, message.body().clone()),
            trial: is_untried.then_some(Trial { user_id, body_size }),
        })
    }

    fn as_put(&self, message: &Message, is_redelivery: bool) -> Publish {
        let stored = if is_redelivery { message.redelivered_in(&self.queue) } else { message.clone() };
        let terms =
            PutTerms { head: Some(stored.head().clone()), delivery_count: is_redelivery.into(), ..PutTerms::default() };
        let mut envelope = BytesMut::new();
        terms.write(None, &mut envelope);
        Publish {
            exchange: PUT_EXCHANGE.to_owned(),
            routing_key: self.queue.as_bytes().to_vec(),
            properties: envelope.freeze(),
            user_id: None,
        }
    }

    fn as_publish(&self, message: &Message) -> Result<Publish> {
        let route = republish::Route {
            queue: &self.queue,
            exchange: if let Entry::Exchange(name) = &self.entry { Some(name.as_str()) } else { None },
            dead_letters: self.dead_letters,
            needs_keys: self.needs_keys,
            allows_changes: self.allows_changes,
        };
        let mut properties = BytesMut::new();
        message.write_delivered_properties(DeliveryCounts::default(), &mut properties);
        let original =
            Original { exchange: message.exchange(), routing_key: message.routing_key(), properties: &properties };
        Ok(route.prepare(original, |user| self.users.get(user) == Some(&false))?)
    }

    pub fn note_accepted(&mut self, trial: Trial) {
        self.largest_accepted = self.largest_accepted.max(trial.body_size);
        if let Some(user) = trial.user_id {
            self.note_user(user, true);
        }
    }

    /// Notes why a trial has failed. Returns whether the upstream has refused the message's `user_id`.
    pub fn note_failed(&mut self, trial: Trial, error: &Error) -> bool {
        // RabbitMQ gives every refusal of a message the code 406. Only its text says which.
        let is_about_user = matches!(error, Error::Amqp091(ChannelClosed(406, text)) if text.contains("user_id"));
        let Some(user) = trial.user_id.filter(|_| is_about_user) else { return false };
        self.note_user(user, false);
        true
    }

    fn note_user(&mut self, user: String, is_accepted: bool) {
        if self.users.len() >= MAX_USERS {
            self.users.clear();
        }
        self.users.insert(user, is_accepted);
    }

    /// Forgets the results of all trials, since the upstream's limits and its user's tags can change.
    pub fn forget_trials(&mut self) {
        self.largest_accepted = SMALL_BODY;
        self.users.clear();
    }
}
