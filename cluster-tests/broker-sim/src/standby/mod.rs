//! Runs with two clusters, of which one is the other's standby.
//!
//! Each [site](sites) has a network, faults and clients of its own, and both name their nodes alike. They share only
//! the [`link`]. A message may be lost or repeated here in ways that a single cluster does not allow, so [`flows`] keep
//! their own accounts.

mod clients;
mod deletions;
mod fan_out;
mod flows;
mod leads;
pub mod link;
mod moves;
mod outages;
mod sessions;
mod sites;
mod switches;
mod unseen;

use clap::ValueEnum;
use fastrand::Rng;

use crate::plan::pick;
use crate::run::Stats;
use switches::Pace;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Story {
    /// Drawn queues, faults at both sites and between them, and two promotions, planned or not
    Switches,
    /// The same with four to seven promotions in short order, while jobs and shovels move messages
    ManySwitches,
    /// Dead letters leave the copy of their source while the copy of their target is down
    TargetBehind,
    /// The same during an outage that outlasts the primary's log, after which no backlog is copied again
    LongOutage,
    /// Queues and exchanges are deleted and redeclared while the copy of their target is down; even seeds cut the link
    SourcesDeleted,
    /// The same, but the standby catches up before its promotion
    SourcesReplaced,
    /// They are deleted while their letters wait for a full target
    SourcesDraining,
    /// A job and shovels empty a queue while the copy of their target is down; even seeds cut the link
    MovesBehind,
    /// The same before a planned promotion
    MovesPlanned,
    /// Dead letters took a route that the standby lacks
    RouteLost,
    /// A source is deleted before its copy catches up, and its letters are in a newer queue
    TargetUnseen,
    /// The only node of a deleted queue fails while it drains; with even seeds it returns
    DrainHidden,
    /// Queues keep being deleted before their first copy
    Churn,
    /// A queue's time is ahead of its cluster's, and it has a delayed message at each of two planned promotions
    QueueAhead,
    /// The promotion comes later than the MQTT sessions would have expired
    LatePromotion,
    /// Queues share large bodies, and so do their copies, before and after a promotion
    FanOut,
}

impl Story {
    /// The story of a seed in a mixed sweep. Half of the seeds have none, and run one cluster.
    pub fn draw(seed: u64) -> Option<Self> {
        // Plans and stories depend on the seed's remainders and on its first random numbers, so this uses neither.
        let mut rng = Rng::with_seed(!seed);

        // A fixed story varies little with its seed, so the random ones get most of the turns.
        match rng.u8(..12) {
            0..6 => None,
            6..10 => Some(Story::ManySwitches),
            10 => Some(Story::Switches),
            _ => Some(pick(&mut rng, Story::value_variants())),
        }
    }
}

pub fn run(seed: u64, story: Story) -> Stats {
    let mut rng = Rng::with_seed(seed);
    let mut sites = sites::Sites::new(&mut rng, matches!(story, Story::Switches | Story::ManySwitches));
    let confirmed = sites.boot().and_then(|()| match story {
        Story::Switches => switches::run(&mut sites, Pace::Slow),
        Story::ManySwitches => switches::run(&mut sites, Pace::Rapid),
        Story::TargetBehind | Story::LongOutage => outages::run(&mut sites, story == Story::LongOutage),
        Story::SourcesDeleted | Story::SourcesReplaced | Story::SourcesDraining => {
            deletions::run(&mut sites, story, seed.is_multiple_of(2))
        }
        Story::MovesBehind | Story::MovesPlanned => moves::run(&mut sites, story, seed.is_multiple_of(2)),
        Story::RouteLost => unseen::route_lost(&mut sites),
        Story::TargetUnseen => unseen::target_unseen(&mut sites),
        Story::DrainHidden => unseen::drain_hidden(&mut sites, seed.is_multiple_of(2)),
        Story::Churn => unseen::churn(&mut sites),
        Story::QueueAhead => leads::run(&mut sites),
        Story::FanOut => fan_out::run(&mut sites),
        Story::LatePromotion => sessions::run(&mut sites),
    });

    let stats = Stats { faults: sites.fault_count(), confirmed: confirmed.unwrap_or(0), ..Stats::default() };
    // The process ends here, and destructors would only add to the trace.
    std::mem::forget(sites);
    stats
}
