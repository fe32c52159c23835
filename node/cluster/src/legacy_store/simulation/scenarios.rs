use futures_util::future::{join, join_all};
use warren_metastore::records::{Policy, User, Vhost};
use warren_metastore::tree::{Component, Op, Path};

use super::super::progress::Phase;
use super::*;

const PHASES: [Phase; 7] =
    [Phase::Check, Phase::Claim, Phase::Copy, Phase::CatchUp, Phase::Freeze, Phase::Switch, Phase::Finished];
/// Virtual time in which a healed cluster settles.
const SETTLE: Duration = Duration::from_secs(4);

fn simulate(scenario: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async { tokio::time::timeout(Duration::from_secs(600), scenario).await.expect("stuck") });
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("WARREN_LEGACY_SEEDS").map_or(8, |seeds| seeds.parse().unwrap())
}

fn add_user(name: &str) -> Write {
    User::with_password(name, b"", Default::default(), Vec::new()).create()
}

fn users(world: &World, node: &str) -> Vec<String> {
    User::list(&world.tree(node).unwrap()).unwrap().iter().map(|user| user.name.to_string()).collect()
}

/// Runs `faults` while a client on each of `nodes` writes. Then checks that all nodes agree and have every acknowledged
/// write exactly once. Returns the number of writes that were not acknowledged.
async fn under_load(world: &World, nodes: &[String], faults: impl Future<Output = ()>) -> usize {
    let done = std::cell::Cell::new(false);
    let client = async |node: &String| {
        let mut writes = Vec::new();
        while !done.get() {
            let path = Path::new(vec![Component::name(node), Component::name(writes.len().to_string())]);
            let write = Op::CounterAdd { path: path.clone(), delta: 1, initial: 0 };
            writes.push((path, world.write(node, write.into()).await.is_some()));
            world.delay(if writes.len() < 30 { 20 } else { 400 }).await;
        }
        writes
    };
    let (writes, ()) = join(join_all(nodes.iter().map(client)), async {
        faults.await;
        done.set(true);
    })
    .await;
    sleep(SETTLE).await;
    let writes = writes.concat();
    let tree = world.tree("n0").unwrap();
    for node in &world.names {
        assert!(world.tree(node).unwrap().changes_since(&tree).is_empty(), "{node} differs");
    }
    for (path, acknowledged) in &writes {
        let applied = tree.get(path).map_or(0, |node| node.properties.payload_version);
        assert!(applied == 1 || applied == 0 && !acknowledged, "{path} was applied {applied} times");
    }
    writes.iter().filter(|(_, acknowledged)| !acknowledged).count()
}

/// Migrates from `coordinator` and runs `fault` in `phase`; then heals, and migrates again.
async fn migrate_with(world: &Arc<World>, coordinator: &str, phase: Phase, fault: impl FnOnce()) {
    let store = world.store(coordinator);
    let interfere = async {
        while store.progress.get().is_none_or(|progress| progress.phase() < phase) {
            world.delay(1).await;
        }
        sleep(Duration::from_millis(world.below(2) * world.below(60))).await;
        fault();
        world.delay(2000).await;
        world.isolate(&[]);
        world.start_all();
    };
    let (first, ()) = join(world.migrate(coordinator), interfere).await;
    sleep(SETTLE).await;
    let switched: BTreeSet<bool> = world.names.iter().map(|node| world.store(node).has_switched()).collect();
    assert!(switched.len() == 1 && (first.is_err() || switched.contains(&true)), "{first:?} {switched:?}");
    world.write(world.any_node(), add_user("between")).await.unwrap();
    world.migrate(world.any_node()).await.unwrap();
}

fn in_each_phase(scenario: impl AsyncFn(Arc<World>, Phase)) {
    for (seed, phase) in seeds().flat_map(|seed| PHASES.map(|phase| (seed, phase))) {
        println!("seed {seed}, {phase:?}");
        let nodes = if seed % 4 == 3 { 5 } else { 3 };
        simulate(async {
            scenario(World::form(seed * 8 + phase as u64, nodes, PartitionHandling::Ignore).await, phase).await
        });
    }
}

#[test]
fn no_write_fails_during_a_migration() {
    for seed in seeds() {
        simulate(async {
            let world = World::form(seed, 1 + seed as usize % 5, PartitionHandling::Ignore).await;
            let migrate = async { world.migrate(world.any_node()).await.unwrap() };
            assert_eq!(under_load(&world, &world.names, migrate).await, 0);
        });
    }
}

#[test]
fn the_coordinator_may_crash_in_any_phase() {
    in_each_phase(async |world, phase| {
        let node = world.any_node();
        under_load(&world, &world.names, migrate_with(&world, node, phase, || world.crash(node))).await;
    });
}

#[test]
fn any_set_of_nodes_may_crash_in_any_phase() {
    in_each_phase(async |world, phase| {
        let crash = || world.names.iter().filter(|_| world.below(3) > 0).for_each(|node| world.crash(node));
        under_load(&world, &world.names, migrate_with(&world, world.any_node(), phase, crash)).await;
    });
}

/// Only one side writes, since the legacy store diverges otherwise.
#[test]
fn a_node_may_be_cut_off_in_any_phase() {
    in_each_phase(async |world, phase| {
        let cut = || world.isolate(&[world.any_node()]);
        let client = [world.any_node().to_owned()];
        assert_eq!(under_load(&world, &client, migrate_with(&world, world.any_node(), phase, cut)).await, 0);
    });
}

#[test]
fn crashes_and_restarts_lose_no_acknowledged_write() {
    crash_and_restart(PartitionHandling::Ignore);
}

#[test]
fn majorities_that_resume_without_the_other_nodes_lose_no_acknowledged_write() {
    crash_and_restart(PartitionHandling::PauseMinority);
}

fn crash_and_restart(partition_handling: PartitionHandling) {
    for seed in seeds().flat_map(|seed| seed * 8..seed * 8 + 8) {
        println!("seed {seed}");
        simulate(async {
            let world = World::form(seed, 3, partition_handling).await;
            let churn = async {
                for _ in 0..30 {
                    world.delay(100).await;
                    if world.below(5) < 2 { world.crash(world.any_node()) } else { world.start(world.any_node()) }
                }
                world.start_all();
            };
            under_load(&world, &world.names, churn).await;
        });
    }
}

#[test]
fn diverged_tables_block_the_migration_until_the_loser_restarts() {
    simulate(async {
        let world = World::form(0, 3, PartitionHandling::Ignore).await;
        world.isolate(&["n0"]);
        world.write("n0", add_user("minority")).await.unwrap();
        world.write("n1", add_user("majority")).await.unwrap();
        world.isolate(&[]);
        sleep(SETTLE).await;
        assert_eq!(world.store("n0").health.lock().partitions, ["n1", "n2"]);
        assert_eq!(users(&world, "n0"), ["minority"]);
        let error = world.migrate("n2").await.unwrap_err();
        for word in ["legacy_store_diverged", "rabbit_user", "/minority", "/majority"] {
            assert!(error.contains(word), "{error}");
        }
        world.crash("n0");
        world.start("n0");
        sleep(SETTLE).await;
        world.migrate("n2").await.unwrap();
        assert_eq!(users(&world, "n0"), ["majority"]);
    });
}

#[test]
fn a_node_rejoins_its_own_side_until_all_of_that_side_has_stopped() {
    for seed in seeds() {
        simulate(async {
            let world = World::form(seed, 5, PartitionHandling::Ignore).await;
            world.isolate(&["n0", "n1"]);
            world.write("n0", add_user("smaller")).await.unwrap();
            world.write("n2", add_user("larger")).await.unwrap();
            world.isolate(&[]);
            let restart = async |nodes: &[&str]| {
                nodes.iter().for_each(|node| world.crash(node));
                sleep(SETTLE).await;
                nodes.iter().for_each(|node| world.start(node));
                sleep(SETTLE).await;
                nodes.iter().flat_map(|node| users(&world, node)).collect::<Vec<_>>()
            };

            assert_eq!(restart(&["n3", "n4"]).await, ["larger"; 2]);
            assert_eq!(restart(&["n1"]).await, ["smaller"]);
            assert_eq!(restart(&["n0", "n1"]).await, ["larger"; 2]);
        });
    }
}

/// Ends the nodes one by one, so that the last of them has a view of its own, and starts them again.
async fn restart_side(world: &Arc<World>, nodes: &[&str], is_orderly: bool) {
    for node in nodes {
        if is_orderly {
            world.store(node).give_way().await;
        }
        world.crash(node);
        sleep(SETTLE).await;
    }
    world.isolate(&[]);
    for node in nodes {
        world.start(node);
        sleep(SETTLE).await;
    }
}

#[test]
fn only_an_orderly_stop_discards_the_tables_of_the_later_majority() {
    for seed in seeds() {
        simulate(async {
            let world = World::form(seed, 3, PartitionHandling::Ignore).await;
            world.isolate(&["n0"]);
            if seed % 2 == 0 {
                world.write("n0", add_user("minority")).await.unwrap();
            }
            world.write("n1", add_user("majority")).await.unwrap();

            restart_side(&world, &["n1", "n2"], false).await;
            assert_eq!([users(&world, "n1"), users(&world, "n2")], [["majority"]; 2]);
            assert_eq!(world.store("n1").health.lock().partitions, ["n0"]);

            restart_side(&world, &["n1", "n2"], true).await;
            assert_eq!(users(&world, "n1"), users(&world, "n0"));
            assert!(world.store("n2").health.lock().partitions.is_empty());
        });
    }
}

#[test]
fn only_an_orderly_stop_discards_a_minoritys_change_of_policy() {
    simulate(async {
        let world = World::form(0, 5, PartitionHandling::Ignore).await;
        let has_policy = |node| !Policy::list(&world.tree(node).unwrap(), "/").unwrap().is_empty();
        world.write("n0", Vhost::named("/").create(None)).await.unwrap();
        world.isolate(&["n0", "n1"]);
        world.write("n0", Policy { vhost: "/".into(), name: "jobs".into(), ..Policy::default() }.set()).await.unwrap();
        world.write("n2", add_user("majority")).await.unwrap();

        restart_side(&world, &["n0", "n1"], false).await;
        assert!(has_policy("n0") && has_policy("n1") && !has_policy("n2"));

        restart_side(&world, &["n0", "n1"], true).await;
        assert!(!has_policy("n0") && !has_policy("n1"));
    });
}

#[test]
fn a_node_does_not_wait_for_its_side_if_the_majority_has_its_change_of_policy() {
    simulate(async {
        let world = World::form(0, 5, PartitionHandling::Ignore).await;
        let set_policy = |name: &str| Policy { vhost: "/".into(), name: name.into(), ..Policy::default() }.set();
        world.write("n0", Vhost::named("/").create(None)).await.unwrap();
        ["n0", "n1", "n2"].into_iter().for_each(|node| world.crash(node));
        world.write("n3", set_policy("shared")).await.unwrap();
        world.crash("n4");
        world.write("n3", set_policy("missed")).await.unwrap();

        // The second restart makes the majority forget the batches with which `n4` could catch up.
        restart_side(&world, &["n0", "n1", "n2"], false).await;
        for node in ["n0", "n1", "n2"] {
            restart_side(&world, &[node], false).await;
        }
        world.crash("n3");
        world.start("n4");
        sleep(SETTLE).await;
        assert_eq!(Policy::list(&world.tree("n4").unwrap(), "/").unwrap().len(), 2);
    });
}

async fn force_boot(world: &Arc<World>, node: &str) {
    world.disks.lock().get_mut(node).unwrap().header.view.nodes = vec![node.to_owned()];
    world.start(node);
    world.store(node).state.lock().is_forced = true;
    sleep(SETTLE).await;
}

#[test]
fn a_majority_that_was_down_loads_the_tables_of_a_forced_boot() {
    simulate(async {
        let world = World::form(0, 3, PartitionHandling::Ignore).await;
        world.crash("n0");
        world.write("n1", add_user("given up")).await.unwrap();
        ["n1", "n2"].into_iter().for_each(|node| world.crash(node));

        force_boot(&world, "n0").await;
        world.start_all();
        sleep(SETTLE).await;
        assert!(world.names.iter().all(|node| users(&world, node).is_empty()));
    });
}

#[test]
fn a_forced_node_that_has_stopped_again_loads_the_tables_of_a_later_majority() {
    simulate(async {
        let world = World::form(0, 3, PartitionHandling::Ignore).await;
        world.crash("n0");
        world.write("n1", add_user("kept")).await.unwrap();
        ["n1", "n2"].into_iter().for_each(|node| world.crash(node));

        force_boot(&world, "n0").await;
        world.crash("n0");
        restart_side(&world, &["n1", "n2"], false).await;
        world.start("n0");
        sleep(SETTLE).await;
        assert_eq!(users(&world, "n0"), ["kept"]);
    });
}

#[test]
fn a_minority_pauses_and_resumes_with_the_majoritys_tables() {
    simulate(async {
        let world = World::form(0, 3, PartitionHandling::PauseMinority).await;
        world.isolate(&["n0"]);
        assert!(tokio::time::timeout(SETTLE, world.write("n0", add_user("minority"))).await.is_err());
        assert!(world.tree("n0").is_none());
        world.write("n1", add_user("majority")).await.unwrap();
        world.isolate(&[]);
        sleep(SETTLE).await;
        assert!(users(&world, "n0").contains(&"majority".to_owned()));
        assert_eq!(users(&world, "n0"), users(&world, "n2"));
    });
}

#[test]
fn a_disk_that_fills_up_rolls_the_migration_back() {
    simulate(async {
        let world = World::form(0, 3, PartitionHandling::Ignore).await;
        let set_full = |full| world.disks.lock().get_mut("n2").unwrap().full = full;
        let fill = async {
            while world.store("n0").progress.get().is_none_or(|progress| progress.rows_copied == 0) {
                world.delay(1).await;
            }
            set_full(true);
        };
        let attempts = async {
            let error = join(world.migrate("n0"), fill).await.0.unwrap_err();
            assert!(error.starts_with("insufficient_disk_space: n2"), "{error}");
            set_full(false);
            world.migrate("n0").await.unwrap();
        };
        assert_eq!(under_load(&world, &world.names, attempts).await, 0);
    });
}
