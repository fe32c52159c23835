//! Checks that a group keeps a working majority when a voter is removed or stopped.
//!
//! A leader runs this check before it proposes a removal. The checks before a node's stop run it on the replica states
//! that they have collected.

use warren_proto::ids::NodeId;

/// How far a group can rely on a voter, least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// It is down, cut off or stopped.
    Unreachable,
    /// It replies, but lacks committed entries.
    Behind,
    /// It works, but its node is drained or about to stop.
    Stopping,
    /// It works, and is meant to go on.
    Fit,
}

/// Too few of a group's voters are fit enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoMajority {
    /// The fittest of the voters that fall short, which is the easiest to mend. `None` if there is no voter at all.
    pub nearest: Option<(NodeId, Fitness)>,
}

/// Succeeds if more than half of `voters` have at least the fitness `needed`.
pub fn check(voters: impl IntoIterator<Item = (NodeId, Fitness)>, needed: Fitness) -> Result<(), NoMajority> {
    let (fit, unfit): (Vec<_>, Vec<_>) = voters.into_iter().partition(|(_, fitness)| *fitness >= needed);
    if fit.len() > unfit.len() {
        return Ok(());
    }
    Err(NoMajority { nearest: unfit.into_iter().max_by_key(|(_, fitness)| *fitness) })
}

#[cfg(test)]
mod tests {
    use super::Fitness::{Behind, Fit, Stopping, Unreachable};
    use super::*;

    fn verdict(voters: &[Fitness], needed: Fitness) -> Result<(), Option<(NodeId, Fitness)>> {
        check((1..).map(NodeId).zip(voters.iter().copied()), needed).map_err(|error| error.nearest)
    }

    #[test]
    fn half_of_the_voters_are_no_majority() {
        assert_eq!(verdict(&[Fit, Fit, Unreachable], Fit), Ok(()));
        assert_eq!(verdict(&[Fit, Fit, Behind, Unreachable], Fit), Err(Some((NodeId(3), Behind))));
        assert_eq!(verdict(&[], Fit), Err(None));
    }

    #[test]
    fn a_voter_that_is_about_to_stop_counts_only_for_now() {
        assert_eq!(verdict(&[Fit, Stopping], Stopping), Ok(()));
        assert_eq!(verdict(&[Fit, Stopping], Fit), Err(Some((NodeId(2), Stopping))));
    }
}
