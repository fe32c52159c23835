//! The worker that drains a queue's [outbox](warren_queues::outbox): dead letters, and the messages that a delayed or
//! deduplicating exchange releases. The queue is the *source*, a message in its outbox is a *letter*, and a letter has
//! one *envelope* for each *target* queue that it is routed to.
//!
//! A quorum queue keeps the results of its atomic commits in a second outbox, which has a worker of its own. Results
//! come with their targets, so they pass the intake only if all those targets are deleted.
//!
//! A queue with letters in its outbox has one worker, on the node that leads it. The worker is a task of its own, so no
//! target holds up the queue. All lasting state is in the outbox, so the worker can be replaced at any time.
//!
//! ```text
//!          page                   steps: route           page                      steps: settle
//! source ───────► intake ─ read ───────────────► source ───► pipelines ─ session ────────────────► source
//! ```
//!
//! All of this runs at once. One call to the source, which is one log entry, settles earlier envelopes, stores the
//! routes of the current letters and fetches the next ones. A message is read once, unless its target falls behind.
//!
//! | module | job |
//! |---|---|
//! | `source` | what a worker and its queue say to each other |
//! | `worker` | the task, with `routing` and `sending` as its two stages, and `waiting` for letters that cannot leave |
//! | `intake`, `pipeline`, `link` | its state, without I/O: letters without targets, the envelopes for one target, and steps for the source |
//! | `reader`, `quota`, `outgoing`, `released` | a message's content, the memory for it, and its new form |
//! | `missing_routes` | the routes that parked letters lack |
//! | `discard` | the operator's request to drop the letters that wait |
//! | `window` | keeps a target with a length limit from being overrun |
//! | `fence` | waits for metadata before a missing route or queue is believed |
//! | `registry`, `lease`, `deletion` | outboxes for health checks, for backups, and after their queue is deleted |

mod deletion;
mod discard;
mod fence;
mod intake;
mod lease;
mod link;
mod missing_routes;
mod outgoing;
mod pipeline;
mod quota;
mod reader;
mod registry;
mod released;
mod source;
mod window;
mod worker;

pub(crate) use deletion::{Deletions, DrainProgress};
pub use discard::register_calls;
pub use lease::LeaseError;
pub use missing_routes::MissingRoute;
pub(crate) use registry::Registry;
pub use registry::Stalled;
pub(crate) use released::Released;
pub use source::Call;
pub(crate) use source::{Source, SourceConfig, Strategy};
pub(crate) use worker::{WorkerHandle, WorkerSpec};
