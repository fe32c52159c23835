//! Applies changes of the user, the virtual host and the permissions to an open connection.

use std::sync::Arc;

use warren_broker::BrokerError;
use warren_broker::access::Revoked;
use warren_proto::amqp091::{ConnectionUpdateSecret, ConnectionUpdateSecretOk, ProtocolError, ReplyCode};

use super::close::forced;
use super::state::Slot;
use super::{End, Running};
use crate::channel::Step;
use crate::errors::from_broker;

impl Running {
    /// Closes the connection if its token has expired or its user or virtual host is deleted, and cancels consumers
    /// that may no longer read.
    pub(super) fn check_access(&mut self) -> Result<(), End> {
        let changed = self.registration.check_access(&self.context.caller).map_err(|why| match why {
            Revoked::Expired => ProtocolError::new(ReplyCode::ConnectionForced, why.to_string()),
            Revoked::Closed(reason) => forced(&reason),
        })?;
        if !changed {
            return Ok(());
        }
        for number in self.channels.numbers().collect::<Vec<_>>() {
            self.revoke(number)?;
        }
        self.end_batch()
    }

    /// The step for a channel whose publish has to wait for an authorisation backend.
    pub(super) fn undecided_step(&self, number: u16) -> Option<Step> {
        self.channels.get(number)?.undecided_step()
    }

    /// Starts `connection.update-secret`, which may have to wait for the provider's keys.
    pub(super) fn update_secret(&mut self, update: ConnectionUpdateSecret) -> Result<(), End> {
        self.end_batch()?;

        let context = Arc::clone(&self.context);
        self.operations.start_secret_update(async move {
            let caller = &context.caller;
            context.broker.access().update_secret(&caller.user, &update.new_secret, &caller.vhost).await
        });
        Ok(())
    }

    pub(super) fn secret_updated(&mut self, updated: Result<(), BrokerError>) -> Result<(), End> {
        self.operations.end_secret_update();
        updated.map_err(|error| from_broker(error).in_method(ConnectionUpdateSecret::IDS))?;
        self.framed.send(0, &ConnectionUpdateSecretOk::default().into());
        self.check_access()
    }

    /// Cancels a channel's consumers that have lost their read permission.
    pub(super) fn revoke(&mut self, number: u16) -> Result<(), End> {
        match self.channels.slot_mut(number) {
            Some(Slot::Open(channel)) => {
                self.ticker.note_activity();
                self.batch.append(number);
                if let Err(error) = channel.revoke_consumers(&self.context, &mut self.framed.transport.output) {
                    return self.fault(number, error);
                }
            }
            Some(Slot::Busy(busy)) => busy.request_recheck(),
            Some(Slot::Closing) | None => {}
        }
        Ok(())
    }
}
