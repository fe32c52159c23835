//! The messages that a queue still has to send to other queues: its dead letters, or the messages that an exchange's
//! internal queue releases. A quorum queue has a second outbox for the results of its atomic commits.
//!
//! The *source* queue keeps each such message as a [`Letter`] in its [`Outbox`]. A worker outside the machine takes it
//! through three [`Step`]s, of which the first and the last change the source's state:
//!
//! 1. **Route.** The outbox records the letter's *targets*, and numbers one [`Envelope`] for each. Nothing is sent
//!    before that is committed, so the worker of a later leader sends the same envelopes under the same numbers.
//! 2. **Send.** The number travels with the message as a [`Stamp`]. A target keeps receipts of the stamps that it has
//!    taken, and confirms a repeat without enqueuing it.
//! 3. **Settle.** The outbox forgets the envelope, and with its last envelope the letter.
//!
//! Envelopes are numbered per target and only once they have a route. So a letter without a route can be overtaken, a
//! slow target holds up no other, and a target's receipts shrink to one number whenever it has caught up.

mod letter;
mod receipts;
mod settled;
mod snapshot;
mod stamp;
mod state;

pub use letter::{Address, Envelope, Letter, SourceName};
pub(crate) use receipts::Receipts;
pub use settled::SettledEnvelopes;
pub use stamp::{Epoch, Stamp};
pub use state::{Outbox, OutboxKind, Step};

#[cfg(test)]
mod tests;
