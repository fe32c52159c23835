//! Carries the acting user from an operation to the metadata writes below it.

use std::sync::Arc;

use tokio::task::futures::TaskLocalFuture;

use super::request::{REQUEST, RequestDetails};

tokio::task_local! {
    static ACTING_USER: Arc<str>;
}

/// Attributes an operation to a user.
pub trait Attributed: Future + Sized {
    /// Names `user` in the events of this future's metadata writes.
    fn by(self, user: &str) -> TaskLocalFuture<Arc<str>, Self> {
        ACTING_USER.scope(user.into(), self)
    }

    /// Adds `details` to the history entries of this future's deletions, purges and changes of policies.
    fn with_details(self, details: Option<Arc<RequestDetails>>) -> TaskLocalFuture<Option<Arc<RequestDetails>>, Self> {
        REQUEST.scope(details, self)
    }
}

impl<F: Future> Attributed for F {}

/// The user to whom the running operation is attributed.
pub fn acting_user() -> Option<Arc<str>> {
    ACTING_USER.try_with(Arc::clone).ok()
}
