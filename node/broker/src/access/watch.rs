//! Tells an open connection when its rights have changed or ended.

use std::sync::Arc;

use warren_auth::Authority;
use warren_env::time::Instant;
use warren_metastore::projections::{PermissionView, TopicPermissionView};
use warren_queue_host::session::registry::CloseReason;

use super::review::{MAX_SILENCE, Reviews};
use super::{Principal, Standing, vhost_refused};
use crate::node::Broker;

/// Why a connection may not stay open.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Revoked {
    /// Its token has expired.
    #[error("credential expired")]
    Expired,
    /// Its user or virtual host is deleted, or a server has withdrawn the user's access to the virtual host or has been
    /// silent for too long.
    #[error("{}", cause(.0))]
    Closed(CloseReason),
}

fn cause(reason: &CloseReason) -> &str {
    match reason {
        CloseReason::Operator(text) => text,
        CloseReason::VhostDeleted(_) => "the virtual host is deleted",
        CloseReason::Shutdown | CloseReason::Maintenance => "the node is stopping",
    }
}

/// What a connection was last checked against.
#[derive(Default)]
pub struct Watch {
    generation: u64,
    revision: Option<u64>,
    permission: Option<Arc<PermissionView>>,
    topic_permissions: Vec<Arc<TopicPermissionView>>,
    /// When the token expires.
    expiry: Option<Instant>,
    reviews: Option<Reviews>,
}

impl Watch {
    /// Returns whether permissions may have changed since the last call. Costs two atomic loads while nothing has.
    pub fn poll(&mut self, broker: &Broker, user: &Arc<Principal>, vhost: &str) -> Result<bool, Revoked> {
        // A review forgets the server's refusals, so it waits until they have been reported.
        if let Some(reviews) = &mut self.reviews
            && self.revision == Some(user.revision())
        {
            reviews.begin_if_due(user);
        }

        let revision = user.revision();
        let refreshed = self.revision != Some(revision);
        if refreshed {
            self.expiry = user.time_left().map(|left| Instant::now() + left);
        }
        if self.expiry.is_some_and(|expiry| expiry <= Instant::now()) {
            return Err(Revoked::Expired);
        }
        if refreshed {
            if user.is_unconfirmed() {
                let minutes = MAX_SILENCE.as_secs() / 60;
                let text = format!("the authorisation backend has not answered for {minutes} minutes");
                return Err(Revoked::Closed(CloseReason::Operator(text)));
            }
            if self.reviews.is_none() {
                self.reviews = Reviews::of(user);
            } else if !user.recheck(user.may_enter(broker.metadata(), vhost), Standing::InUse) {
                // A directory often decides only on virtual hosts, and allows every resource in them.
                return Err(Revoked::Closed(CloseReason::Operator(vhost_refused(user, vhost).to_string())));
            }
            self.revision = Some(revision);
        }

        let projections = broker.metadata().projections();
        if projections.generation() == self.generation {
            return Ok(refreshed);
        }
        let view = projections.load();
        // Close the connection if its user or virtual host is gone. The node that deleted them also requests this, but
        // cannot reach a node that is cut off.
        if user.has_record && view.user(&user.name).is_none() {
            return Err(Revoked::Closed(CloseReason::Operator(format!("user '{}' is deleted", user.name))));
        }
        let Some(vhost) = view.vhost(vhost) else {
            return Err(Revoked::Closed(CloseReason::VhostDeleted(vhost.to_owned())));
        };

        // A change makes a new view, which cannot get the address of the old one while that is held here.
        let is_internal = matches!(user.authority, Authority::Internal);
        let permission = vhost.permission(&user.name).filter(|_| is_internal);
        let topics = || vhost.topic_permissions_of(&user.name).filter(|_| is_internal);
        let changed = permission.map(Arc::as_ptr) != self.permission.as_ref().map(Arc::as_ptr)
            || !topics().map(Arc::as_ptr).eq(self.topic_permissions.iter().map(Arc::as_ptr));
        self.generation = view.generation();
        if changed {
            self.permission = permission.cloned();
            self.topic_permissions = topics().cloned().collect();
        }
        Ok(refreshed || changed || user.watches_bindings())
    }

    /// When to [`poll`](Self::poll) at the latest, because the token expires or a review is due.
    pub fn deadline(&self) -> Option<Instant> {
        self.expiry.into_iter().chain(self.reviews.as_ref().map(Reviews::due)).min()
    }
}
