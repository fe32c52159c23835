//! From the session to the client: MESSAGE frames, and subscriptions that the server ends.

use std::fmt::Write as _;

use warren_broker::{Delivered, Output};
use warren_proto::amqp091::PropertiesRef;
use warren_proto::message::{DeliveryCounts, Message};
use warren_proto::stomp::{Destination, Version, properties};

use super::acknowledge::{AckMode, ID_SEPARATOR};
use super::{Connection, Scratch};
use crate::fault::Fault;

impl Connection {
    pub(super) fn send_outputs(&mut self, outputs: Vec<Output>) -> Result<(), Fault> {
        let mut outcome = Ok(());
        // A fault does not end the loop: deliveries behind it may be settled already.
        for output in outputs {
            match output {
                Output::Deliver(delivered) => self.deliver(delivered),
                Output::Cancelled { tag } => self.report_cancelled(&tag, "its queue is gone".to_owned()),
                Output::Failed { tag, reason } => self.report_cancelled(&tag, reason),
                Output::TimedOut { queue, .. } => outcome = Err(Fault::AckTimeout { queue: queue.name.to_string() }),
                // No consumer of this protocol grants credit.
                Output::Credit { .. } => {}
            }
        }
        outcome
    }

    fn deliver(&mut self, delivered: Delivered) {
        let Delivered { tag, delivery_tag, redelivered, acquired_count, delivery_count, container } = delivered;
        let Some(subscription) = self.subscriptions.get_mut(&tag) else { return };
        let message = match Message::parse(container) {
            Ok(message) => self.stomp.broker.config().interceptors.outgoing(message.into_amqp091()),
            Err(error) => return tracing::error!(%error, "a stored message cannot be read and is not delivered"),
        };
        if let AckMode::Client { unsettled } = &mut subscription.ack {
            unsettled.push_back(delivery_tag);
        }

        let Scratch { properties: block, text, .. } = &mut self.scratch;
        let failed = (delivery_count > 0).then_some(delivery_count.into());
        block.clear();
        message.write_delivered_properties(DeliveryCounts { acquired: acquired_count.into(), failed }, block);

        self.socket.send("MESSAGE", message.body(), |frame| {
            if let Some(id) = &subscription.id {
                frame.header("subscription", &**id);
            }
            text.clear();
            Destination::format(message.exchange(), message.routing_key(), &self.stomp.settings.topic_exchange, text);
            frame.header("destination", &text);
            text.clear();
            text.extend([&*String::from_utf8_lossy(&tag), ID_SEPARATOR, &self.state.session_id, ID_SEPARATOR]);
            let _ = write!(text, "{delivery_tag}");
            frame.header("message-id", &text).header("redelivered", if redelivered { "true" } else { "false" });
            if self.state.version == Version::V12 && !matches!(subscription.ack, AckMode::Auto) {
                frame.header("ack", &text);
            }
            properties::write_headers(&PropertiesRef::locate(block).unwrap_or(PropertiesRef::EMPTY), frame);
        });
    }
}
