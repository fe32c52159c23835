//! Clients that publish and wait for confirms.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use tokio::time::{Instant, sleep_until};

use super::OperationError;
use super::queues::{self, Place, Scribe};
use crate::client::amqp::{self, Nack, PublishResult, Session};
use crate::context::Context;

/// A publisher moves to another node after so many messages, on average, though nothing is wrong.
const MOVE_AFTER: u32 = 300;
/// The longest pause before a publisher tries a queue again that has not answered.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What publishers do.
#[derive(Debug, Clone)]
pub struct Publisher {
    /// The workload.
    pub workload: &'static str,
    /// The queues; each message goes to any one of them.
    pub queues: Vec<usize>,
    /// Messages without a reply at once.
    pub pipeline: usize,
    /// What a `basic.nack` of these queues says.
    pub nack: Nack,
}

/// What one client publishes: the same values for the same seed, however often it has to connect again.
#[derive(Debug)]
struct Script {
    /// Begins the values of its messages.
    client: u64,
    counter: u64,
    random: ChaCha8Rng,
    /// The queues that left a publish unanswered. Their outage lasts until their next confirm, so they get the next
    /// messages: otherwise the outage would include the time in which nobody tried them.
    unanswered: BTreeSet<usize>,
}

/// What a client does when its next turn comes.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// It moves on to another node.
    Move,
    /// It publishes a message to a queue.
    Publish { queue: usize, value: String },
}

impl Script {
    fn next(&mut self, queues: &[usize]) -> Step {
        if self.random.random_ratio(1, MOVE_AFTER) {
            return Step::Move;
        }
        self.counter += 1;
        let queue = queues[self.random.random_range(0..queues.len())];
        let queue = self.unanswered.pop_first().unwrap_or(queue);
        Step::Publish { queue, value: format!("{}-{}", self.client, self.counter) }
    }

    /// Notes what became of a publish, and returns whether that is known.
    fn observe(&mut self, queue: usize, result: &PublishResult) -> bool {
        if !result.is_known() {
            self.unanswered.insert(queue);
        }
        result.is_known()
    }

    fn pause(&self, usual: Duration) -> Duration {
        if self.unanswered.is_empty() { usual } else { usual.min(RETRY_PAUSE) }
    }
}

impl Publisher {
    /// One client, until clients are to stop.
    pub async fn run(&self, context: &Arc<Context>, slot: usize) {
        let stream = |what| context.streams.stream(&format!("{}/{slot}/{what}", self.workload));
        let mut script =
            Script { client: slot as u64, counter: 0, random: stream("messages"), unanswered: BTreeSet::new() };
        // When it publishes and where it connects follows from what happens, and draws from numbers of its own.
        let mut random = stream("course");
        let mut place = Place::new(slot);
        while !context.stop.is_cancelled() {
            let node = place.choose(context, &mut random);
            let Some(session) = queues::open(context, node).await else { continue };
            if session.confirm().await.is_err() {
                session.cut();
                continue;
            }
            let scribe = Scribe::new(context, self.workload, node);
            if self.publish(context, &scribe, &session, &mut script, &mut random).await {
                session.close().await;
            } else {
                session.cut();
            }
        }
    }

    /// Publishes until clients are to stop, until the client moves on, or until nobody knows what became of a message,
    /// and waits for all replies. Whether all is known.
    async fn publish(
        &self,
        context: &Context,
        scribe: &Scribe,
        session: &Session,
        script: &mut Script,
        random: &mut impl Rng,
    ) -> bool {
        let mut open = FuturesUnordered::new();
        let mut next = Instant::now() + script.pause(context.pause(random));
        let mut known = true;
        while known {
            tokio::select! {
                () = context.stop.cancelled() => break,
                Some((queue, result)) = open.next() => known &= script.observe(queue, &result),
                () = sleep_until(next), if open.len() < self.pipeline => {
                    let Step::Publish { queue, value } = script.next(&self.queues) else { break };
                    match self.send(context, scribe, session, queue, value).await {
                        Some(reply) => open.push(reply.map(move |result| (queue, result))),
                        None => {
                            script.unanswered.insert(queue);
                            known = false;
                        }
                    }
                    next = Instant::now() + script.pause(context.pause(random));
                }
            }
        }
        while let Some((queue, result)) = open.next().await {
            known &= script.observe(queue, &result);
        }
        known
    }

    /// Publishes one message. The future records its outcome and returns it. `None` if it could not be sent.
    async fn send<'a>(
        &'a self,
        context: &Context,
        scribe: &'a Scribe,
        session: &Session,
        queue: usize,
        value: String,
    ) -> Option<impl Future<Output = PublishResult> + use<'a>> {
        let limit = context.options.confirm_timeout();
        scribe.enqueue(queue, &value);
        match session.publish(&scribe.name_of(queue), &value, limit).await {
            Ok(confirm) => Some(async move {
                let outcome = amqp::outcome(confirm, self.nack, limit).await;
                scribe.enqueued(queue, &value, &outcome);
                outcome
            }),
            Err(error) => {
                scribe.enqueued(queue, &value, &PublishResult::Unknown(error.to_string()));
                None
            }
        }
    }

    /// Publishes one message to each queue by way of a node, as proof that it works.
    pub async fn probe(&self, context: &Arc<Context>, node: usize) -> Result<(), OperationError> {
        let session = context.connect(node).await?;
        session.confirm().await?;
        let scribe = Scribe::new(context, self.workload, node);
        for (counter, queue) in self.queues.iter().enumerate() {
            let value = format!("{}-{counter}", scribe.process);
            let has_arrived = match self.send(context, &scribe, &session, *queue, value).await {
                Some(reply) => reply.await.has_reached_queue(),
                None => false,
            };
            if !has_arrived {
                session.cut();
                return Err(OperationError::Unconfirmed { queue: scribe.name_of(*queue), node });
            }
        }
        session.close().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Streams;

    #[test]
    fn messages_follow_from_the_seed_and_the_client() {
        let messages = |seed, client| -> Vec<Step> {
            let random = Streams::new(seed).stream("queue/0/messages");
            let mut script = Script { client, counter: 0, random, unanswered: BTreeSet::new() };
            (0..2000).map(|_| script.next(&[0, 1, 2])).collect()
        };
        let first = messages(7, 0);
        assert_eq!(first, messages(7, 0));
        assert_ne!(first, messages(8, 0));
        assert_ne!(first, messages(7, 1));
        assert!(first.contains(&Step::Move) && first.len() == 2000);
    }

    #[test]
    fn queues_that_did_not_answer_are_tried_again_first_and_soon() {
        let random = Streams::new(7).stream("queue/0/messages");
        let mut script = Script { client: 0, counter: 0, random, unanswered: BTreeSet::new() };
        let queues: Vec<usize> = (0..100).collect();
        let usual = Duration::from_secs(2);
        assert!(script.observe(1, &PublishResult::Confirmed));
        assert!(!script.observe(42, &PublishResult::Unknown("connection reset".to_owned())));

        assert_eq!(script.pause(usual), RETRY_PAUSE);
        assert_eq!(script.next(&queues), Step::Publish { queue: 42, value: "0-1".to_owned() });
        assert_eq!(script.pause(usual), usual);
    }
}
