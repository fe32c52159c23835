//! Defects put in on purpose: a check that finds nothing proves nothing. Each is looked for twice: by an oracle that
//! compares what nodes do with their disks, and by one that sees only what comes of it.

use warren_sim::plan::{Defect, Profile};
use warren_sim::run::{Watch, replay, run, run_script};
use warren_sim::scripts::Script;

const INSIDE: Watch = Watch { trace: false, inside: true };
const OUTCOMES: Watch = Watch { trace: false, inside: false };

/// Checks that a script shows a defect under every seed by a violation with one of `signs`, and passes without it.
fn is_found(defect: Defect, watch: Watch, script: Script, signs: &[&str]) {
    let is_full = std::env::var_os("WARREN_TEST_FULL_SIZE").is_some();
    let has_sign = |wrong: &String| signs.iter().any(|sign| wrong.contains(sign));
    for seed in 0..if is_full { 20 } else { 2 } {
        let wrong = run_script(seed, script, defect, watch).wrong;
        assert!(wrong.as_ref().is_some_and(has_sign), "{script:?} under seed {seed}: {wrong:?}");
        assert_eq!(run_script(seed, script, Defect::None, watch).wrong, None, "{script:?} under seed {seed}");
    }

    // Random faults must find it too. Which seed does shifts with the code, so only `make test-full` searches.
    if is_full {
        let shows = |seed: &u64| run(*seed, Profile::Ci, defect, watch).wrong.as_ref().is_some_and(has_sign);
        let seed = (0..4_000).find(shows).expect("some seed shows the defect");
        println!("{}", replay(seed, Profile::Ci, defect, watch));
        assert_eq!(run(seed, Profile::Ci, Defect::None, watch).wrong, None);
    }
}

#[test]
fn a_vote_that_leaves_before_it_is_synced_is_found() {
    is_found(Defect::VoteBeforeSync, INSIDE, Script::UnsyncedVote, &["its disk says"]);
}

/// It takes a crash between the vote and the sync, and a second candidate in the same term.
#[test]
fn a_vote_that_leaves_before_it_is_synced_is_found_by_a_second_vote() {
    is_found(Defect::VoteBeforeSync, OUTCOMES, Script::UnsyncedVote, &["and did for"]);
}

#[test]
fn an_acknowledgement_that_leaves_before_the_entry_is_synced_is_found() {
    is_found(Defect::AckBeforeSync, INSIDE, Script::UnsyncedFollower, &["its disk ends at"]);
}

#[test]
fn an_acknowledgement_that_leaves_before_the_entry_is_synced_is_found_by_what_is_lost() {
    is_found(Defect::AckBeforeSync, OUTCOMES, Script::UnsyncedFollower, &["lost entries"]);
}

#[test]
fn a_leader_that_counts_its_own_unsynced_entry_is_found() {
    is_found(Defect::CountUnsynced, INSIDE, Script::UnsyncedLeader, &["is committed and durable on"]);
}

/// It takes a leader's crash after the commit, and a new leader that is not among the few that had the entry.
#[test]
fn a_leader_that_counts_its_own_unsynced_entry_is_found_by_what_is_lost() {
    is_found(Defect::CountUnsynced, OUTCOMES, Script::UnsyncedLeader, &["with a log up to"]);
}

/// It takes a leader that dies while its group sleeps, and is not back when the others must serve.
#[test]
fn sleepers_that_no_verdict_wakes_are_found() {
    is_found(Defect::DeafSleepers, OUTCOMES, Script::SleepingLeaderDies, &["does not serve within"]);
}

#[test]
fn a_tree_that_forgets_completed_requests_is_found_by_a_wrong_reply() {
    is_found(Defect::ForgottenRequests, OUTCOMES, Script::RepeatedRequests, &["was answered"]);
}

/// It takes a node that is behind and does not know it.
#[test]
fn a_read_that_does_not_wait_for_what_it_must_see_is_found() {
    is_found(Defect::UnfencedReads, OUTCOMES, Script::IsolatedReads, &["registers of epoch"]);
}

#[test]
fn a_node_without_its_disk_that_comes_back_as_its_old_self_is_found() {
    is_found(Defect::OldSelf, INSIDE, Script::LostDisk, &["is lost with its disk and says", "lost entries"]);
}

#[test]
fn a_node_without_its_disk_that_comes_back_as_its_old_self_is_found_by_what_it_lacks() {
    is_found(Defect::OldSelf, OUTCOMES, Script::LostDisk, &["lost entries", "and did for"]);
}

#[test]
fn a_lost_member_that_is_never_replaced_is_found() {
    is_found(Defect::LostForEver, OUTCOMES, Script::LostDisk, &["still changes its members"]);
}

#[test]
fn a_member_that_takes_a_commit_beyond_its_log_for_its_own_is_found() {
    is_found(Defect::BlindTrust, OUTCOMES, Script::LyingDisk, &["stopped"]);
}

/// It takes a lying disk, a member that finds that out, and a leader that dies before it has helped.
#[test]
fn a_member_that_votes_although_it_knows_what_it_lost_is_found() {
    is_found(Defect::VotingAmnesiac, INSIDE, Script::LyingDiskAndElection, &["and votes"]);
}

/// It takes a lying disk, and a leader that goes on leading.
#[test]
fn a_leader_that_counts_on_what_a_member_says_it_lost_is_found() {
    is_found(Defect::DeafToDoubt, OUTCOMES, Script::LyingDisk, &["no rest within"]);
}

#[test]
fn a_snapshot_that_leaves_out_an_entry_that_has_to_stay_is_found() {
    is_found(Defect::CutTooFar, OUTCOMES, Script::LostSnapshotChunk, &["lost the body of"]);
}

#[test]
fn projections_that_do_not_follow_a_snapshot_are_found() {
    is_found(Defect::StaleProjections, OUTCOMES, Script::LostSnapshotChunk, &["projections at"]);
}

/// It takes a part of a snapshot that gets lost, and a leader that goes on leading.
#[test]
fn a_snapshot_that_is_not_sent_again_is_found() {
    is_found(Defect::OneSnapshot, OUTCOMES, Script::LostSnapshotChunk, &["no rest within"]);
}
