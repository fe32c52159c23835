//! The outcome of a permission check that does not wait, and the request to a server that completes it.

use crate::cache::Key;
use crate::{http, ldap};

/// What is known about a [`Question`](crate::Question) without asking a server.
pub enum Decision {
    /// Whether it is allowed.
    Known(bool),
    /// A server has to decide.
    Open(Inquiry),
}

/// A question for the HTTP backend or the LDAP directory. Nothing is sent before [`ask`](Self::ask).
pub struct Inquiry(pub(crate) Request);

pub(crate) enum Request {
    Http(Box<http::Check>),
    Ldap(Box<ldap::Check>),
}

/// Identifies an [`Inquiry`] among those of one login. Inquiries with the same id get the same answer.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct InquiryId(Key);

impl Decision {
    /// Whether it is allowed. Waits only if the decision is open.
    #[inline]
    pub async fn resolve(self) -> bool {
        match self {
            Decision::Known(allowed) => allowed,
            Decision::Open(inquiry) => inquiry.ask().await,
        }
    }
}

impl Inquiry {
    /// Lets a caller that repeats its checks find the answer again.
    pub fn id(&self) -> InquiryId {
        InquiryId(match &self.0 {
            Request::Http(check) => check.key,
            Request::Ldap(check) => check.key,
        })
    }

    /// Waits for a turn at the server and for its answer. A server that gives none denies.
    #[warren_env::boxed]
    pub async fn ask(self) -> bool {
        match self.0 {
            Request::Http(check) => check.ask().await,
            Request::Ldap(check) => check.ask().await,
        }
    }
}
