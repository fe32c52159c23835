//! Seeds that must pass, seeds that must replay, and defects that the invariants must find.

use std::collections::BTreeSet;
use std::process::Command;

use warren_broker::feature_flags::catalogue;

/// Runs the simulation, and returns what it printed: as an error if a seed failed.
fn simulate(arguments: &str) -> Result<String, String> {
    let output = Command::new(env!("CARGO_BIN_EXE_warren-broker-sim")).args(arguments.split(' ')).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn passes(arguments: &str) {
    let summary =
        simulate(arguments).unwrap_or_else(|failures| panic!("replay with `make simulate SEED=n`:\n{failures}"));
    println!("{summary}");
}

/// Runs a script with its classic queues in Raft groups, as shipped, and then in the local store.
fn passes_on_both_hosts(script: &str) {
    passes(&format!("run 1 --script {script}"));
    passes(&format!("run 1 --script {script} --replicas 1"));
}

#[test]
fn seeds_from_5() {
    passes("sweep --from 5 --count 12 --jobs 1");
}

#[test]
fn seeds_from_17() {
    passes("sweep --from 17 --count 12 --jobs 1");
}

#[test]
fn most_seeds_have_the_default_replicas_and_some_have_others() {
    let plans = simulate("sweep --from 5 --count 24 --list").unwrap();
    let count = |replicas: &str| plans.matches(&format!("classic_replicas={replicas}")).count();
    assert!(count("None") > 12 && count("Some(1)") > 0, "{plans}");
}

#[test]
fn seeds_that_lose_a_disk_or_a_node_in_a_conversion() {
    passes("sweep --from 7000 --count 40 --jobs 1 --with strikes_conversion=true");
}

#[test]
fn seeds_whose_clients_fill_small_disks() {
    passes("sweep --from 7000 --count 40 --jobs 1 --with Hoard");
}

#[test]
fn common_bodies_stay_shared_through_conversions() {
    passes("run 1 --script converted-fan-out");
}

#[test]
fn a_queue_outlasts_the_disk_of_its_first_new_replica() {
    passes("run 1 --script replica-lost-in-conversion");
}

#[test]
fn a_qos_2_message_that_a_power_cut_took_from_its_queue_arrives_when_it_is_resent() {
    passes("run 1 --control unsynced-qos2");
}

#[test]
fn dead_letters_wait_for_room_and_arrive_as_consumers_make_it() {
    passes("run 1 --script dead-letters-on-small-disks");
}

#[test]
fn a_small_follower_holds_messages_back_and_its_disk_drains() {
    passes("run 1 --script small-follower");
}

#[test]
fn a_fan_out_to_replicated_queues_crosses_each_lane_once() {
    passes("run 1 --script fan-out");
}

#[test]
fn a_classic_queue_of_the_legacy_store_gets_its_replicas_when_all_nodes_have_room() {
    passes("run 1 --script default-replicas-after-upgrade");
}

#[test]
fn the_metadata_outlasts_each_of_three_zones() {
    passes("run 1 --script zones-fail");
}

#[test]
fn outdated_legacy_tables_bring_back_no_limit() {
    passes("run 1 --script cut-off-minority");
    passes("run 1 --script paused-minority");
}

#[test]
fn quorum_queues_keep_their_guarantees_in_partitions_of_the_legacy_store() {
    for (seed, handling) in [(2246, "Ignore"), (2278, "PauseMinority"), (3858, "PauseMinority")] {
        let plan = simulate(&format!("sweep --from {seed} --count 1 --list")).unwrap();
        assert!(plan.contains(&format!("partition_handling=Some({handling})")), "{plan}");
        passes(&format!("run {seed}"));
    }
}

#[test]
fn planned_maintenance_loses_nothing() {
    let count = if is_full_size() { 6 } else { 3 };
    passes(&format!("sweep --from 1 --count {count} --jobs 1 --planned"));
}

#[test]
fn those_seeds_run_every_workload_and_fault_that_others_do() {
    let names = |count: u32| -> BTreeSet<String> {
        let plans = simulate(&format!("sweep --from 5 --count {count} --list")).unwrap();
        plans.split(|c: char| !c.is_alphabetic()).map(str::to_owned).collect()
    };
    assert_eq!(names(24), names(1_000));
}

#[test]
fn those_seeds_enable_the_newest_feature_flag() {
    let mut flags = catalogue::core().into_iter().map(|entry| entry.properties.name);
    let newest = flags.rfind(|name| name.starts_with("warren_")).unwrap();
    assert!(simulate("sweep --from 5 --count 24 --list").unwrap().contains(&newest));
}

#[test]
fn a_sweep_of_pairs_plans_each_workload_with_each_fault() {
    let plans = simulate("sweep --from 1 --count 500 --pairs --list").unwrap();
    let last = plans.lines().last().unwrap();
    assert!(last.starts_with("reached "), "{last}");
}

#[test]
fn a_short_sweep_of_pairs_names_those_that_it_did_not_reach() {
    let summary = simulate("sweep --from 1 --count 1 --pairs").unwrap();
    let counts = summary.lines().find(|line| line.starts_with("reached ")).unwrap();
    let counts: Vec<usize> = counts.split(' ').filter_map(|word| word.parse().ok()).collect();
    let [reached, all] = counts[..] else { panic!("{summary}") };

    let named = summary.lines().filter(|line| line.starts_with("not reached: ")).flat_map(|line| line.split(','));
    assert!(reached > 0, "{summary}");
    assert_eq!(reached + named.count(), all, "{summary}");
}

#[test]
fn a_mixed_sweep_gives_half_of_its_seeds_a_standby() {
    let seeds = simulate("sweep --from 1 --count 1000 --mixed --list").unwrap();
    let with_standby = seeds.lines().filter(|line| !line.contains("Plan")).count();
    assert!((400..600).contains(&with_standby), "{with_standby}");
}

#[test]
fn a_standby_and_its_primary_swap_roles_amid_faults() {
    passes("sweep --from 7 --count 2 --jobs 1 --standby switches");
}

/// In this run, both sites write the same index of a queue in the same millisecond.
#[test]
fn a_former_primary_reuses_no_entry_that_it_wrote_after_the_promotion() {
    passes("run 1798946407246 --standby switches");
}

#[test]
fn a_standby_keeps_dead_letters_until_its_copy_of_their_target_has_them() {
    for story in ["1 --standby target-behind", "2 --standby long-outage"] {
        passes(&format!("run {story}"));
        let failure = simulate(&format!("run {story} --defect forget-passed-on")).unwrap_err();
        assert!(failure.contains("50 confirmed messages are lost"), "{failure}");
    }
}

#[test]
fn a_standby_keeps_moved_messages_until_its_copy_of_their_target_has_them() {
    for story in ["1 --standby moves-behind", "2 --standby moves-behind", "1 --standby moves-planned"] {
        passes(&format!("run {story}"));
    }
}

#[test]
fn a_standbys_time_holds_for_queues_and_routes_that_it_never_had() {
    for story in ["route-lost", "target-unseen", "drain-hidden", "churn"] {
        passes(&format!("run 1 --standby {story}"));
    }
    passes("run 2 --standby drain-hidden");
}

#[test]
#[ignore = "each waits for its audit to time out: part of make test-full"]
fn the_stories_of_moves_and_unseen_queues_find_their_defects() {
    for story in [
        "1 --standby moves-behind --defect forget-passed-on",
        "2 --standby moves-behind --defect forget-passed-on",
        "1 --standby route-lost --defect drop-lost-routes",
        "1 --standby target-unseen --defect forget-deleted",
        "1 --standby drain-hidden --defect forget-deleted",
    ] {
        let failure = simulate(&format!("run {story}")).unwrap_err();
        assert!(failure.contains("confirmed messages are lost"), "{failure}");
    }
}

#[test]
fn a_standby_has_the_messages_that_left_deleted_queues_and_exchanges() {
    for story in ["2 --standby sources-deleted", "1 --standby sources-replaced", "1 --standby sources-draining"] {
        passes(&format!("run {story}"));
    }
}

#[test]
fn a_promotion_keeps_the_deadlines_of_a_queue_whose_time_is_ahead() {
    passes("run 1 --standby queue-ahead");
    let failure = simulate("run 1 --standby queue-ahead --defect ignore-leads").unwrap_err();
    assert!(failure.contains("a message is overdue"), "{failure}");
}

#[test]
fn a_seed_gives_the_same_trace_in_two_processes() {
    let count = if is_full_size() { 2 } else { 1 };
    passes(&format!("sweep --from 61 --count {count} --jobs 1 --twice"));
}

#[test]
#[ignore = "scripts guard these fixes: part of make test-full"]
fn random_seeds_that_found_a_fault_pass() {
    for line in include_str!("../regressions.txt").lines().filter(|line| !line.starts_with('#')) {
        passes(&format!("run {}", line.split(' ').next().unwrap()));
    }
}

#[test]
fn a_consumer_that_is_cut_off_for_a_while_keeps_its_messages_and_settles_them() {
    passes("run 1 --script consumer-away-briefly");
}

#[test]
fn a_consumer_that_is_cut_off_for_a_minute_loses_its_messages() {
    passes("run 1 --script consumer-away-for-long");
}

#[test]
fn a_removal_leaves_a_working_majority() {
    passes("run 1 --script removal-keeps-majority");
}

#[test]
fn two_of_five_nodes_are_decommissioned_amid_faults() {
    passes("run 1 --script five-to-three");
}

#[test]
fn two_of_five_nodes_are_decommissioned_together_amid_faults() {
    passes("run 1 --script five-to-three-at-once");
}

#[test]
fn an_addition_amid_a_removal_leaves_the_group_and_its_record_alike() {
    passes("run 1 --script addition-amid-removal");
}

#[test]
fn nodes_that_a_forced_recovery_left_behind_are_fenced() {
    for seed in 1..=4 {
        passes(&format!("run {seed} --script forced-recovery"));
    }
}

#[test]
fn a_first_publish_that_a_leader_lost_is_soon_sent_again() {
    passes("run 1 --script first-publish-lost");
}

#[test]
fn a_stream_consumer_starts_at_its_offset_on_a_node_that_is_behind() {
    passes("run 1 --script offset-at-former-leader");
}

#[test]
fn a_consumer_is_served_when_its_node_comes_back_while_nobody_leads() {
    passes("run 1 --script consumer-returns-without-leader");
}

#[test]
fn publishes_under_way_when_their_leader_pauses_are_all_confirmed_in_order_and_once() {
    passes("run 1 --script publishes-across-pause");
}

#[test]
fn shovels_go_on_after_the_home_of_their_source_has_restarted() {
    passes("run 1 --script shovel-source-restarts");
}

#[test]
fn a_shovel_keeps_what_it_holds_through_an_import_and_a_refusal() {
    passes("run 1 --script unchanged-import");
    passes("run 1 --script refused-message");
}

#[test]
fn a_shovel_from_a_stream_goes_on_where_it_stopped() {
    passes("run 1 --script stream-position");
    passes("run 1 --script stream-from-next");
}

#[test]
fn a_shovel_skips_nothing_of_a_stream_that_it_takes_for_a_queue() {
    passes("run 1 --script undeclared-stream");
}

#[test]
fn a_shovel_does_not_use_up_the_delivery_limit_of_its_source() {
    passes("run 1 --script shovel-at-delivery-limit");
}

#[test]
fn a_shovel_paces_its_retries_at_an_exchange_of_another_broker() {
    passes("run 1 --script paced-retries");
}

#[test]
fn a_link_drains_and_deletes_its_former_queue() {
    passes("run 1 --script renamed-cluster");
    passes("run 1 --script moved-upstream");
}

#[test]
fn a_removed_link_or_shovel_has_its_queue_drained_and_deleted() {
    passes("run 1 --script removed-link");
    passes("run 1 --script removed-shovel");
}

#[test]
fn a_link_or_shovel_shares_its_queue_with_no_other_consumer() {
    passes("run 1 --script shared-upstream-queue");
    passes("run 1 --script left-upstream-consumer");
}

#[test]
fn a_two_way_link_follows_the_consumers_through_an_alarm_and_crashes() {
    passes_on_both_hosts("two-way-classic");
    passes("run 1 --script two-way-quorum");
}

#[test]
fn a_consumer_is_served_soon_after_its_classic_queues_home_has_restarted() {
    passes("run 1 --script home-restarts");
}

#[test]
fn a_qos_0_subscriber_gets_each_dead_letter_once_across_a_failover() {
    passes("run 1 --script dead-letters-to-qos0");
    assert!(simulate("run 1 --script dead-letters-to-qos0 --defect unstamped-copies").is_err());
}

#[test]
fn no_delayed_message_is_early_after_a_boot_with_a_wrong_clock_behind_a_slow_link() {
    passes("run 1 --script wrong-clock-behind-slow-link");
}

#[test]
fn a_minority_of_wrong_clocks_makes_nothing_early_or_late() {
    passes_on_both_hosts("minority-of-wrong-clocks");
    passes("run 2 --script two-wrong-clocks-of-five");
    passes("run 1 --script leader-with-wrong-clock");
    passes("run 1 --script clock-loses-its-lead");
}

#[test]
fn correcting_clocks_that_were_behind_makes_nothing_early() {
    passes("run 1 --script clocks-go-back");
    passes("run 2 --script lone-clock-goes-back");
    passes("run 1 --script no-majority-of-clocks");
}

#[test]
fn an_mqtt_session_ages_only_while_the_cluster_runs() {
    passes("run 1 --script sessions-across-outages");
    passes("run 1 --script sessions-without-majority");
    passes("run 1 --standby late-promotion");
}

#[test]
fn a_publisher_makes_way_for_a_fast_consumer_and_not_for_a_slow_one() {
    passes("run 1 --script consumer-comes-first");
}

#[test]
fn a_publish_that_a_restarted_classic_queue_may_have_had_is_rejected() {
    passes("run 1 --script confirm-lost-with-home");
}

#[test]
fn reading_keeping_and_catching_up_with_a_sparse_backlog_cost_what_is_guaranteed() {
    passes_on_both_hosts("sparse-backlog");
}

#[test]
fn the_ends_of_a_chain_of_nodes_soon_reach_each_other() {
    passes("run 1 --script chain-of-relays");
}

#[test]
fn a_node_with_outdated_metadata_cannot_bring_back_its_removed_replica() {
    passes("run 1 --script removed-replica-stays-out");
}

#[test]
fn a_late_removal_of_a_mirror_spares_the_quorum_queue() {
    passes_on_both_hosts("late-removal-of-mirror");
}

#[test]
fn a_majority_of_disks_sets_the_pace_of_quorum_and_mirrored_queues() {
    for script in ["leader-stalls", "leader-slow", "own-node-slow", "all-disks-slow"] {
        passes(&format!("run 1 --script {script}"));
    }
}

#[test]
fn a_classic_queue_confirms_acknowledged_messages_without_their_sync() {
    passes("run 1 --script consumed-in-stall");
}

#[test]
fn a_node_with_a_slow_disk_follows_declarations_and_paces_none() {
    passes_on_both_hosts("replies-to-new-queues");
    passes("run 1 --script declarations-in-stall");
}

/// Checks that a script passes, and that each defect fails it with a violation that contains `sign`.
fn guards_against(script: &str, defects: &[&str], sign: &str) {
    passes(&format!("run 1 --script {script}"));
    for defect in defects {
        let outcome = simulate(&format!("run 1 --script {script} --defect {defect}"));
        assert!(outcome.as_ref().is_err_and(|line| line.contains(sign)), "{defect}: {outcome:?}");
    }
}

#[test]
fn a_node_that_returns_routes_the_reply_to_what_it_delivers() {
    guards_against("reply-after-absence", &["no-marks", "stale-routes"], "has no route");
}

#[test]
fn the_metadata_overtakes_messages_on_a_narrow_link() {
    guards_against("metadata-on-narrow-link", &["no-metadata-lane"], "a local queue took");
}

#[test]
fn unsynced_metadata_counts_towards_no_majority() {
    guards_against("followers-lose-power", &["count-receipts"], "declaration is lost");
}

#[test]
fn a_node_recovers_the_metadata_that_it_applied_and_forgot() {
    passes_on_both_hosts("applied-metadata-forgotten");
}

#[test]
fn simultaneous_changes_of_settings_see_each_other() {
    guards_against("racing-changes", &["outdated-plans"], "6 pairs");
}

#[test]
fn replicas_stay_alike_when_arguments_change() {
    guards_against("replica-after-change", &["start-from-current-arguments"], "differ in group");
    for seed in 1..=if is_full_size() { 20 } else { 1 } {
        passes(&format!("run {seed} --script changes-amid-conversions"));
    }
}

#[test]
fn a_former_leader_does_not_judge_a_change_by_its_old_backlog() {
    passes("run 1 --script change-at-former-leader");
}

#[test]
fn a_removed_argument_stays_removed() {
    guards_against("leader-without-metadata", &["revive-arguments"], "of its 5 messages");
}

#[test]
fn a_replica_remembers_the_seal_of_a_prune() {
    guards_against("restart-amid-prune", &["unsynced-seal"], "deleted a confirmed message");
}

#[test]
fn a_leader_remembers_the_removal_that_it_has_reported() {
    guards_against("power-loss-after-removal", &["unsynced-membership"], "has no leader");
}

#[test]
fn the_traffic_of_busy_metadata_follows_its_writes() {
    passes("run 1 --script busy-metadata");
}

#[test]
fn a_crowd_slows_only_itself_and_nobody_is_thrown_out() {
    passes("run 1 --script crowd");
}

#[test]
fn a_connection_that_was_abandoned_in_line_throws_nobody_out() {
    passes("run 1 --script link-lost-in-line");
}

#[test]
fn wills_that_wait_for_a_silent_node_keep_no_client_out() {
    passes("run 1 --script wills-for-silent-node");
}

#[test]
fn the_wills_of_a_failed_node_are_published_once_unless_their_clients_return() {
    passes("run 1 --script wills-of-crashed-node");
    passes("run 1 --script wills-of-paused-node");
}

#[test]
fn a_node_that_stops_retains_the_wills_of_a_crowd() {
    passes("run 1 --script crowd-at-stop");
}

#[test]
fn seeds_with_slow_and_stalled_disks() {
    passes("sweep --from 2000 --count 15 --jobs 1 --with StalledDisk");
}

#[test]
fn a_leader_that_counts_an_unsynced_entry_is_found() {
    is_shown("count-unsynced", "are lost", "power-loss-in-stall");
}

#[test]
fn a_replica_catches_up_as_soon_as_its_full_disk_has_room() {
    passes("run 1 --script disk-full-briefly");
}

#[test]
fn damaged_entries_are_fetched_from_whichever_replica_has_them() {
    for script in ["damage-everywhere", "damage-at-leader", "damage-behind-snapshots", "scrub"] {
        passes(&format!("run 1 --script {script}"));
    }
}

#[test]
fn a_damaged_body_is_fetched_for_all_its_queues() {
    passes("run 1 --script damaged-body");
}

#[test]
fn copies_of_queues_keep_each_shared_body_once() {
    for story in ["--script rebuilt-fan-out", "--script decommission-fan-out", "--standby fan-out"] {
        passes(&format!("run 1 {story}"));
    }
}

#[test]
fn fast_and_slow_queues_share_bodies_amid_faults_and_damage() {
    let plan = simulate("sweep --from 8090 --count 1 --list").unwrap();
    assert!(plan.contains("FanOut"), "{plan}");
    passes("run 8090");
}

#[test]
fn a_deleted_classic_queue_passes_on_its_dead_letters_after_a_restart() {
    passes("run 1 --script deleted-source-restarts");
}

#[test]
fn a_deleted_queue_keeps_trying_a_full_target() {
    passes_on_both_hosts("deleted-source-awaits-room");
}

#[test]
fn a_deletion_waits_for_its_channels_rejections() {
    passes("run 1 --script deletion-behind-rejections");
}

#[test]
fn a_restarted_queue_keeps_the_consumer_of_a_full_channel() {
    passes("run 1 --script full-channel-reattaches");
}

#[test]
fn a_node_that_is_away_holds_up_no_client_of_the_others() {
    for script in ["crash-frees-queues", "crash-frees-consumers", "closed-sessions-end", "qos0-to-silent-node"] {
        passes(&format!("run 1 --script {script}"));
    }
}

#[test]
fn the_successor_of_a_consumer_that_leaves_gets_the_messages_in_order() {
    passes("run 1 --script dies-while-held");
    passes_on_both_hosts("unsubscribes-amid-deliveries");
}

#[test]
fn a_quiet_queue_delivers_on_a_node_whose_stalled_disk_other_queues_have_flooded() {
    passes("run 1 --script quiet-queue-in-stall");
}

#[test]
fn a_conditional_deletion_sees_the_last_acknowledgement() {
    passes("run 1 --script deletion-behind-ack");
}

#[test]
fn what_closed_channels_leave_for_an_absent_node_arrives() {
    passes("run 1 --script connection-per-message");
    passes("run 1 --script sensors-beside-pause");
}

#[test]
fn closed_channels_take_bounded_memory_without_a_disk_or_a_majority() {
    passes("run 1 --script sensors-beside-full-disk");
    passes("run 1 --script sensors-without-majority");
}

#[test]
fn a_publish_without_a_confirm_waits_for_its_queue_or_ends_its_channel() {
    passes("run 1 --script first-publishes-wait");
    passes("run 1 --script drop-ends-channel");
}

#[test]
fn a_close_is_announced_before_its_sessions_end() {
    passes("run 1 --script publishes-cross-close");
    passes("run 1 --script reconnects-at-once");
}

#[test]
fn only_a_node_that_is_cut_off_doubts_a_missing_route() {
    passes("run 1 --script unknown-queue");
    passes("run 1 --script unroutable-in-election");
    passes("run 1 --script unroutable-on-one-of-two");
}

#[test]
fn only_a_node_that_stays_cut_off_refuses_new_clients() {
    passes("run 1 --script cut-off-admits-nobody");
    passes("run 1 --script one-of-two-admits");
}

#[test]
fn a_job_stays_in_its_queue_if_its_result_has_no_room() {
    passes("run 1 --script workers-beside-full-disk");
}

#[test]
fn a_close_does_not_wait_for_a_silent_qos_0_subscriber() {
    passes("run 1 --script qos0-beside-pause");
}

#[test]
fn a_backlog_obeys_alarms_and_outlasts_a_drain() {
    passes("run 1 --script drain-beside-backlog");
    passes("run 1 --script drain-beside-held-client");
}

#[test]
fn a_drain_discards_no_publish_of_a_blocked_client() {
    passes("run 1 --script drain-beside-blocked-client");
}

#[test]
fn a_busy_client_does_not_hold_up_a_drain() {
    passes("run 1 --script drain-beside-busy-client");
}

/// Runs a seed, and fails unless it has filled the accounts that the workloads leave alone.
fn fills_the_accounts_of_services(arguments: &str) {
    let summary = simulate(arguments).unwrap();
    for account in ["commits", "refusals", "deduplication", "scans", "exports"] {
        assert!(summary.contains(&format!(" filled.{account} ")), "{account} was not filled: {summary}");
    }
}

#[test]
fn full_accounts_of_services_lose_and_repeat_nothing() {
    fills_the_accounts_of_services("run 1 --script full-accounts");
}

#[test]
fn a_seed_with_small_bounds_fills_the_accounts_of_services() {
    fills_the_accounts_of_services("run 4019");
}

#[test]
fn an_export_without_room_is_refused_in_the_end() {
    passes("run 1 --script export-without-room");
}

#[test]
fn a_held_worker_does_not_time_out() {
    passes("run 1 --script held-worker");
}

#[test]
fn a_large_message_without_a_majority_holds_up_no_other() {
    passes("run 1 --script large-beside-minority");
}

#[test]
fn a_slow_requester_loses_no_direct_reply_and_holds_up_no_server() {
    passes("run 1 --script slow-requester");
    passes("run 1 --script stopped-requester");
}

#[test]
fn results_wait_only_for_room_and_their_drops_are_counted() {
    passes_on_both_hosts("full-targets");
    passes_on_both_hosts("deleted-target");
    passes("run 1 --script unavailable-qos0-target");
}

#[test]
fn an_mqtt_client_of_a_paused_node_connects_when_that_resumes() {
    passes("run 1 --script mqtt-connect-across-pause");
}

#[test]
fn the_consumers_of_a_gone_node_are_not_listed() {
    passes_on_both_hosts("gone-consumers-unlisted");
}

#[test]
fn a_job_that_was_overtaken_takes_no_further_batch() {
    passes("run 1 --script job-overtaken");
}

#[test]
fn a_message_takes_few_peer_frames_and_syncs() {
    passes("run 1 --script one-message");
}

#[test]
fn an_idle_node_seldom_wakes() {
    passes("run 1 --script idle");
}

#[test]
fn a_fan_out_to_the_local_store_crosses_the_network_once_for_each_node() {
    passes("run 1 --script fan-out --replicas 1");
}

#[test]
fn a_job_on_a_replica_that_is_behind_sees_no_message_that_has_left() {
    passes("run 1 --script job-at-stale-replica");
    let failure = simulate("run 1 --script job-at-stale-replica --defect stale-cursor").unwrap_err();
    assert!(failure.contains("sees a consumed message"), "{failure}");
}

/// The first of `seeds` that fails with a defect, and the line that says why.
fn first_failure(defect: &str, seeds: &str) -> Option<(u64, String)> {
    let output = simulate(&format!("sweep {seeds} --jobs 1 --max-failures 1 --defect {defect}")).err()?;
    let line = output.lines().next()?;
    println!("{line}");
    Some((line.split([' ', '=']).nth(1).unwrap().parse().unwrap(), line.to_owned()))
}

/// Searches the seeds whose plan has the words of `plan` for one that shows a defect, and passes without it.
fn search(defect: &str, sign: &str, plan: &str) {
    let mut from = 1;
    let failures = std::iter::from_fn(|| {
        let failure = first_failure(defect, &format!("--from {from} --count 10000000 --with {plan}"))?;
        from = failure.0 + 1;
        Some(failure)
    });
    let (seed, _) =
        failures.take(9).find(|(_, line)| line.contains(sign)).unwrap_or_else(|| panic!("no seed finds {defect}"));
    passes(&format!("run {seed}"));
}

fn is_full_size() -> bool {
    std::env::var_os("WARREN_TEST_FULL_SIZE").is_some()
}

/// Checks that a control shows a defect by a violation that contains `sign`, and passes without the defect.
fn is_shown(defect: &str, sign: &str, control: &str) {
    for seed in 1..=if is_full_size() { 10 } else { 1 } {
        let run = format!("run {seed} --control {control}");
        assert_eq!(simulate(&run).err(), None, "{run}");
        let outcome = simulate(&format!("{run} --defect {defect}"));
        assert!(outcome.as_ref().is_err_and(|line| line.contains(sign)), "{run} --defect {defect}: {outcome:?}");
    }
}

/// Like [`is_shown`], and the random workloads must find the defect too. Which seed does shifts with the code, so only
/// `make test-full` searches.
fn is_found(defect: &str, sign: &str, control: &str, plan: &str) {
    is_shown(defect, sign, control);
    if is_full_size() {
        search(defect, sign, plan);
    }
}

#[test]
fn a_node_that_is_stale_behind_one_cut_link_is_found() {
    is_found("no-relay", "stable", "cut-link", "[Bindings],[CutLink],step_ms=10");
}

#[test]
fn a_publisher_that_waits_for_a_qos_0_subscriber_is_found() {
    is_found("wait-for-subscriber", "is not served", "silent-subscriber", "[Pause],step_ms=10,nodes=3");
}

#[test]
fn an_owner_that_outlasts_its_node_is_found() {
    is_found("no-eviction", "succeeding the owner", "owner-crashes", "departure=Some,step_ms=10,nodes=3");
}

#[test]
fn an_alarm_that_outlasts_its_node_is_found() {
    is_found("stale-alarms", "without a cause", "crash-in-alarm", "MemoryAlarm,Kill,interval_ms=2000,step_ms=10");
}

#[test]
fn a_confirm_into_a_deleted_queue_is_found() {
    is_found("confirm-deleted", "are lost", "redeclare", "[Redeclare],instances=4,step_ms=10");
}

#[test]
#[ignore = "searches for a seed: part of make test-full"]
fn random_seeds_find_a_consumer_that_stalls() {
    search("credit-not-refilled", "has got none", "[Quorum],instances=4,step_ms=10,interval_ms=14000");
}

#[test]
fn a_consumer_that_waits_for_a_former_leader_is_found() {
    is_shown("former-leader", "makes no progress", "late-announcement");
}

#[test]
fn classic_dead_letters_that_are_released_early_are_found() {
    is_found("release-dead-letters", "are lost", "classic-dead-letters", "[DeadLetters],[Cascade],instances=4");
}

#[test]
fn a_consumer_that_is_served_while_it_should_make_way_is_found() {
    is_found(
        "quiescing-served",
        "has a higher priority",
        "handover",
        "[Quorum],[ClockStep],instances=4,step_ms=10,nodes=3",
    );
}

#[test]
fn a_job_that_deletes_before_the_confirm_is_found() {
    is_found("delete-unconfirmed", "are lost", "move", "[Redrive],instances=4,step_ms=10");
}

#[test]
fn a_dropped_last_copy_of_a_qos_2_message_is_found() {
    is_found("drop-last-copy", "are lost", "unread-qos2", "[MqttSessions],[Stop],instances=4,Classic,step_ms=10");
}

#[test]
fn a_message_that_is_lost_when_it_is_requeued_is_found() {
    is_found("return-lost", "are lost", "requeue", "[Quorum],step_ms=10");
}

#[test]
fn a_publish_that_is_enqueued_again_is_found() {
    is_found("duplicates", "for the first time again", "resend", "[Quorum],step_ms=10");
}

#[test]
fn requeued_messages_among_new_ones_are_found() {
    is_found("return-to-lane", "for the first time again", "requeue", "[Quorum],step_ms=10");
}

#[test]
fn a_second_active_consumer_is_found() {
    is_found("two-active", "is the active consumer", "handover", "[Quorum],step_ms=10");
}

#[test]
fn an_unmarked_redelivery_is_found() {
    is_found("unmarked", "for the first time again", "requeue", "[Quorum],step_ms=10");
}

#[test]
fn a_publish_that_is_refused_and_sent_is_found() {
    is_found("send-refused", "was refused, and delivered", "overflow", "[Quorum],step_ms=10");
}

#[test]
fn dead_letters_that_are_settled_before_they_arrive_are_found() {
    is_found("settle-dead-letters", "are lost", "quorum-dead-letters", "[DeadLetters],Kill,step_ms=10");
}

#[test]
fn a_dead_letter_that_is_repeated_after_a_failover_is_found() {
    is_found("unstamped-copies", "for the first time again", "dead-letter-resend", "[DeadLetters],Kill,step_ms=10");
}

#[test]
fn an_early_delivery_a_repeated_key_and_a_group_out_of_order_are_found() {
    is_found("ignore-handling", "ms early", "delays", "[Delays]");
    is_found("ignore-handling", "for the first time again", "deduplication", "[Deduplication]");
    is_found("ignore-handling", "for the first time again", "deduplicating-exchange", "[Deduplication]");
    is_found("ignore-handling", "of its group", "groups", "[Groups]");
}

#[test]
fn a_job_that_runs_twice_without_atomic_commits_is_found() {
    is_found("plain-commits", "was committed twice", "half-commit", "[AtomicCommits],Kill");
}

#[test]
fn an_atomic_commit_whose_reply_is_lost_succeeds_once() {
    passes("run 1 --control commit-resend");
}

#[test]
fn each_job_is_committed_once_amid_faults_and_maintenance() {
    for mode in ["", " --planned"] {
        let plan = simulate(&format!("sweep --from 3264 --count 1 --list{mode}")).unwrap();
        assert!(plan.contains("AtomicCommits"), "{plan}");
        passes(&format!("run 3264{mode}"));
    }
}

#[test]
fn a_lost_deferral_token_is_found() {
    is_found("ignore-handling", "a claim of the jobs", "deferrals", "[Deferrals]");
}

#[test]
fn claims_bring_their_deferred_messages_amid_faults() {
    let plan = simulate("sweep --from 6002 --count 1 --list").unwrap();
    assert!(plan.contains("Deferrals"), "{plan}");
    passes("run 6002");
}
