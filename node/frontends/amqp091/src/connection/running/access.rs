//! Applies changes of the user, the virtual host and the permissions to an open connection.

use std::sync::Arc;

use warren_broker::BrokerError;
use warren_broker::access::Revoked;
use warren_proto::amqp091::{ConnectionUpdateSecret, ConnectionUpdateSecretOk, ProtocolError, ReplyCode};

use super::busy::Done;
use super::close::forced;
use super::{End, Running, Slot};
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
        for number in self.channels.keys().copied().collect::<Vec<_>>() {
            self.revoke(number)?;
        }
        self.end_batch()
    }

    /// The step for a channel whose publish has to wait for an authorisation backend.
    pub(super) fn undecided_step(&self, number: u16) -> Option<Step> {
        let Some(Slot::Open(channel)) = self.channels.get(&number) else { return None };
        channel.undecided_step()
    }

    /// Starts `connection.update-secret`, which may have to wait for the provider's keys.
    pub(super) fn update_secret(&mut self, update: ConnectionUpdateSecret) -> Result<(), End> {
        self.end_batch()?;
        self.updates_secret = true;

        let context = Arc::clone(&self.context);
        self.operations.push(Box::pin(async move {
            let caller = &context.caller;
            Done::secret(context.broker.access().update_secret(&caller.user, &update.new_secret, &caller.vhost).await)
        }));
        Ok(())
    }

    pub(super) fn secret_updated(&mut self, updated: Result<(), BrokerError>) -> Result<(), End> {
        self.updates_secret = false;
        updated.map_err(|error| from_broker(error).in_method(ConnectionUpdateSecret::IDS))?;
        self.framed.send(0, &ConnectionUpdateSecretOk::default().into());
        self.check_access()
    }

    /// Cancels a channel's consumers that have lost their read permission.
    pub(super) fn revoke(&mut self, number: u16) -> Result<(), End> {
        match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) => {
                self.active = true;
                self.touched.push(number);
                if let Err(error) = channel.revoke_consumers(&self.context, &mut self.framed.transport.output) {
                    return self.fault(number, error);
                }
            }
            Some(Slot::Busy(busy)) => busy.recheck = true,
            Some(Slot::Closing) | None => {}
        }
        Ok(())
    }
}
