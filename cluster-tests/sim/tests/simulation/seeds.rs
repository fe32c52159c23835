//! Seeds under which nothing may go wrong. `make test-full` runs 2,000 new ones of each profile.

use std::ops::Range;

use warren_sim::crash_points::POINTS;
use warren_sim::plan::{Defect, Profile};
use warren_sim::regressions;
use warren_sim::run::{RunStats, Watch, replay, run};
use warren_sim::sweep::{Sweep, sweep};

fn nothing_goes_wrong(profile: Profile, seeds: Range<u64>) -> RunStats {
    let watch = Watch::default();
    let count = seeds.end - seeds.start;
    let what = Sweep { seeds, profile, defect: Defect::None, watch, jobs: 1, most_failures: 3 };
    let summary = sweep(&what, &|report| {
        let wrong = report.wrong.as_deref().unwrap_or_default();
        eprintln!("{wrong}\n  {}", replay(report.seed, profile, Defect::None, watch));
    });
    assert!(summary.failures.is_empty(), "{} seeds failed", summary.failures.len());
    assert_eq!(summary.runs, count);
    assert!(summary.stats.requests > 0 && summary.stats.lives > 3 * count, "{:?}", summary.stats);
    summary.stats
}

#[test]
fn ci_seeds_0_to_250_have_nodes_die_at_every_point() {
    let stats = nothing_goes_wrong(Profile::Ci, 0..250);
    for (point, count) in POINTS.iter().zip(stats.crash_points) {
        assert!(count > 0, "no node died at {}", point.name());
    }
}

#[test]
fn swarm_seeds_0_to_24() {
    nothing_goes_wrong(Profile::Swarm, 0..24);
}

#[test]
fn wild_seeds_0_to_24() {
    nothing_goes_wrong(Profile::Wild, 0..24);
}

#[test]
fn groups_get_a_newer_machine_version_while_nodes_of_two_work_together() {
    let stats = nothing_goes_wrong(Profile::Versions, 0..40);
    assert!(stats.raises >= 40, "{stats:?}");
}

#[test]
fn seeds_that_failed_once_do_not_fail_again() {
    for known in regressions::all() {
        let watch = Watch::default();
        if let Some(wrong) = run(known.seed, known.profile, Defect::None, watch).wrong {
            panic!("{} again: {wrong}\n  {}", known.what, replay(known.seed, known.profile, Defect::None, watch));
        }
    }
}
