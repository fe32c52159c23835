//! What a driver measures.

use super::cluster::Cluster;
use super::{plain, pushes};

#[test]
fn a_leader_that_is_cut_off_shows_its_wait_and_its_successor_an_election() {
    let mut c = Cluster::new(3, 3, 4_300, plain);
    let old = c.wait_leader();
    let group = c.status(old).unwrap().group;
    c.run(200);
    let before = [0, 1, 2].map(|node| c.driver(node).counters());
    c.cut_off(old);
    c.ask(old, &pushes(0..1));
    c.run(300);
    assert!(c.driver(old).commit_latency_ms(group).unwrap() >= 200);
    assert_eq!(c.driver(old).counters(), before[old]);
    c.crash(old);
    let new = c.wait_leader();
    let after = c.driver(new).counters();
    assert!(after.pre_votes > before[new].pre_votes && after.elections > before[new].elections);
}
