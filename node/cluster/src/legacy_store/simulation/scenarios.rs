use futures_util::future::{join, join_all};
use warren_metastore::records::User;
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
/// write exactly once, and that no client has seen a write that was undone. Returns the number of writes that were not acknowledged.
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
    // Without the flag there is no `Call::Publish`, so a node shows a batch that a crash may still undo.
    if world.is_upgraded.load(Ordering::Relaxed) {
        let shown = world.shown.lock();
        assert_eq!(shown.iter().find(|(_, digests)| digests.len() > 1), None, "clients have seen two histories");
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

#[test]
fn a_node_may_be_cut_off_in_any_phase() {
    in_each_phase(async |world, phase| {
        let cut = || world.isolate(&[world.any_node()]);
        under_load(&world, &world.names, migrate_with(&world, world.any_node(), phase, cut)).await;
    });
}

/// Runs `fault` 40 times under load, and then repairs the cluster. The seeds vary the setting and the size.
fn with_random_faults(fault: impl Fn(&Arc<World>)) {
    for seed in seeds().flat_map(|seed| seed * 8..seed * 8 + 8) {
        println!("seed {seed}");
        simulate(async {
            let handling = [PartitionHandling::Ignore, PartitionHandling::PauseMinority][seed as usize % 2];
            let world = World::form(seed, 3 + seed as usize % 3, handling).await;
            let faults = async {
                for _ in 0..40 {
                    world.delay(if world.below(8) == 0 { 1000 } else { 100 }).await;
                    fault(&world);
                }
                world.heal();
                world.start_all();
            };
            under_load(&world, &world.names, faults).await;
            assert!(world.names.iter().all(|node| partitions(&world, node).is_empty()));
        });
    }
}

fn crash_or_start(world: &Arc<World>) {
    if world.below(5) < 2 { world.crash(world.any_node()) } else { world.start(world.any_node()) }
}

fn cut_or_heal(world: &Arc<World>) {
    match world.below(4) {
        0 => world.isolate(&[world.any_node()]),
        1 => world.isolate(&[world.any_node(), world.any_node()]),
        2 => world.cut_links.lock().push([world.any_node(), world.any_node()].map(str::to_owned)),
        _ => world.heal(),
    }
}

fn partitions(world: &World, node: &str) -> Vec<String> {
    world.store(node).health.lock().partitions.clone()
}

async fn is_refused(world: &World, node: &str) -> bool {
    !matches!(tokio::time::timeout(SETTLE, world.write(node, add_user("refused"))).await, Ok(Some(())))
}

/// Crashes the nodes one by one, and starts them again in the same order.
async fn restart_side(world: &Arc<World>, nodes: &[&str]) {
    for node in nodes {
        world.crash(node);
        sleep(SETTLE).await;
    }
    for node in nodes {
        world.start(node);
        sleep(SETTLE).await;
    }
}

async fn force_boot(world: &Arc<World>, node: &str) {
    world.start(node);
    world.store(node).state.lock().is_forced = true;
    sleep(SETTLE).await;
}

#[test]
fn crashes_and_restarts_lose_no_acknowledged_write() {
    with_random_faults(crash_or_start);
}

#[test]
fn restarts_before_the_flag_is_enabled_lose_no_acknowledged_write() {
    with_random_faults(|world| {
        world.is_upgraded.store(false, Ordering::Relaxed);
        crash_or_start(world);
    });
}

#[test]
fn partitions_heal_by_themselves_and_lose_no_acknowledged_write() {
    with_random_faults(cut_or_heal);
}

#[test]
fn crashes_during_partitions_lose_no_acknowledged_write() {
    with_random_faults(|world| if world.below(2) == 0 { cut_or_heal(world) } else { crash_or_start(world) });
}

#[test]
fn a_minority_refuses_writes_keeps_its_tables_and_catches_up() {
    for is_upgraded in [true, false] {
        simulate(async {
            let world = World::form(0, 5, PartitionHandling::Ignore).await;
            world.is_upgraded.store(is_upgraded, Ordering::Relaxed);
            world.write("n0", add_user("before")).await.unwrap();
            world.isolate(&["n0", "n1"]);
            assert!(is_refused(&world, "n0").await);
            world.write("n2", add_user("majority")).await.unwrap();
            assert_eq!(users(&world, "n0"), ["before"]);

            // The majority forgets the batches with which the others could catch up. They copy its tables only with the flag.
            for node in ["n2", "n3", "n4"].into_iter().filter(|_| is_upgraded) {
                restart_side(&world, &[node]).await;
            }
            world.heal();
            sleep(SETTLE).await;
            assert!(users(&world, "n1").contains(&"majority".to_owned()));
            assert!(world.names.iter().all(|node| users(&world, node) == users(&world, "n1")));
        });
    }
}

#[test]
fn one_of_two_nodes_neither_writes_nor_starts_unless_it_is_forced() {
    for handling in [PartitionHandling::Ignore, PartitionHandling::PauseMinority] {
        simulate(async {
            let world = World::form(0, 2, handling).await;
            world.crash("n1");
            assert!(is_refused(&world, "n0").await);
            restart_side(&world, &["n0"]).await;
            assert!(world.tree("n0").is_none());

            world.crash("n0");
            force_boot(&world, "n0").await;
            restart_side(&world, &["n0"]).await;
            world.write("n0", add_user("forced")).await.unwrap();

            // A majority that has loaded the forced tables ends the exception.
            world.start("n1");
            sleep(SETTLE).await;
            assert_eq!(users(&world, "n1"), ["forced"]);
            world.crash("n1");
            assert!(is_refused(&world, "n0").await);
        });
    }
}

#[test]
fn any_majority_starts_with_the_newest_tables() {
    for seed in seeds() {
        simulate(async {
            let world = World::form(seed, 3, PartitionHandling::Ignore).await;
            world.crash("n0");
            world.write("n1", add_user("kept")).await.unwrap();
            ["n1", "n2"].into_iter().for_each(|node| world.crash(node));

            ["n0", "n1"].into_iter().for_each(|node| world.start(node));
            sleep(SETTLE).await;
            assert_eq!([users(&world, "n0"), users(&world, "n1")], [["kept"]; 2]);
        });
    }
}

/// A cluster of three whose nodes write in a minority, as those of 0.9 do, until the guard is dropped.
async fn form_as_old_release() -> (Arc<World>, impl Drop) {
    let world = World::form(0, 3, PartitionHandling::Ignore).await;
    world.is_upgraded.store(false, Ordering::Relaxed);
    (world, Defect::LegacyMinorityWrites.inject_in_thread())
}

#[test]
fn a_majority_waits_for_a_node_of_the_old_release_that_may_have_written_alone() {
    simulate(async {
        let (world, old_release) = form_as_old_release().await;
        ["n1", "n2"].into_iter().for_each(|node| world.crash(node));
        world.write("n0", add_user("alone")).await.unwrap();
        world.crash("n0");
        drop(old_release);

        restart_side(&world, &["n1", "n2"]).await;
        assert!(world.tree("n1").is_none() && world.tree("n2").is_none());
        world.start("n0");
        sleep(SETTLE).await;
        assert!(world.names.iter().all(|node| users(&world, node) == ["alone"]));
    });
}

#[test]
fn tables_that_the_old_release_left_diverged_are_reported_and_only_an_operator_discards_them() {
    for order in [["n0", "n1", "n2"], ["n1", "n2", "n0"]] {
        simulate(async {
            let (world, old_release) = form_as_old_release().await;
            world.isolate(&["n0"]);
            world.write("n0", add_user("minority")).await.unwrap();
            world.write("n1", add_user("majority")).await.unwrap();
            world.names.iter().for_each(|node| world.crash(node));
            drop(old_release);

            world.heal();
            restart_side(&world, &order).await;
            assert_eq!(partitions(&world, "n0"), ["n1", "n2"]);
            assert_eq!(partitions(&world, "n1"), ["n0"]);
            assert_eq!(users(&world, "n1"), ["majority"]);
            assert!(is_refused(&world, "n0").await);

            world.crash("n0");
            force_boot(&world, "n0").await;
            assert_eq!(users(&world, "n0"), ["minority"]);
            restart_side(&world, &["n0"]).await;
            assert_eq!(users(&world, "n0"), ["majority"]);
        });
    }
}

#[test]
fn a_forced_fork_blocks_the_migration_until_all_nodes_of_one_side_have_restarted() {
    for (loser, kept) in [(&["n0"][..], "majority"), (&["n1", "n2"], "forced")] {
        simulate(async {
            let world = World::form(0, 3, PartitionHandling::Ignore).await;
            world.crash("n0");
            world.isolate(&["n0"]);
            force_boot(&world, "n0").await;
            world.write("n0", add_user("forced")).await.unwrap();
            world.write("n1", add_user("majority")).await.unwrap();
            world.heal();

            restart_side(&world, &["n1"]).await;
            assert_eq!([users(&world, "n0"), users(&world, "n1")], [["forced"], ["majority"]]);
            assert_eq!(partitions(&world, "n0"), ["n1", "n2"]);
            let error = world.migrate("n2").await.unwrap_err();
            for word in ["legacy_store_diverged", "rabbit_user", "/forced", "/majority"] {
                assert!(error.contains(word), "{error}");
            }

            restart_side(&world, loser).await;
            world.migrate("n2").await.unwrap();
            assert!(world.names.iter().all(|node| users(&world, node) == [kept]));
        });
    }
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
        restart_side(&world, &["n1", "n2"]).await;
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
