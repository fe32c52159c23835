//! Paces the metadata writes of one virtual host's clients, which may all need them at once after a network outage.
//!
//! Clients wait in lines, each of which lets a fixed number go ahead. Waiting costs no work, and a connection whose
//! client is back leaves its line, because its successor waits for it. So the [mergers](Merger) behind the lines never
//! hold more than a few commits' worth of writes.

mod merger;

use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit};

pub use merger::{Kind, Merger};

use crate::service::Mqtt;

/// Connections that claim their client identifier at a time. Each can take a predecessor out of its line.
const OPENING: usize = 128;
/// Sessions that end at a time, and sessions that expire at a time.
const ENDING: usize = 128;

/// The lines and mergers of one virtual host on this node.
pub struct Writes {
    /// For clients that have logged in, and have yet to get their CONNACK.
    pub opening: WaitingLine,
    /// For connections that end.
    pub closing: WaitingLine,
    /// For delayed wills and sessions that expire.
    pub expiring: WaitingLine,
    /// For open connections that change their sessions.
    pub changing: WaitingLine,
    /// For open connections with retained publishes. They give up sooner without a majority, so they must not wait
    /// behind changes of sessions.
    pub retaining: WaitingLine,
    pub sessions: Arc<Merger>,
    pub retained: Arc<Merger>,
}

/// Gives out a fixed number of turns, in order of arrival.
pub struct WaitingLine(Semaphore);

/// Lets the next in line go ahead when it is dropped. `None` goes ahead without a turn.
pub type Turn<'a> = Option<SemaphorePermit<'a>>;

impl WaitingLine {
    pub async fn turn(&self) -> Turn<'_> {
        self.0.acquire().await.ok()
    }

    /// Waits for a turn, and passes it on at once if the majority is lost. Those in line would otherwise time out one
    /// after another.
    pub async fn turn_with_majority(&self, mqtt: &Mqtt) -> Turn<'_> {
        let has_to_wait = self.is_busy();
        let turn = self.turn().await;
        if has_to_wait || self.is_busy() {
            // Keep the line through an election, which is just when a dead node's clients arrive.
            mqtt.with_majority(mqtt.majority_returns()).await?;
        }
        turn.filter(|_| mqtt.broker.metadata().has_majority())
    }

    /// Whether anybody may be waiting.
    pub fn is_busy(&self) -> bool {
        self.0.available_permits() == 0
    }
}

impl Mqtt {
    pub(crate) fn writes_of(&self, vhost: &str) -> Arc<Writes> {
        let line = |turns| WaitingLine(Semaphore::new(turns));
        let merger = |kind| Merger::new(self.broker.metadata().clone(), vhost.into(), kind);
        self.writes.get_or_insert_with(vhost, || Writes {
            opening: line(OPENING),
            closing: line(ENDING),
            expiring: line(ENDING),
            changing: line(merger::CAPACITY),
            retaining: line(merger::CAPACITY),
            sessions: merger(Kind::Sessions),
            retained: merger(Kind::Retained),
        })
    }
}
