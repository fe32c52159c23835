//! The immediate outcome of a permission check, and the request to send if a server has to decide it.

use crate::cache::Key;
use crate::deadline::Pause;
use crate::{http, ldap};

/// What is known about a [`Question`](crate::Question) without asking a server.
pub enum Decision {
    /// True if the action is allowed.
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
    /// Whether the action is allowed. Waits for the server only if the decision is open.
    #[inline]
    pub async fn resolve(self) -> bool {
        match self {
            Decision::Known(allowed) => allowed,
            Decision::Open(inquiry) => inquiry.ask().await,
        }
    }
}

impl Inquiry {
    /// The key under which a caller that repeats its checks can keep this inquiry's answer.
    pub fn id(&self) -> InquiryId {
        InquiryId(match &self.0 {
            Request::Http(check) => check.key,
            Request::Ldap(check) => check.key,
        })
    }

    /// Waits for a turn at the server, and then for its answer. A missing answer counts as a refusal.
    pub async fn ask(self) -> bool {
        self.answer().await == Some(true)
    }

    /// [`ask`](Self::ask) for a caller that must not mistake an outage for a refusal. `None` is a missing answer.
    #[warren_env::boxed]
    pub async fn answer(self) -> Option<bool> {
        let _pause = Pause::begin();
        match self.0 {
            Request::Http(check) => check.ask().await,
            Request::Ldap(check) => check.ask().await,
        }
    }

    /// [`answer`](Self::answer) for a permission that is in use, and that stands through an outage. A directory that
    /// rejects the login's password has refused it.
    #[warren_env::boxed]
    pub async fn renew(self) -> Option<bool> {
        let _pause = Pause::begin();
        match self.0 {
            Request::Http(check) => check.ask().await,
            Request::Ldap(check) => check.renew().await,
        }
    }
}
