//! Finds out whether the upstream takes messages, without sending one of the queue's.
//!
//! A broker tells a connection of a resource alarm only once it publishes, and then stops reading it. A message that
//! was sent by then cannot be taken back. So the probe publishes in a transaction and rolls that back: the reply shows
//! that the broker has read past a publish, and the broker neither routes the message nor counts it as unroutable.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use warren_client::amqp091::Client;
use warren_client::amqp091::Error::ChannelClosed;
use warren_proto::amqp091::{RawPublish, TxRollback, TxSelect};

use crate::error::Result;

/// The property flags of a message without properties.
const NO_PROPERTIES: [u8; 2] = [0, 0];

#[derive(Default)]
pub struct AlarmProbe {
    /// A channel of its own, because one with confirms cannot have transactions. Without it, every probe passes.
    channel: Option<Client>,
    /// When the probe that has no reply yet was sent.
    sent_at: Option<Instant>,
}

impl AlarmProbe {
    pub async fn open(mut channel: Client) -> Result<Self> {
        channel.call(TxSelect {}).await?;
        Ok(AlarmProbe { channel: Some(channel), sent_at: None })
    }

    /// Whether the upstream replies within `time`. If it does not, the next call waits for the same reply.
    pub async fn passes_within(&mut self, time: Duration) -> Result<bool> {
        let Some(channel) = self.channel.as_mut() else { return Ok(true) };
        if self.sent_at.is_none() {
            let publish = RawPublish { exchange: "", routing_key: b"", mandatory: false, immediate: false };
            channel.publish(publish, |out| out.extend_from_slice(&NO_PROPERTIES), &Bytes::new());
            channel.request(&TxRollback {}.into());
            self.sent_at = Some(Instant::now());
        }

        let Ok(reply) = timeout(time, channel.reply()).await else { return Ok(false) };
        self.sent_at = None;
        match reply {
            Ok(_) => {}
            // The user may not write to the default exchange. The link's messages may still have a way in.
            Err(ChannelClosed(403, _)) => self.channel = None,
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    /// How long the current probe has been without a reply.
    pub fn silence(&self) -> Duration {
        self.sent_at.map_or(Duration::ZERO, |at| at.elapsed())
    }
}
