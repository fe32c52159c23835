//! The metadata's leader is killed again and again while clients write.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use warren_cluster_tests::{Cluster, Node, Setup, Stop, rounds, runtime, wait_for};
use warren_jepsen::client::meta_kv::{MetaKv, had_no_effect};
use warren_proto::test_service::{AddRequest, GroupsRequest};

const SOON: Duration = Duration::from_secs(60);
const CLIENTS: usize = 4;
/// Additions that are acknowledged between two deaths.
const BETWEEN: u64 = 50;

/// What is known of a counter.
#[derive(Debug, Clone, Copy, Default)]
struct Known {
    acknowledged: i64,
    /// Somebody does not know whether one more was done.
    uncertain: bool,
}

/// How to reach a node, also one that is down.
#[derive(Clone)]
struct Way {
    address: std::net::SocketAddr,
    secret: String,
}

impl Way {
    fn to(node: &Node) -> Way {
        Way { address: node.peer_address(), secret: node.secret().to_owned() }
    }

    async fn open(&self) -> Option<MetaKv> {
        MetaKv::connect(self.address, &self.secret).await.ok()
    }
}

fn anyone(of: usize) -> usize {
    RandomState::new().hash_one(0) as usize % of
}

fn add(key: &str, delta: i64) -> AddRequest {
    AddRequest { key: key.to_owned(), delta }
}

/// Adds one after the other through any node. A counter of which something is uncertain gets no more, so that each
/// addition is judged by itself.
async fn count(client: usize, ways: Vec<Way>, stop: Arc<AtomicBool>, known: Arc<Mutex<HashMap<String, Known>>>) {
    let mut open = vec![None; ways.len()];
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        let node = anyone(ways.len());
        if open[node].is_none() {
            open[node] = ways[node].open().await;
        }
        let Some(kv) = &mut open[node] else {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        };
        let key = format!("{client}-{number}");
        let response = kv.add(add(&key, 1)).await;
        let mut known = known.lock().unwrap();
        let counter = known.entry(key).or_default();
        match response {
            Ok(reply) => {
                counter.acknowledged += 1;
                assert_eq!(reply.value, counter.acknowledged, "an addition was done twice, or got lost");
            }
            Err(why) if had_no_effect(&why) => panic!("an addition was refused: {why}"),
            Err(_) => {
                counter.uncertain = true;
                (open[node], number) = (None, number + 1);
            }
        }
    }
}

/// The index of the node that leads the metadata group, if all nodes that reply agree.
async fn leader(cluster: &Cluster) -> Option<usize> {
    for (index, node) in cluster.iter().enumerate() {
        let groups = Way::to(node).open().await?.groups(GroupsRequest { digest: false }).await.ok()?.groups;
        if groups.iter().any(|group| group.name == "metadata" && group.role == "leader") {
            return Some(index);
        }
    }
    None
}

#[test]
fn additions_are_done_once_while_the_leader_is_killed_again_and_again() {
    let mut cluster = Setup::new().tested().start(3);
    let runtime = runtime();
    let stop = Arc::new(AtomicBool::new(false));
    let known: Arc<Mutex<HashMap<String, Known>>> = Arc::default();
    let ways: Vec<Way> = cluster.iter().map(Way::to).collect();
    let client = |number| runtime.spawn(count(number, ways.clone(), Arc::clone(&stop), Arc::clone(&known)));
    let clients: Vec<_> = (0..CLIENTS).map(client).collect();
    let acknowledged = || known.lock().unwrap().values().map(|counter| counter.acknowledged as u64).sum::<u64>();
    for _ in 0..rounds(3) {
        let goal = acknowledged() + BETWEEN;
        wait_for("additions to be acknowledged", SOON, || (acknowledged() >= goal).then_some(()));
        let leader = wait_for("the metadata to have a leader", SOON, || runtime.block_on(leader(&cluster)));
        cluster[leader].stop(Stop::Kill);
        // The others go on without it.
        let goal = acknowledged() + BETWEEN;
        wait_for("additions to be acknowledged by the others", SOON, || (acknowledged() >= goal).then_some(()));
        cluster.restart(leader);
    }
    stop.store(true, Ordering::Relaxed);
    for client in clients {
        runtime.block_on(client).expect("no addition is done twice, lost or refused");
    }
    let known = known.lock().unwrap();
    let uncertain = known.values().filter(|counter| counter.uncertain).count();
    println!("{} additions acknowledged, {uncertain} uncertain", known.values().map(|c| c.acknowledged).sum::<i64>());
    runtime.block_on(async {
        let mut kv = ways[0].open().await.expect("the node runs");
        for (key, counter) in known.iter() {
            let value = kv.add(add(key, 0)).await.expect("the cluster is whole").value;
            let most = counter.acknowledged + i64::from(counter.uncertain);
            assert!((counter.acknowledged..=most).contains(&value), "counter {key} is {value}: {counter:?}");
        }
    });
}
