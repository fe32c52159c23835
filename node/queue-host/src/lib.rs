//! This node's queues, and access to the queues of all nodes. The entry point is [`Session`](session::Session).
//!
//! A *session* publishes to queues, consumes from them and settles their deliveries, wherever they run. It resends what
//! a change of leader has left unconfirmed. Each channel of a client has one, and so has the worker that drains a
//! queue's [`outbox`] of [`dead_letter`]s. [`queue_rpc`] carries its requests to a queue's leader, and the queue's
//! events back.
//!
//! [`queue`] *hosts* the queues that run here: it drives the state machines of `warren-queues` from a Raft log or from
//! the classic store, and carries out their effects. [`stream`] does so for streams, and holds their data, which is read
//! without going through the Raft log. The accounts of `warren-memory` bound the bytes that all of this holds.
//!
//! [`evictions`] tracks the nodes that are gone, and [`mqtt`] has the parts of that protocol that span nodes. Nothing
//! here knows of users, permissions or the wire formats of clients.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

mod body_id;
pub mod capabilities;
pub mod dead_letter;
pub mod direct_reply;
pub mod evictions;
pub mod move_hold;
pub mod mqtt;
pub mod outbox;
pub mod queue;
pub mod queue_rpc;
pub mod route;
pub mod session;
pub mod standby;
pub mod stream;
pub mod symptoms;

pub use warren_stats as stats;
