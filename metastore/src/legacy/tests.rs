use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use warren_proto::ids::MachineVersion;

use super::*;
use crate::machine::{Machine, Meta, Write};
use crate::migration::{Chunk, Command, Migration, Step, Switch};
use crate::random_writes::{Log, act, vhost_name};
use crate::records::{Queue, Vhost};

fn commit(replica: &mut Replica, write: &Write) -> Committed {
    replica.apply(Batch { parent: replica.position(), commands: vec![write.to_bytes(None).into()] }).unwrap()
}

fn with_vhosts(names: &[&str]) -> Replica {
    let mut replica = Replica::default();
    for name in names {
        commit(&mut replica, &Vhost::named(name).create(None));
    }
    replica
}

/// A Raft member that gets every command twice, and restarts from a snapshot after each.
#[derive(Default)]
struct Member {
    migration: Migration,
    machine: Machine,
    index: u64,
}

impl Member {
    fn meta(&mut self) -> Meta {
        self.index += 1;
        Meta { reference: self.migration.revision(self.index, 0), ts_ms: 0, version: MachineVersion(2) }
    }

    fn step(&mut self, epoch: u64, step: Step) {
        let bytes = Command { epoch, step: Some(step) }.to_bytes();
        for _ in 0..2 {
            let meta = self.meta();
            if let Some(machine) = self.migration.apply(meta, Command::from_bytes(&bytes).unwrap()) {
                machine.check_invariants().unwrap();
                self.machine = machine;
            }
        }
        (self.migration, self.machine) = Migration::restore(&self.migration.snapshot(&self.machine)).unwrap();
    }

    fn staged(replica: &Replica) -> Self {
        let mut member = Member::default();
        member.step(1, Step::Begin("a".into()));
        member.step(1, Step::Load(Chunk { number: 0, rows: replica.tables().rows() }));
        member
    }

    fn switch(&mut self, replica: &Replica) {
        self.step(1, Step::Switch(Switch { digest: replica.tables().digest(), base: replica.position().index }));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn stored_rows_and_a_copy_that_catches_up_equal_the_tree(rounds in vec(vec(act(), 0..40), 1..4)) {
        let mut log = Log::default();
        let mut replica = Replica::default();
        let mut disk = BTreeMap::new();
        let mut copy = Tables::default();
        let mut copied = Tables::default();
        for acts in rounds {
            for act in acts {
                let Some(write) = log.compile(&act) else { continue };
                let committed = commit(&mut replica, &write);
                assert_eq!(committed.commands[0].1.reply, log.write(&write).reply);
                disk.extend(committed.rows.into_iter().map(|row| (row.key.clone(), row)));
            }
            copy.load(&replica.tables().rows_since(&copied)).unwrap();
            copied = replica.tables().clone();
        }
        let mut stored = Tables::default();
        stored.load(&disk.into_values().filter(|row| row.value.is_some()).collect::<Vec<_>>()).unwrap();
        let snapshot = |tree| Machine::with_tree(tree, log.machine.applied(), MachineVersion(2)).snapshot();
        for tables in [stored, copy] {
            tables.tree().check_invariants(log.machine.applied()).unwrap();
            assert_eq!(tables.digest(), replica.tables().digest());
            assert_eq!(snapshot(tables.tree().clone()), snapshot(log.machine.tree()));
        }
    }

    #[test]
    fn a_corrupt_row_is_an_error_or_changes_the_digest(row: prop::sample::Index, byte: prop::sample::Index) {
        let replica = with_vhosts(&["a"]);
        let mut rows = replica.tables().rows();
        *byte.get_mut(row.get_mut(&mut rows).value.as_mut().unwrap()) ^= 1;
        let mut tables = Tables::default();
        assert!(tables.load(&rows).is_err() || tables.digest() != replica.tables().digest());
    }
}

#[test]
fn a_replica_that_is_behind_catches_up_and_a_diverged_one_does_not() {
    let ahead = with_vhosts(&["a", "b"]);
    let mut behind = with_vhosts(&["a"]);
    let mut diverged = with_vhosts(&["x"]);
    assert_eq!(behind.batches_since(ahead.position()), None);
    assert_eq!(ahead.batches_since(diverged.position()), None);
    for batch in ahead.batches_since(behind.position()).unwrap() {
        assert!(diverged.apply(batch.clone()).is_none());
        behind.apply(batch).unwrap();
    }
    assert_eq!(ahead.batches_since(behind.position()), Some(Vec::new()));
}

#[test]
fn revisions_survive_the_switch_and_later_ones_are_higher() {
    let vhost = vhost_name(0);
    let mut replica = with_vhosts(&[vhost.as_str(); 20]);
    let queue = Log::default().queue(0, 0);
    let created = commit(&mut replica, &queue.create_or_get()).commands[0].0;
    let mut member = Member::staged(&replica);
    assert_eq!(member.machine.tree().count(), 1, "staged rows are invisible");
    member.switch(&replica);
    member.step(1, Step::Abort(()));
    member.step(2, Step::Begin("b".into()));
    assert!(!member.migration.attempt().is_aborted(1));
    assert!(member.machine.tree().changes_since(replica.tables().tree()).is_empty());

    let meta = member.meta();
    assert!(meta.reference > created);
    let delete = Queue::delete(&vhost, &queue.name, created).to_bytes(None);
    assert!(member.machine.apply(meta, &delete).reply.unwrap().changed());
}

#[test]
fn nothing_switches_after_an_abort_a_newer_attempt_or_with_another_digest() {
    let replica = with_vhosts(&["a"]);
    for (epoch, step) in [(1, Step::Abort(())), (2, Step::Begin("b".into())), (1, Step::Switch(Switch::default()))] {
        let mut member = Member::staged(&replica);
        member.step(epoch, step);
        member.switch(&replica);
        assert!(member.migration.attempt().is_aborted(1));
        assert_eq!(member.machine.tree().count(), 1);
    }
}

#[test]
fn a_cluster_that_never_migrated_keeps_its_snapshot_format() {
    assert_eq!(Migration::default().snapshot(&Machine::new()), Machine::new().snapshot());
}
