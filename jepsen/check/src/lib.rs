//! The checkers: what judges histories of clients.
//!
//! A *history* lists what clients asked, what they got, and when. Start at [`total_queue`], which finds lost messages.
//!
//! Those of the first table are pure functions of a history, and also structs that are fed one operation after
//! another, so that a long history need not be kept.
//!
//! | checker | what must hold |
//! |---|---|
//! | [`total_queue`] | what was confirmed is delivered, nothing is that was not published or was refused, and nothing again after a settle that was proven |
//! | [`redelivery`] | a message comes for the first time once; every later delivery says that it is one |
//! | [`order`] | first deliveries to one consumer keep each publisher's order within a priority |
//! | [`single_active`] | one consumer at a time is served |
//! | [`linearizable`] | every call takes effect at one moment between its beginning and its end; [`registers`] is what calls may change |
//!
//! Those of the second judge recorded histories, and tell counts and examples as a [`CheckResult`].
//!
//! | checker | what must hold |
//! |---|---|
//! | [`queue_records`] | the above of recorded queues, and that they are empty in the end |
//! | [`repeats`] | a message is not taken from a consumer that is well |
//! | [`availability`] | publishers whose node is with a majority get confirms; [`conditions`] says when that is |
//! | [`neighbours`] | a client whose own node and queue are well is served |
//! | [`user_queues`] | imported queues lose only what their type and their rules allow |
//! | [`single_active_rules`] | order over all consumers, no standstill, the best consumer is served |
//! | [`shovel`] | what is confirmed by one queue is delivered by the one behind a shovel |
//! | [`dead_letter`] | what leaves a queue arrives in another one exactly once, and tells the truth about it |
//! | [`commits`] | a job either stays in its queue, or has exactly one result in the next one |
//! | [`log`] | all readers of a stream see the same value at each offset, and all that was confirmed |
//! | [`register_records`] | registers are linearizable; local reads do not go back |
//! | [`append`] | transactions on lists are strictly serializable |
//! | [`set_full`] | what was declared is everywhere, what was deleted nowhere, all nodes list the same |
//! | [`propagation`] | a binding or a deletion that one node confirmed takes effect on all connected nodes |
//! | [`unique_create`] | one of several creators of a name wins, the others are told |
//! | [`references`] | what an export shows refers to nothing that it does not show |
//! | [`ownership`] | exclusive queues live as long as their owners |
//! | [`flags`] | feature flags are enabled for ever, everywhere, and not while a node cannot hear of it |
//! | [`upgrade`] | new features are refused beside an old node, and accepted once their flag is enabled |
//! | [`membership`] | groups end with the members that were asked for |
//! | [`remains`] | at rest nodes hold little, and of each queue one group with its members |
//! | [`run_rules`] | the cluster recovers, faults have effects, nodes do not panic |

pub mod append;
pub mod availability;
pub mod commits;
pub mod conditions;
pub mod dead_letter;
mod examples;
pub mod faults;
pub mod flags;
pub mod history;
pub mod linearizable;
pub mod log;
pub mod membership;
pub mod migration;
pub mod mqtt;
pub mod neighbours;
pub mod order;
pub mod outcome;
pub mod ownership;
pub mod propagation;
pub mod queue_records;
pub mod record;
pub mod redelivery;
pub mod references;
pub mod register_records;
pub mod registers;
pub mod remains;
pub mod repeats;
pub mod run_rules;
mod runs;
pub mod set_full;
pub mod shovel;
pub mod single_active;
pub mod single_active_rules;
pub mod spans;
pub mod total_queue;
pub mod undrained;
pub mod unique_create;
pub mod upgrade;
pub mod user_queues;
mod verdict;
pub mod waits;

pub use faults::{Fault, Faults};
pub use history::{Consumer, Event, Operation, Process, Queue, Reason, Value};
pub use outcome::{CheckResult, Example, Validity};
pub use verdict::Verdict;

// Rebuilds this for another clone: see `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

#[cfg(test)]
mod tests;
