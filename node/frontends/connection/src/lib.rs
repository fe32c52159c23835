//! What the frontends share: how a client's bytes travel, and the steps that every connection goes through.
//!
//! The entry point is [`serve`], which runs one connection in one task. A frontend supplies the protocol, and maps the
//! outcome of each step to its own codes, texts and log lines.
//!
//! | step | here | the frontend |
//! |---|---|---|
//! | accept | [`Transport::new`], [`Transport::login_deadline`], [`Transport::receive`] | parses its handshake |
//! | log in | [`LoginAttempt`] | finds the credentials, and has the broker check them |
//! | admit | [`admit`], [`Slots`] | reports a [`Refusal`] |
//! | register | [`Admitted::register`] | describes the client |
//! | publish | [`Gate::check`], [`Gate::admit`], [`Gate::changed`] | states its [`Demand`], and holds publishes back |
//! | watch permissions | [`Registration::check_access`] | cancels what is no longer permitted |
//! | drain | [`Registration::begin_close`], [`Transport::seal`], [`Registration::unlist`] | tells the client, takes its last publishes, and ends its sessions |
//! | close | [`Transport::close`], dropping the [`Registration`] | |
//!
//! A [`Transport`] is a socket with an input and an output buffer. It is driven by readiness, so an idle connection
//! holds no buffer, and one task can wait for the client and for queues at once. Any protocol can run over
//! [`websocket`] by naming its subprotocols.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

mod admission;
mod deferred_close;
mod gate;
mod lifecycle;
mod log;
mod login;
mod registration;
mod transport;
pub mod websocket;

pub use admission::{Admitted, Refusal, Slots, admit, reserve};
pub use deferred_close::DeferredClose;
pub use gate::{Blocking, Demand, Gate};
pub use lifecycle::{OpenConnection, serve};
pub use log::ClientNames;
pub use login::{LoginAttempt, PlainResponse};
pub use registration::{Registration, close_text};
pub use transport::{Framing, Linger, Peer, Transport, TransportOptions};
pub use warren_broker::access::{handshake_until, unless_departed};
