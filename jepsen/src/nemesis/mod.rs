//! Faults from a seeded schedule.
//!
//! [`plan`] draws what is broken when, from the seed alone. A [`Driver`] carries the plan out, looks after each fault
//! whether it had the effect that it was to have, and at the end mends everything. Several faults may be active
//! together: the network is in the state that all active ones ask for; a node's process and disk belong to one fault at
//! a time, and another one that wants the same node takes the next in its order.
//!
//! | module | what it does |
//! |---|---|
//! | `names` | the nemeses by name |
//! | `fault` | what can be broken |
//! | `draw`, `plan` | faults and their times, from the seed |
//! | `shapes` | who does not hear whom |
//! | `field` | what the faults of a run share: the network's state, whose turn each node is, the journal |
//! | `action` | one fault under way, and what is recorded of it |
//! | `network`, `process`, `disk`, `clock`, `member`, `relocation`, `service`, `upgrade` | carry faults out |
//! | `driver`, `heal` | all of them, and the end |

mod action;
pub(crate) mod clock;
mod disk;
mod draw;
mod driver;
mod fault;
mod field;
mod heal;
mod journal;
mod member;
mod names;
mod network;
mod plan;
mod process;
mod relocation;
mod service;
mod shapes;
mod upgrade;

pub use clock::prepare;
pub use driver::{Driver, Effect};
pub use fault::{Aim, Blip, Change, ClockStep, Fault, Form, Partition, Target};
pub use names::names;
pub use plan::{Planned, needs, plan};
pub use shapes::{Pairs, pairs};

use crate::options::Options;

/// Nodes beyond the first ones that a run with changing members has.
pub const SPARE: usize = 2;

/// Whether nodes beyond the first ones join in the course of the run.
pub fn joins(options: &Options) -> bool {
    asks_for(options, "member") || asks_for(options, "relocation")
}

/// Whether the nodes begin with the older program.
pub fn upgrades(options: &Options) -> bool {
    asks_for(options, "rolling-upgrade")
}

/// Whether a nemesis was asked for, by name or as a part of the mix.
fn asks_for(options: &Options, name: &str) -> bool {
    let asked = |text: &String| {
        let own = text.split(':').next().unwrap_or_default();
        own == name || own == "all" && draw::is_mixed(name, options)
    };
    options.nemesis.iter().any(asked)
}
