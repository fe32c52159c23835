//! Defects put in on purpose: a check that finds nothing proves nothing. Each is looked for twice: by a judge that
//! compares what nodes do with their disks, and by one that sees only what comes of it.

use warren_sim::plan::{Defect, Profile};
use warren_sim::run::{Watch, replay, run};

use super::search::failing_seed;

const INSIDE: Watch = Watch { trace: false, inside: true };
const OUTCOMES: Watch = Watch { trace: false, inside: false };

/// Looks under so many seeds for one that shows a defect by a violation with one of `signs`, and passes without it.
///
/// A defect can break several invariants, and which comes first shifts with the code. Other violations are passed over.
fn is_found(defect: Defect, watch: Watch, seeds: u64, signs: &[&str]) {
    let name = format!("{defect:?}/{}", if watch.inside { "inside" } else { "outcomes" });
    let has_sign = |wrong: &String| signs.iter().any(|sign| wrong.contains(sign));
    let (seed, wrong) = failing_seed(&name, seeds, |seed| run(seed, Profile::Ci, defect, watch).wrong.filter(has_sign));
    println!("{wrong}\n  {}", replay(seed, Profile::Ci, defect, watch));
    assert_eq!(run(seed, Profile::Ci, Defect::None, watch).wrong, None);
}

#[test]
fn a_vote_that_leaves_before_it_is_synced_is_found() {
    is_found(Defect::VoteBeforeSync, INSIDE, 2, &["its disk says"]);
}

/// It takes a crash between the vote and the sync, and a second candidate in the same term.
#[test]
fn a_vote_that_leaves_before_it_is_synced_is_found_by_a_second_vote() {
    is_found(Defect::VoteBeforeSync, OUTCOMES, 1500, &["and did for"]);
}

#[test]
fn an_acknowledgement_that_leaves_before_the_entry_is_synced_is_found() {
    is_found(Defect::AckBeforeSync, INSIDE, 2, &["its disk ends at"]);
}

#[test]
fn an_acknowledgement_that_leaves_before_the_entry_is_synced_is_found_by_what_is_lost() {
    is_found(Defect::AckBeforeSync, OUTCOMES, 100, &["lost entries"]);
}

#[test]
fn a_leader_that_counts_its_own_unsynced_entry_is_found() {
    is_found(Defect::CountUnsynced, INSIDE, 20, &["is committed and durable on"]);
}

/// It takes a leader's crash after the commit, and a new leader that is not among the few that had the entry.
#[test]
fn a_leader_that_counts_its_own_unsynced_entry_is_found_by_what_is_lost() {
    is_found(Defect::CountUnsynced, OUTCOMES, 1500, &[""]);
}

/// It takes a leader that dies while its group sleeps, and is not back when the others must serve.
#[test]
fn sleepers_that_no_verdict_wakes_are_found() {
    is_found(Defect::DeafSleepers, OUTCOMES, 4000, &["does not serve within"]);
}

#[test]
fn a_tree_that_forgets_completed_requests_is_found_by_a_wrong_reply() {
    is_found(Defect::ForgottenRequests, OUTCOMES, 100, &["was answered"]);
}

/// It takes a node that is behind and does not know it.
#[test]
fn a_read_that_does_not_wait_for_what_it_must_see_is_found() {
    is_found(Defect::UnfencedReads, OUTCOMES, 100, &["registers of epoch"]);
}

#[test]
fn a_node_without_its_disk_that_comes_back_as_its_old_self_is_found() {
    is_found(Defect::OldSelf, INSIDE, 40, &["is lost with its disk and says", "lost entries"]);
}

#[test]
fn a_node_without_its_disk_that_comes_back_as_its_old_self_is_found_by_what_it_lacks() {
    is_found(Defect::OldSelf, OUTCOMES, 100, &["lost entries", "and did for"]);
}

#[test]
fn a_lost_member_that_is_never_replaced_is_found() {
    is_found(Defect::LostForEver, OUTCOMES, 40, &["still changes its members"]);
}

#[test]
fn a_member_that_takes_a_commit_beyond_its_log_for_its_own_is_found() {
    is_found(Defect::BlindTrust, OUTCOMES, 200, &["stopped"]);
}

/// It takes a lying disk, a member that finds that out, and a leader that dies before it has helped.
#[test]
fn a_member_that_votes_although_it_knows_what_it_lost_is_found() {
    is_found(Defect::VotingAmnesiac, INSIDE, 1500, &["and votes"]);
}

/// It takes a lying disk, and a leader that goes on leading.
#[test]
fn a_leader_that_counts_on_what_a_member_says_it_lost_is_found() {
    is_found(Defect::DeafToDoubt, OUTCOMES, 400, &["no rest within"]);
}

#[test]
fn a_snapshot_that_leaves_out_an_entry_that_has_to_stay_is_found() {
    is_found(Defect::CutTooFar, OUTCOMES, 40, &["lost the body of"]);
}

#[test]
fn projections_that_do_not_follow_a_snapshot_are_found() {
    is_found(Defect::StaleProjections, OUTCOMES, 100, &["projections at"]);
}

/// It takes a part of a snapshot that gets lost, and a leader that goes on leading.
#[test]
fn a_snapshot_that_is_not_sent_again_is_found() {
    is_found(Defect::OneSnapshot, OUTCOMES, 400, &["no rest within"]);
}
