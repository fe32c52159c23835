//! Consistency testing: clusters of real nodes are broken on purpose while clients work, and what the clients saw is
//! judged.
//!
//! Start at [`run::run`], which carries out one run. A *workload* drives the clients, a *nemesis* injects faults, and
//! the *history* of calls and their results goes to the checkers.
//!
//! | module | what it does |
//! |---|---|
//! | [`check`] | judges histories: a crate of its own, pure, used by the simulation too |
//! | [`cluster`] | the nodes of a run |
//! | [`client`] | what is said to nodes |
//! | [`workload`] | what clients do |
//! | [`history`] | what clients asked and got, as it is written down |
//! | [`host`] | networks, disks and processes that can be broken |
//! | [`nemesis`] | faults from a seeded schedule |
//! | [`run`], [`sets`] | the phases of a run, and sets of runs |
//! | [`attach`] | a run against a cluster that someone else operates |
//! | [`analysis`] | the verdict of a run |
//! | [`overview`] | what the run cost its clients, for operators |
//! | [`report`] | what is left of a run for people to read |
//! | [`self_test`] | whether the checkers find what is wrong |
//! | [`random`] | one stream of random numbers for each part of a run, from one seed |

pub use warren_check as check;

pub mod analysis;
pub mod attach;
pub mod client;
pub mod cluster;
pub mod context;
mod coverage;
pub mod history;
pub mod host;
pub mod nemesis;
pub mod options;
pub mod overview;
pub mod random;
pub mod report;
pub mod run;
pub mod self_test;
pub mod sets;
pub mod workload;
