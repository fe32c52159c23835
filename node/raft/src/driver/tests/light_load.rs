//! What the driver saves when requests come one by one.

use super::*;

fn settled() -> (Cluster, usize) {
    let mut c = Cluster::new(3, 3, 1, plain);
    let leader = c.wait_leader();
    c.wait_equal();
    c.run(300);
    (c, leader)
}

#[test]
fn small_requests_that_arrive_during_a_write_share_an_entry() {
    for leader_disk_stalls in [false, true] {
        let (mut c, leader) = settled();
        c.stuck.extend(leader_disk_stalls.then_some(leader));
        (0..5).for_each(|n| c.ask(leader, &[Ask::PushSmall(n)]));
        c.run(500);
        assert_eq!(c.machine(leader).proposed.len(), 2);
        let applied = c.machine((leader + 1) % 3).waiting.iter().map(|(value, _)| *value);
        assert_eq!(applied.collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    }
}
