//! Nodes of different releases call each other by name, so a name that was released stays.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use regex::Regex;

/// Add a new call here. Those without a dot or a slash are commands behind `admin/`.
const NAMES: &str = "
    cluster.dismiss cluster.voting local_vote
    addresses/reply-address admin/ backup/1 broker/reply-address broker/used cluster.hello cluster.join
    cluster.standing cluster.time feature_flags.ask feature_flags.join_turn forget_cluster_node local_channels
    local_checkpoint local_close local_connections local_facts local_groups local_login_sources local_member
    local_message_sizes local_peek local_purge_legacy_store local_queue_jobs local_reset_history local_reset_logins
    local_sees local_shovels local_stats metadata.announce metadata.applied metadata.legacy queues/deleters queues/order
    queues/evicted queues/restarting queues/stopping recent-history/fetch recent-history/push streams/clients streams/endpoints streams/holes
    streams/read streams/status
    deduplication/evict standby/append standby/drains standby/outboxes standby/outflows standby/read queues/browse
    broker/quota local_history queues/repair
    local_restart_check placement/report secret/fingerprints
";

/// The text of the Rust files in a directory and below it.
fn sources(directory: &Path) -> String {
    let read = |path: &Path| match path.extension() {
        Some(extension) if extension == "rs" => fs::read_to_string(path).unwrap(),
        None if path.is_dir() && !path.ends_with("target") => sources(path),
        _ => String::new(),
    };
    fs::read_dir(directory).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

#[test]
fn the_names_of_peer_calls_are_pinned() {
    let code = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../node"));
    let registration = Regex::new(r"\.register\(\s*([A-Z0-9_]+),\s*Callers::").unwrap();
    let registered: BTreeSet<&str> = registration.captures_iter(&code).map(|found| found.extract::<1>().1[0]).collect();

    let constant = Regex::new(r#"const ([A-Z0-9_]+): &str = "([a-z0-9_./-]+)";"#).unwrap();
    let constants = constant.captures_iter(&code).map(|found| found.extract().1);
    let calls = constants.filter(|[constant, name]| {
        let is_method = (registered.contains(constant) || *constant == "AREA") && name.contains(['.', '/']);
        is_method || *constant == "COMMAND" || name.starts_with("local_")
    });

    let served: BTreeSet<&str> = calls.map(|[_, name]| name).collect();
    let pinned: BTreeSet<&str> = NAMES.split_whitespace().collect();
    let differing: Vec<_> = served.symmetric_difference(&pinned).collect();
    assert!(differing.is_empty(), "renamed, removed or not pinned yet: {differing:?}");
}
