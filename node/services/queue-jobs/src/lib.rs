//! Jobs that redrive, move or delete a selection of a queue's messages. [`start`] takes a [`Spec`] and returns a
//! [`Job`].
//!
//! A job runs on the node that led its queue at the start, and is no consumer. It reads a page of messages where they
//! are, publishes copies of the selected ones, and deletes an original only once its copy is confirmed. So unselected
//! messages keep their places and delivery counts, a paused queue is no obstacle, and a job that ends at any point has
//! lost nothing.
//!
//! Jobs are not stored. One that dies with its node is started again by the operator, and finds what is left. If the
//! node was only away, its job finds that it has lost its ownership of the queue, and stops.

mod claim;
mod cluster;
mod error;
mod job;
mod message;
mod owner;
mod registry;
mod sender;
mod spec;
mod worker;

pub use cluster::{COMMAND, cancel, find, list, serve, start};
pub use job::{Job, State};
pub use spec::{Action, Spec};
