//! Authentication backends.
//!
//! [`ChainSettings`] reads the configuration and builds a [`Chain`], which tries its backends in order. The resulting
//! [`Login`] names the [`Authority`] that decides each later [`Question`]: the internal database, which belongs to the
//! broker, a [`Token`], an HTTP server or an LDAP directory. If the HTTP or LDAP backend has not cached an answer, it
//! returns an open [`Decision`], which the caller awaits. A backend that cannot be reached grants nothing new.
//!
//! [`Passwords`] hashes and verifies the passwords of the internal database.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

mod cache;
mod chain;
mod deadline;
mod decision;
mod error;
mod fetch;
#[doc(hidden)]
pub mod fuzzing;
mod http;
mod ldap;
mod oauth2;
mod passwords;
mod question;
mod settings;
mod tls;
mod turns;
mod value;

pub use cache::SESSION_CACHE_TTL;
pub use chain::{Authority, Chain, Login, TagLookup, UserDatabase};
pub use deadline::{HandshakeTimeout, handshake_until, unless_departed};
pub use decision::{Decision, Inquiry, InquiryId};
pub use error::{AuthError, SettingError};
pub use http::HttpSession;
pub use ldap::{LdapError, LdapSession, QueryError};
pub use oauth2::Token;
pub use oauth2::sign_in::{
    Attempt, Grant, RelyingParty, SignIn, SignInError, SignInResource, SignInSettings, SignInWarning,
};
pub use passwords::{Batch, PBKDF2_ROUNDS, PasswordHash, Passwords, Rounds};
pub use question::{Client, Question, Resource, permission_name};
pub use settings::ChainSettings;
pub use turns::Silent;
