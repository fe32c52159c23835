//! The same hosts without threads, in virtual time.

use super::*;

async fn replicates(in_place: bool) -> Vec<crate::runtime::HostStats> {
    let _entered = warren_env::simulation::Host::new(1).enter();
    let three = three_that(in_place).await;
    let leader = three.leader().await.clone();
    for _ in 0..100 {
        leader.send(GROUP, Bytes::from_static(b"x")).expect("room");
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    three.until("all is applied", || three.applied.iter().all(|a| a.load(Ordering::Acquire) == 100)).await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    three.until("all sleep", || three.hosts.iter().all(|h| h.status(GROUP).is_some_and(|s| s.asleep))).await;
    let stats = three.hosts.iter().map(Host::stats).collect();
    three.shutdown();
    assert!(leader.send(GROUP, Bytes::new()).is_err());
    stats
}

#[tokio::test(start_paused = true)]
async fn a_task_elects_replicates_and_lets_groups_sleep() {
    for in_place in [false, true] {
        assert!(replicates(in_place).await.iter().all(|stats| stats.entries > 0 && stats.syncs > 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_writes_what_was_sent_before_it() {
    let _entered = warren_env::simulation::Host::new(1).enter();
    let three = three().await;
    let leader = three.leader().await.clone();
    tokio::time::sleep(Duration::from_millis(100)).await;
    let before = leader.stats().entries;
    leader.send(GROUP, Bytes::from_static(b"x")).expect("room");
    leader.shutdown();
    assert_eq!(leader.stats().entries, before + 1);
    three.shutdown();
}
