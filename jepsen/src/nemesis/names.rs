//! The nemeses by name.

use crate::options::OptionsError;

/// Every nemesis and a line of help.
pub(super) const ALL: &[(&str, &str)] = &[
    ("none", "nothing is broken"),
    ("partition-halves", "two components, the first nodes apart from the others"),
    ("partition-random-halves", "two components, drawn anew each time"),
    ("partition-random-node", "one node alone"),
    ("partition-leader", "the leader of the group under test alone"),
    ("partition-meta-leader", "the leader of the metadata alone"),
    ("partition-majorities-ring", "every node hears a majority, no two the same one"),
    ("partition-bridge", "two halves joined by one node"),
    ("partition-oneway", "nodes hear the others but are not heard, or the reverse; the leader at times"),
    ("partition-blip", "cuts of 100 to 900 ms, again and again"),
    ("partition-client", "clients are cut off from some nodes"),
    ("kill", "processes are killed, and started again within 10 s"),
    ("kill-all", "all processes are killed at once"),
    ("kill-all-outdated", "after all were killed, one that missed what came next is needed for a majority"),
    ("pause", "processes stand still for 1 to 20 s"),
    ("pause-leader", "the leader's process stands still"),
    ("power-loss", "a node loses its power: what it did not sync is gone"),
    ("power-loss-all", "all nodes lose their power within 50 ms"),
    ("power-loss-then-pause", "a node that lost its tail is in the first majority that forms"),
    ("power-loss-leader-last", "all lose their power while syncs are slow, and the leader comes back last"),
    ("clock", "wall clocks jump, drift and flicker, by up to an hour"),
    ("packet", "packets are late, lost, reordered, doubled and damaged"),
    ("slow-net", "a node sends at 256 kbit/s"),
    ("disk-full", "no room is left on a disk"),
    ("disk-full-leader", "no room is left on the leader's disk"),
    ("disk-stall", "a disk stands still for 1 to 30 s"),
    ("disk-slow", "each sync takes 50 to 500 ms longer"),
    ("disk-eio", "one sync fails, later ones do not"),
    ("member", "nodes join and are forgotten, queues gain and lose copies"),
    ("relocation", "nodes join and get replicas by a rebalance, and are decommissioned"),
    ("wipe", "a node comes back with its name and without its data"),
    ("leader-transfer", "leaders are moved, nodes are taken out of service and back"),
    ("rolling-restart", "nodes are restarted one at a time"),
    ("rolling-upgrade", "nodes go from --old-bin to --bin one at a time, and back in the middle"),
    ("flag", "feature flags are enabled"),
    ("all", "a mix of them, another one each --mix-period"),
];

/// Those of the harness's own tests.
pub(super) const HIDDEN: &[(&str, &str)] = &[("nothing-happens", "a partition that is lifted before it is looked at")];

/// The nemeses with a line of help each.
pub fn names() -> &'static [(&'static str, &'static str)] {
    ALL
}

/// A nemesis's name, if there is one.
pub(super) fn find(name: &str) -> Option<&'static str> {
    ALL.iter().chain(HIDDEN).map(|(known, _)| *known).find(|known| *known == name)
}

/// What to say where there is none.
pub(super) fn unknown(name: &str) -> OptionsError {
    let near = ALL.iter().map(|(known, _)| (strsim::damerau_levenshtein(name, known), *known)).min();
    match near {
        Some((distance, known)) if distance <= name.len() / 3 => {
            OptionsError::MisspeltNemesis { name: name.to_owned(), similar: known }
        }
        _ => OptionsError::UnknownNemesis { name: name.to_owned() },
    }
}
