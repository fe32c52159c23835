//! The queues that run on this node.

mod ages;
pub mod backlogs;
mod check_budget;
pub mod classic;
pub mod cursor;
pub mod disk_admission;
pub mod exclusive;
pub(crate) mod feature_usage;
pub mod group;
mod heads;
pub mod hosts;
pub(crate) mod inspect;
pub mod key_eviction;
pub mod machine;
mod mailboxes;
pub(crate) mod metadata_wait;
pub mod pause;
mod pins;
pub mod policies;
pub mod put;
pub mod quarantine;
mod room;
pub mod scan;
pub mod unattended;
pub mod versions;

pub use heads::Head;
