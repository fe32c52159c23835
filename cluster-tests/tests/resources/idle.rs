//! What nodes cost that nobody uses.

use std::time::{Duration, Instant};

use warren_cluster_tests::process::{anonymous_megabytes, processor_seconds, resident_megabytes, wakeups};
use warren_cluster_tests::{Cluster, rounds};

/// For each node, core and second: about twice what the timers need. Unlike processor time, this does not rise on a
/// slow host.
const MAX_WAKEUPS: f64 = 90.0;
/// For all nodes together. A thread that spins is never woken, and shows only in its share of a processor.
const MAX_SHARE: f64 = if cfg!(debug_assertions) { 0.2 } else { 0.05 };

#[test]
fn idle_nodes_cost_next_to_nothing() {
    let cluster = Cluster::start(3);
    std::thread::sleep(Duration::from_secs(3));
    let pids: Vec<u32> = cluster.iter().filter_map(|node| node.pid()).collect();
    let used = || pids.iter().map(|pid| processor_seconds(*pid)).sum::<f64>();
    let woken = || pids.iter().map(|pid| wakeups(*pid) as f64).sum::<f64>();

    let began = Instant::now();
    let used_before = used();
    let woken_before = woken();
    std::thread::sleep(Duration::from_secs(rounds(5) as u64));
    let share = (used() - used_before) / began.elapsed().as_secs_f64();
    let rate = (woken() - woken_before) / began.elapsed().as_secs_f64() / pids.len() as f64;
    let megabytes: Vec<f64> = pids.iter().map(|pid| resident_megabytes(*pid)).collect();
    println!("three idle nodes: {share:.4} of a processor, {rate:.0} wakeups/s each, resident MB {megabytes:.0?}");

    // A node has threads for each core, and some on any host.
    let cores = std::thread::available_parallelism().map_or(1, usize::from).max(2);
    assert!(rate < MAX_WAKEUPS * cores as f64, "an idle node wakes {rate:.0} times a second");
    assert!(share < MAX_SHARE, "three idle nodes use {share:.4} of a processor");
    for (pid, resident) in pids.into_iter().zip(megabytes) {
        let data = anonymous_megabytes(pid);
        assert!(data < 35.0, "an idle node holds {data:.0} MB of data");
        // Unoptimised code alone takes 50 MB.
        assert!(cfg!(debug_assertions) || resident < 60.0, "an idle node holds {resident:.0} MB");
    }
}
