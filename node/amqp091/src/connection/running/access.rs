//! Applies changes of the user, the virtual host and the permissions to an open connection.

use std::sync::Arc;

use warren_broker::CloseReason;
use warren_metastore::projections::PermissionView;

use super::close::forced;
use super::{End, Running, Slot};

/// The metadata that a connection was last checked against.
#[derive(Default)]
pub struct Checked {
    generation: u64,
    permission: Option<Arc<PermissionView>>,
}

impl Running {
    /// Closes the connection if its user or virtual host is deleted, and cancels consumers that may no longer read.
    /// Costs one atomic load while the metadata is unchanged.
    pub(super) fn check_access(&mut self) -> Result<(), End> {
        let projections = self.context.broker.metadata().projections();
        if projections.generation() == self.access.generation {
            return Ok(());
        }
        let view = projections.load();
        let (user, vhost) = (&self.context.caller.user.name, &self.context.caller.vhost);
        // The deleting node asks for these closes too, but cannot reach a node that is cut off.
        if view.user(user).is_none() {
            return Err(forced(&CloseReason::Operator(format!("user '{user}' is deleted"))).into());
        }
        if view.vhost(vhost).is_none() {
            return Err(forced(&CloseReason::VhostDeleted(vhost.to_string())).into());
        }
        let permission = view.permission(vhost, user).cloned();
        let unchanged = permission.as_ref().map(Arc::as_ptr) == self.access.permission.as_ref().map(Arc::as_ptr);
        self.access = Checked { generation: view.generation(), permission };
        if unchanged {
            return Ok(());
        }
        for number in self.channels.keys().copied().collect::<Vec<_>>() {
            self.revoke(number)?;
        }
        self.end_batch()
    }

    /// Cancels a channel's consumers that have lost their read permission.
    pub(super) fn revoke(&mut self, number: u16) -> Result<(), End> {
        match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) => {
                self.active = true;
                self.touched.push(number);
                if let Err(error) = channel.revoke_consumers(&self.context, &mut self.link.egress) {
                    return self.fault(number, error);
                }
            }
            Some(Slot::Busy(busy)) => busy.recheck = true,
            Some(Slot::Closing) | None => {}
        }
        Ok(())
    }
}
