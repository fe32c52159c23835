use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::{Value, json};
use warren_proto::amqp091::FieldTable;
use warren_proto::ids::{GroupId, Incarnation, MemberUid, NodeId, Reference};

use super::*;
use crate::machine::{Outcome, Write};
use crate::random_writes::Log;
use crate::tree::{
    AbortCode, Assignment, Condition, DeleteReason, EachOp, FieldTest, MetaError, Op, OpResult, Pattern, Payload,
    Predicate, Report, Step, Template, Touched,
};

fn broker() -> Log {
    let mut log = Log::default();
    done(log.write(&User::with_password("guest", b"guest", [1, 2, 3, 4], vec!["administrator".into()]).create()));
    done(log.write(&Vhost::named("/").create(Some("guest"))));
    log
}

fn done(outcome: Outcome) -> Outcome {
    assert!(outcome.reply.is_ok(), "{:?}", outcome.reply);
    outcome
}

fn abort(outcome: &Outcome) -> AbortCode {
    match outcome.reply {
        Err(MetaError::Aborted { code }) => code,
        ref other => panic!("{other:?}"),
    }
}

fn queue(name: &str) -> Queue {
    Queue { vhost: "/".into(), name: name.into(), durable: true, group: GroupId(7), ..Queue::default() }
}

fn binding(source: &str, destination: &str, key: &str) -> Binding {
    let of = BindingNode {
        vhost: "/".into(),
        source: source.into(),
        destination_kind: DestinationKind::Queue,
        destination: destination.into(),
        key: key.as_bytes().into(),
    };
    Binding::new(&of, &[]).unwrap()
}

fn policy(name: &str) -> Policy {
    let Value::Object(definition) = json!({"max-length": 5, "dead-letter-exchange": "d"}) else { unreachable!() };
    Policy {
        vhost: "/".into(),
        name: name.into(),
        pattern: "^a".into(),
        apply_to: ApplyTo::QuorumQueues,
        priority: -3,
        definition,
        ..Policy::default()
    }
}

fn auto_delete(name: &str) -> Exchange {
    Exchange { auto_delete: true, ..Exchange::named("/", name, ExchangeKind::Topic) }
}

#[test]
fn records_survive_their_encoding_and_keep_fields_that_they_do_not_know() {
    let queue = Queue {
        exclusive_owner: Some(SessionOwner { node: NodeId(1), incarnation: 2, connection: 3 }),
        members: vec![Member { uid: MemberUid(4), node: NodeId(5), node_incarnation: Incarnation(6), joined: true }],
        arguments: FieldTable::new().with("x-max-length", 5i64).to_bytes()[..].into(),
        created_ms: 8,
        leader: Some(NodeId(5)),
        machine_version: 2,
        kind: QueueKind::Quorum,
        ..queue("q")
    };
    assert_eq!(Queue::decode(&queue.encode()).unwrap(), queue);
    let exchange = Exchange { internal: true, user: "guest".into(), ..auto_delete("x") };
    assert_eq!(Exchange::decode(&exchange.encode()).unwrap(), exchange);

    let mut newer = exchange.encode().bytes.to_vec();
    newer.extend_from_slice(&[0xa2, 0x06, 0x02, b'h', b'i']);
    let newer = Payload { bytes: newer.into(), ..exchange.encode() };
    let read = Exchange::decode(&newer).unwrap();
    assert_eq!(read.name, exchange.name);
    assert_eq!(read.encode(), newer);
}

#[test]
fn bytes_that_are_no_record_are_invalid_rather_than_absent() {
    assert!(Queue::decode(&auto_delete("x").encode()).is_err());
    let broken = Payload { bytes: vec![0xff, 0xff].into(), ..queue("q").encode() };
    assert_eq!(Queue::decode(&broken), Err(Invalid { what: "queue" }));
}

/// Refused, or a record that is written in its canonical form.
fn read<R: Record>(payload: &Payload) {
    if let Ok(record) = R::decode(payload) {
        let written = record.encode();
        assert_eq!(R::decode(&written).unwrap().encode(), written);
    }
}

proptest! {
    #[test]
    fn corrupted_records_are_refused_or_read(
        which in 0usize..11, corruption in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4), rest: Vec<u8>
    ) {
        let owner = SessionOwner { node: NodeId(1), incarnation: 2, connection: 3 };
        let member = Member { uid: MemberUid(4), node: NodeId(5), node_incarnation: Incarnation(6), joined: true };
        let mut payload = [
            Queue { exclusive_owner: Some(owner), members: vec![member; 3], ..queue("q") }.encode(),
            Exchange { arguments: vec![1, b'a', b't', 1].into(), ..auto_delete("x") }.encode(),
            User::with_password("u", b"secret", [1, 2, 3, 4], vec!["monitoring".into()]).encode(),
            Vhost { tags: vec!["t".into()], ..Vhost::named("v") }.encode(),
            Permission::full("u", "v").encode(),
            TopicPermission { user: "u".into(), read: "r".into(), ..TopicPermission::default() }.encode(),
            Node { name: "n@h".into(), id: NodeId(7), ..Node::default() }.encode(),
            policy("p").encode(),
            OperatorPolicy(policy("p")).encode(),
            Parameter { name: "x".into(), value: json!({"a": [1, 0.1]}), ..Parameter::default() }.encode(),
            GlobalParameter { value: json!([true]), ..GlobalParameter::default() }.encode(),
        ][which].clone();
        let mut bytes = [&payload.bytes[..], &rest].concat();
        for (at, byte) in corruption {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        payload.bytes = bytes.into();
        read::<Queue>(&payload);
        read::<Exchange>(&payload);
        read::<User>(&payload);
        read::<Vhost>(&payload);
        read::<Permission>(&payload);
        read::<TopicPermission>(&payload);
        read::<Node>(&payload);
        read::<Policy>(&payload);
        read::<OperatorPolicy>(&payload);
        read::<Parameter>(&payload);
        read::<GlobalParameter>(&payload);
    }
}

#[test]
fn a_vhost_is_born_with_its_exchanges_and_its_creators_permissions_in_one_command() {
    let log = broker();
    let tree = log.machine.tree();
    let names: Vec<_> = Exchange::list(&tree, "/").unwrap().iter().map(|x| x.name.to_string()).collect();
    let mut expected: Vec<_> = DEFAULT_EXCHANGES.iter().map(|(name, ..)| (*name).to_owned()).collect();
    expected.sort();
    assert_eq!(names, expected);
    assert!(Exchange::get(&tree, "/", "amq.rabbitmq.trace").unwrap().unwrap().internal);
    let permission = Permission::get(&tree, "/", "guest").unwrap().unwrap();
    assert_eq!((&*permission.configure, &*permission.write, &*permission.read), (".*", ".*", ".*"));
    let vhost = Vhost::get(&tree, "/").unwrap().unwrap();
    assert_eq!(vhost.create_revision, permission.create_revision);
}

#[test]
fn nothing_is_declared_in_a_vhost_that_is_not_there() {
    let mut log = broker();
    let missing = Queue { vhost: "gone".into(), ..queue("q") };
    assert_eq!(abort(&log.write(&missing.create_or_get())), AbortCode::NoSuchVhost);
    let missing = Exchange { vhost: "gone".into(), ..auto_delete("x") };
    assert_eq!(abort(&log.write(&missing.create_or_get())), AbortCode::NoSuchVhost);
    assert_eq!(abort(&log.write(&Permission::full("guest", "gone").set())), AbortCode::NoSuchVhost);
    assert_eq!(abort(&log.write(&Permission::full("nobody", "/").set())), AbortCode::NoSuchUser);
    assert_eq!(Vhost::list(&log.machine.tree()).unwrap().len(), 1);
}

#[test]
fn a_binding_names_the_side_that_is_missing() {
    let mut log = broker();
    done(log.write(&queue("q").create_or_get()));
    assert_eq!(abort(&log.write(&binding("nowhere", "q", "k").put())), AbortCode::NoSuchExchange);
    assert_eq!(abort(&log.write(&binding("amq.topic", "none", "k").put())), AbortCode::NoSuchDestination);
    assert_eq!(abort(&log.write(&binding("nowhere", "none", "k").put())), AbortCode::NoSuchSourceAndDestination);
    assert!(done(log.write(&binding("amq.topic", "q", "").put())).reply.unwrap().changed());
    assert!(!done(log.write(&binding("amq.topic", "q", "").put())).reply.unwrap().changed());
    assert_eq!(Binding::list(&log.machine.tree(), "/").unwrap(), [binding("amq.topic", "q", "")]);
}

#[test]
fn deleting_a_queue_takes_its_bindings_and_the_auto_delete_exchanges_they_held() {
    let mut log = broker();
    done(log.write(&queue("q").create_or_get()));
    done(log.write(&auto_delete("x").create_or_get()));
    for write in [binding("x", "q", "a").put(), binding("x", "q", "b").put(), binding("amq.topic", "q", "c").put()] {
        done(log.write(&write));
    }
    let stored = Queue::get(&log.machine.tree(), "/", "q").unwrap().unwrap();
    let outcome = done(log.write(&Queue::delete("/", "q", stored.create_revision)));
    let tree = log.machine.tree();
    assert!(Binding::list(&tree, "/").unwrap().is_empty());
    assert_eq!(Exchange::get(&tree, "/", "x").unwrap(), None);
    assert!(Exchange::get(&tree, "/", "amq.topic").unwrap().is_some());
    let mut gone = Vec::new();
    for change in record_changes(&outcome.changes) {
        gone.push(match change {
            RecordChange::Queue(delta) => delta.removed().unwrap().name.to_string(),
            RecordChange::Exchange(delta) => delta.removed().unwrap().name.to_string(),
            RecordChange::Bindings { of, new, .. } => {
                assert!(new.is_empty());
                String::from_utf8(of.key.to_vec()).unwrap()
            }
            other => panic!("{other:?}"),
        });
    }
    assert_eq!(gone, ["c", "x", "a", "b", "q"]);
    assert_eq!(log.machine.check_invariants(), Ok(()));
}

#[test]
fn a_late_clean_up_does_not_remove_a_queue_declared_again() {
    let mut log = broker();
    done(log.write(&queue("q").create_or_get()));
    let first = Queue::get(&log.machine.tree(), "/", "q").unwrap().unwrap().create_revision;
    done(log.write(&Queue::delete("/", "q", first)));
    done(log.write(&queue("q").create_or_get()));
    assert!(!done(log.write(&Queue::delete("/", "q", first))).reply.unwrap().changed());
    assert!(Queue::get(&log.machine.tree(), "/", "q").unwrap().is_some());
}

#[test]
fn an_auto_delete_exchange_stays_until_its_last_binding_went() {
    let mut log = broker();
    done(log.write(&queue("q").create_or_get()));
    done(log.write(&auto_delete("x").create_or_get()));
    assert!(Exchange::get(&log.machine.tree(), "/", "x").unwrap().is_some());
    done(log.write(&binding("x", "q", "a").put()));
    done(log.write(&binding("x", "q", "b").put()));
    done(log.write(&binding("x", "q", "a").delete()));
    assert!(Exchange::get(&log.machine.tree(), "/", "x").unwrap().is_some());
    let outcome = done(log.write(&binding("x", "q", "b").delete()));
    assert_eq!(Exchange::get(&log.machine.tree(), "/", "x").unwrap(), None);
    let reasons: Vec<_> = outcome.changes.iter().filter_map(|(_, change)| change.delete_reason).collect();
    assert!(reasons.contains(&DeleteReason::KeepWhile));
}

fn numbered(number: i64) -> Binding {
    let table = if number == 0 { FieldTable::new() } else { FieldTable::new().with("id", number) };
    Binding::new(&binding("amq.headers", "q", "").node(), &table.to_bytes()).unwrap()
}

proptest! {
    #[test]
    fn bindings_in_leaves_and_in_the_shared_node_form_one_set(steps in vec((0..4i64, 0..4u8), 0..40)) {
        let mut log = broker();
        let mut model = std::collections::BTreeSet::new();
        done(log.write(&queue("q").create_or_get()));
        for (number, step) in steps {
            let one = numbered(number);
            let was_bound = !model.is_empty();
            let table = vec![one.arguments.clone()];
            let (write, has_changed, removed, added) = match step {
                0 => (one.put(), model.insert(one.clone()), vec![], table),
                1 => (one.put_in_leaf(), model.insert(one.clone()), vec![], table),
                _ => (one.delete(), model.remove(&one), table, vec![]),
            };
            let outcome = done(log.write(&write));
            let tree = log.machine.tree();
            let is_bound = !model.is_empty();
            assert!(step > 1 || Binding::is_new(outcome.reply.as_ref().unwrap()) == has_changed);
            let expected = has_changed.then(|| BindingChange { of: one.node(), removed, added, was_bound, is_bound });
            assert_eq!(Vec::from_iter(binding_changes(&outcome.changes)), Vec::from_iter(expected));
            assert_eq!(record_changes(&outcome.changes).count(), usize::from(has_changed));
            assert_eq!(Binding::list(&tree, "/").unwrap(), Vec::from_iter(model.clone()));
            assert_eq!(Binding::first_from(&tree, "/", "amq.headers", 9).len(), usize::from(is_bound));
            assert_eq!(one.exists(&tree).unwrap(), model.contains(&one));
            let digest = <sha2::Sha256 as sha2::Digest>::digest(&one.arguments);
            assert_eq!(one.node().find_by_digest(&tree, &digest[..12]).unwrap().as_ref(), model.get(&one));
        }
    }
}

#[test]
fn a_binding_in_a_leaf_rewrites_no_other() {
    let mut log = broker();
    done(log.write(&queue("q").create_or_get()));
    (1..100).for_each(|number| drop(done(log.write(&numbered(number).put_in_leaf()))));
    let one = numbered(100);
    for write in [one.put_in_leaf(), one.delete()] {
        let changes = done(log.write(&write)).changes;
        let payloads = changes.iter().flat_map(|(_, change)| [change.old_payload(), change.new_payload()]).flatten();
        assert!(payloads.map(|payload| payload.bytes.len()).sum::<usize>() < 2 * one.arguments.len());
    }
}

#[test]
fn bindings_that_differ_in_their_arguments_are_separate_and_the_order_of_fields_is_not_a_difference() {
    let mut log = broker();
    done(log.write(&queue("q").create_or_get()));
    let of = binding("amq.headers", "q", "k").node();
    let new = |table: FieldTable| Binding::new(&of, &table.to_bytes()).unwrap();
    let one = new(FieldTable::new().with("b", 1i64).with("a", 2i64));
    let same = new(FieldTable::new().with("a", 2i64).with("b", 1i64));
    let other = new(FieldTable::new().with("a", 3i64));
    assert_eq!(one, same);
    done(log.write(&one.put()));
    assert!(!done(log.write(&same.put())).reply.unwrap().changed());
    done(log.write(&other.put()));
    done(log.write(&one.delete()));
    assert_eq!(Binding::list(&log.machine.tree(), "/").unwrap(), std::slice::from_ref(&other));
    assert!(other.exists(&log.machine.tree()).unwrap());
    done(log.write(&other.delete()));
    assert!(Binding::list(&log.machine.tree(), "/").unwrap().is_empty());
}

#[test]
fn an_exchange_in_use_is_kept_if_asked() {
    let mut log = broker();
    done(log.write(&queue("q").create_or_get()));
    done(log.write(&Exchange::named("/", "x", ExchangeKind::Direct).create_or_get()));
    done(log.write(&binding("x", "q", "k").put()));
    let delete = |mode| Exchange::delete("/", "x", mode);
    assert_eq!(abort(&log.write(&delete(DeleteExchange::IfUnused))), AbortCode::InUse);
    done(log.write(&delete(DeleteExchange::Always)));
    assert_eq!(abort(&log.write(&delete(DeleteExchange::Always))), AbortCode::NoSuchExchange);
    assert!(Binding::list(&log.machine.tree(), "/").unwrap().is_empty());
}

#[test]
fn a_user_goes_with_its_permissions_everywhere_and_an_update_needs_the_state_that_was_read() {
    let mut log = broker();
    done(log.write(&Vhost::named("w").create(Some("guest"))));
    let user = User::get(&log.machine.tree(), "guest").unwrap().unwrap();
    assert!(user.verify(b"guest") && !user.verify(b"") && !user.verify(b"guess"));
    let mut changed = user.record.clone();
    changed.set_password(b"better", [9, 9, 9, 9]);
    done(log.write(&changed.update(user.mod_revision)));
    let stale = log.write(&user.record.update(user.mod_revision));
    assert!(matches!(stale.reply, Err(MetaError::MismatchingNode { .. })));
    assert!(User::get(&log.machine.tree(), "guest").unwrap().unwrap().verify(b"better"));
    done(log.write(&User::delete("guest")));
    let tree = log.machine.tree();
    assert!(Permission::list(&tree, "/").unwrap().is_empty() && Permission::list(&tree, "w").unwrap().is_empty());
}

#[test]
fn a_topic_permission_waits_for_its_exchange_and_goes_with_it() {
    let mut log = broker();
    let permission =
        TopicPermission { user: "guest".into(), vhost: "/".into(), exchange: "x".into(), ..TopicPermission::default() };
    done(log.write(&permission.set()));
    assert_eq!(Exchange::get(&log.machine.tree(), "/", "x").unwrap(), None);
    assert_eq!(Exchange::list(&log.machine.tree(), "/").unwrap().len(), DEFAULT_EXCHANGES.len());
    let created = done(log.write(&auto_delete("x").create_or_get()));
    assert_eq!(Exchange::created(created.reply).unwrap(), CreateOrGet::Created);
    assert!(TopicPermission::get(&log.machine.tree(), "/", "x", "guest").unwrap().is_some());
    done(log.write(&Exchange::delete("/", "x", DeleteExchange::Always)));
    assert_eq!(TopicPermission::get(&log.machine.tree(), "/", "x", "guest").unwrap(), None);
}

#[test]
fn names_of_any_bytes_and_lengths_lie_beside_each_other() {
    let mut log = broker();
    let long = "é".repeat(125);
    for name in [long.as_str(), "a/b", ".", "*", "queue"] {
        done(log.write(&queue(name).create_or_get()));
        done(log.write(&binding("amq.topic", name, "").put()));
    }
    let tree = log.machine.tree();
    assert_eq!(Queue::list(&tree, "/").unwrap().len(), 5);
    assert_eq!(Binding::list_from(&tree, "/", "amq.topic").unwrap().len(), 5);
    assert!(Queue::get(&tree, "/", &long).unwrap().is_some());
}

#[test]
fn policies_and_parameters_lie_in_their_vhost_and_go_with_it() {
    let mut log = broker();
    let mut parameter =
        Parameter { vhost: "/".into(), component: "c".into(), name: "n".into(), ..Parameter::default() };
    parameter.value = json!({"a": [1, "x", null]});
    done(log.write(&policy("b").set()));
    done(log.write(&policy("a").set()));
    done(log.write(&OperatorPolicy(policy("a")).set()));
    let outcome = done(log.write(&parameter.set()));
    assert!(matches!(record_changes(&outcome.changes).collect::<Vec<_>>()[..], [RecordChange::Parameter(_)]));
    let tree = log.machine.tree();
    let names: Vec<_> = Policy::list(&tree, "/").unwrap().iter().map(|policy| policy.name.to_string()).collect();
    assert_eq!(names, ["a", "b"]);
    assert_eq!(Policy::get(&tree, "/", "a").unwrap().unwrap().record, policy("a"));
    assert_eq!(OperatorPolicy::list(&tree, "/").unwrap()[0].record, OperatorPolicy(policy("a")));
    let parameters = Parameter::list(&tree, "/").unwrap();
    assert_eq!(parameters.iter().map(|p| &p.record).collect::<Vec<_>>(), [&parameter]);
    done(log.write(&Policy::clear("/", "a")));
    done(log.write(&Policy::clear("/", "a")));
    assert_eq!(Policy::list(&log.machine.tree(), "/").unwrap().len(), 1);
    let elsewhere = Policy { vhost: "w".into(), ..policy("a") };
    assert_eq!(abort(&log.write(&elsewhere.set())), AbortCode::NoSuchVhost);
    let vhost = Vhost::get(&log.machine.tree(), "/").unwrap().unwrap();
    done(log.write(&Vhost::delete("/", vhost.mod_revision)));
    let tree = log.machine.tree();
    assert!(Policy::list(&tree, "/").unwrap().is_empty() && Parameter::list(&tree, "/").unwrap().is_empty());
}

#[test]
fn global_parameters_have_any_json_value_and_texts_are_stored_as_they_were() {
    let mut log = broker();
    done(log.write(&Cluster::set_name("c")));
    assert_eq!(GlobalParameter::get(&log.machine.tree(), "cluster_name").unwrap().unwrap().value, json!("c"));
    assert_eq!(GlobalParameter { value: json!("c"), ..GlobalParameter::default() }.encode().bytes[..], *b"\x0a\x01c");
    for value in [json!({"a": 1}), json!(null), json!(""), json!([1.5])] {
        done(log.write(&GlobalParameter::set("p", value.clone())));
        let all = GlobalParameter::list(&log.machine.tree()).unwrap();
        let read: Vec<_> = all.iter().map(|(name, stored)| (name.as_str(), &stored.value)).collect();
        assert_eq!(read, [("cluster_name", &json!("c")), ("p", &value)]);
    }
    let revision = GlobalParameter::get(&log.machine.tree(), "p").unwrap().unwrap().mod_revision;
    let replace =
        |value: &str| GlobalParameter { value: json!(value), ..Default::default() }.replace_unchanged("p", revision);
    done(log.write(&replace("first")));
    done(log.write(&replace("stale")));
    assert_eq!(GlobalParameter::get(&log.machine.tree(), "p").unwrap().unwrap().value, json!("first"));
    done(log.write(&GlobalParameter::clear("p")));
    done(log.write(&replace("removed")));
    assert_eq!(GlobalParameter::get(&log.machine.tree(), "p").unwrap(), None);
}

#[test]
fn a_vhost_changed_since_it_was_read_is_not_deleted() {
    let mut log = broker();
    let read = Vhost::get(&log.machine.tree(), "/").unwrap().unwrap();
    let protected = Vhost { protected_from_deletion: true, ..read.record.clone() };
    done(log.write(&protected.update(read.mod_revision)));
    assert!(!done(log.write(&Vhost::delete("/", read.mod_revision))).reply.unwrap().changed());
    let now = Vhost::get(&log.machine.tree(), "/").unwrap().unwrap();
    assert!(now.protected_from_deletion);
    done(log.write(&Vhost::delete("/", now.mod_revision)));
    assert!(Exchange::list(&log.machine.tree(), "/").unwrap().is_empty());
}

#[test]
fn the_cluster_gets_its_id_once() {
    let mut log = broker();
    let set = |log: &mut Log, write: &Write| log.write(write).reply.is_ok();
    assert!(set(&mut log, &Cluster::create_internal_id("one")));
    assert!(!set(&mut log, &Cluster::create_internal_id("two")));
    assert!(set(&mut log, &Cluster::set_name("a")) && set(&mut log, &Cluster::set_name("b")));
    let tree = log.machine.tree();
    assert_eq!(Cluster::internal_id(&tree).unwrap().as_deref(), Some("one"));
    assert_eq!(Cluster::name(&tree).unwrap().as_deref(), Some("b"));
}

#[test]
fn nodes_are_listed_by_name() {
    let mut log = broker();
    for name in ["b@h", "a@h"] {
        let node =
            Node { name: name.into(), id: NodeId::of_name(name), incarnation: Incarnation(1), ..Node::default() };
        done(log.write(&node.put()));
    }
    let names: Vec<_> = Node::list(&log.machine.tree()).unwrap().iter().map(|n| n.name.to_string()).collect();
    assert_eq!(names, ["a@h", "b@h"]);
    done(log.write(&Node::delete("a@h")));
    assert_eq!(Node::list(&log.machine.tree()).unwrap().len(), 1);
    let _: Reference = log.machine.applied();
}

#[test]
fn a_node_that_came_back_since_its_record_was_read_is_not_deleted() {
    let mut log = broker();
    let node = |incarnation| Node { name: "a@h".into(), incarnation: Incarnation(incarnation), ..Node::default() };
    let stored = |log: &Log| Node::get(&log.machine.tree(), "a@h").unwrap();
    done(log.write(&node(1).put()));
    let read = stored(&log).unwrap();
    done(log.write(&node(2).put()));
    done(log.write(&Node::delete_unchanged("a@h", read.mod_revision)));
    let now = stored(&log).expect("the node's new life stays");
    assert_eq!(now.incarnation, Incarnation(2));
    done(log.write(&Node::delete_unchanged("a@h", now.mod_revision)));
    assert_eq!(stored(&log), None);
    // To delete nothing is no error.
    done(log.write(&Node::delete_unchanged("a@h", now.mod_revision)));
}

#[test]
fn a_node_without_a_maintenance_record_is_regular_and_changes_of_it_are_told() {
    let mut log = broker();
    assert_eq!(NodeMaintenance::status(&log.machine.tree(), "a@h").unwrap(), MaintenanceStatus::Regular);
    done(log.write(&NodeMaintenance::new("b@h", MaintenanceStatus::Drained).put()));
    let outcome = done(log.write(&NodeMaintenance::new("a@h", MaintenanceStatus::Draining).put()));
    let told: Vec<_> = record_changes(&outcome.changes).collect();
    let [RecordChange::Maintenance(delta)] = &told[..] else { panic!("{told:?}") };
    assert_eq!(delta.created().unwrap().status, MaintenanceStatus::Draining);
    let listed = NodeMaintenance::list(&log.machine.tree()).unwrap();
    let listed: Vec<_> = listed.iter().map(|stored| (&*stored.node, stored.status.as_str())).collect();
    assert_eq!(listed, [("a@h", "draining"), ("b@h", "drained")]);
    done(log.write(&NodeMaintenance::delete("b@h")));
    assert_eq!(NodeMaintenance::status(&log.machine.tree(), "b@h").unwrap(), MaintenanceStatus::Regular);
    let newer = NodeMaintenance::new("c@h", MaintenanceStatus::Other(9));
    assert_eq!(NodeMaintenance::decode(&newer.encode()).unwrap(), newer);
}

#[test]
fn feature_flags_are_created_once_and_replaced_only_by_who_read_the_newest() {
    let mut log = broker();
    assert_eq!(FeatureFlags::list(&log.machine.tree()).unwrap(), [""; 0]);
    let flags = |names: &[&str]| FeatureFlags {
        enabled: names.iter().map(|name| (*name).to_owned()).collect(),
        ..FeatureFlags::default()
    };
    done(log.write(&flags(&["b", "a"]).create()));
    let first = FeatureFlags::get(&log.machine.tree()).unwrap().unwrap();
    assert!(matches!(log.write(&flags(&[]).create()).reply, Err(MetaError::MismatchingNode { .. })));
    let outcome = done(log.write(&flags(&["a", "b", "c"]).update(first.mod_revision)));
    assert!(matches!(record_changes(&outcome.changes).next(), Some(RecordChange::FeatureFlags(_))));
    assert!(matches!(log.write(&flags(&[]).update(first.mod_revision)).reply, Err(MetaError::MismatchingNode { .. })));
    assert_eq!(FeatureFlags::list(&log.machine.tree()).unwrap(), ["a", "b", "c"]);
    done(log.write(&FeatureFlags::delete()));
    assert_eq!(FeatureFlags::get(&log.machine.tree()).unwrap(), None);
}

#[test]
fn serials_of_an_exchange_count_from_one_and_begin_again_with_it() {
    let mut log = broker();
    assert_eq!(abort(&log.write(&Exchange::next_serial("/", "x"))), AbortCode::NoSuchExchange);
    let exchange = Exchange::named("/", "x", ExchangeKind::Topic);
    let take = |log: &mut Log| Exchange::serial(&done(log.write(&Exchange::next_serial("/", "x"))).reply.unwrap());
    done(log.write(&exchange.create_or_get()));
    assert_eq!([take(&mut log), take(&mut log)], [Some(1), Some(2)]);
    done(log.write(&Exchange::delete("/", "x", DeleteExchange::IfUnused)));
    done(log.write(&exchange.create_or_get()));
    assert_eq!(take(&mut log), Some(1));
}

#[test]
fn all_permissions_of_a_vhost_go_in_one_command() {
    let mut log = broker();
    let topic = |exchange: &str| TopicPermission {
        user: "guest".into(),
        vhost: "/".into(),
        exchange: exchange.into(),
        ..TopicPermission::default()
    };
    for exchange in ["amq.topic", "not yet"] {
        done(log.write(&topic(exchange).set()));
    }
    let outcome = done(log.write(&Permission::clear_all("/")));
    assert_eq!(outcome.reply.unwrap().results, [OpResult::Count(1), OpResult::Count(2)]);
    assert!(Exchange::get(&log.machine.tree(), "/", "amq.topic").unwrap().is_some());
    assert_eq!(TopicPermission::list(&log.machine.tree(), "/", "not yet").unwrap(), []);
}

/// All queues of the vhost whose fields are so.
fn queues_where(field: &str, test: FieldTest) -> Pattern {
    let condition = Condition::Data(Box::new(Predicate::Field(field.into(), test)));
    Pattern::from(layout::queues("/")).join([Step::Where(condition)])
}

#[test]
fn what_a_dead_owner_had_is_taken_over_in_one_command_and_what_others_have_stays() {
    let mut log = broker();
    for (name, home) in [("a", 1), ("b", 2), ("c", 1)] {
        done(log.write(&Queue { home: NodeId(home), ..queue(name) }.create_or_get()));
    }
    let dead = queues_where("home", FieldTest::Eq("1".into()));
    let mine = EachOp::Patch(Template::itself(), vec![Assignment::Set("home".into(), "3".into())]);
    let take = Write::from(Op::ForEach(dead, vec![mine])).reporting(Report::default());
    let outcome = done(log.write(&take));
    // The reply has what they were before.
    let old = |touched: &Touched| Queue::of_node(touched.node.as_ref().unwrap()).unwrap().unwrap().home;
    assert_eq!(outcome.reply.unwrap().touched().iter().map(old).collect::<Vec<_>>(), [NodeId(1); 2]);
    let homes: Vec<_> = Queue::list(&log.machine.tree(), "/").unwrap().iter().map(|queue| queue.home.0).collect();
    assert_eq!(homes, [3, 2, 3]);
    assert_eq!(record_changes(&outcome.changes).filter(|change| matches!(change, RecordChange::Queue(_))).count(), 2);
}

#[test]
fn a_queue_is_deleted_only_for_its_exclusive_owner() {
    let mut log = broker();
    let owner = SessionOwner { node: NodeId(1), incarnation: 2, connection: 3 };
    done(log.write(&Queue { exclusive_owner: Some(owner), ..queue("q") }.create_or_get()));
    done(log.write(&binding("amq.direct", "q", "k").put()));
    let delete = |owner: &str| Op::Delete(queues_where("exclusive_owner", FieldTest::Eq(owner.into()))).into();
    assert!(!done(log.write(&delete("1/2/4"))).reply.unwrap().changed());
    assert!(done(log.write(&delete("1/2/3"))).reply.unwrap().changed());
    assert_eq!(Binding::list(&log.machine.tree(), "/").unwrap(), []);
}

#[test]
fn names_of_nodes_and_of_the_cluster_have_tags() {
    let mut log = broker();
    let node = Node { name: "a@h".into(), tags: vec!["zone=1".into()], ..Node::default() };
    done(log.write(&node.put()));
    assert_eq!(Node::get(&log.machine.tree(), "a@h").unwrap().unwrap().record, node);
    assert_eq!(Cluster::tags(&log.machine.tree()).unwrap().len(), 0);
    let tags = [("region".to_owned(), "eu".to_owned())].into_iter().collect();
    done(log.write(&Cluster::set_tags(&tags)));
    assert_eq!(Cluster::tags(&log.machine.tree()).unwrap(), tags);
    // As others write them.
    for (value, shown) in [(json!([]), vec![]), (json!(7), vec![]), (json!({"a": 1}), vec![("a", "1")])] {
        done(log.write(&GlobalParameter::set("cluster_tags", value)));
        let shown = shown.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        assert_eq!(Cluster::tags(&log.machine.tree()).unwrap(), shown);
    }
}

#[test]
fn every_record_of_the_older_store_has_its_table_and_key() {
    let text = |text: &str| LegacyKey::Binary(text.as_bytes().into());
    let atom = |word: &str| LegacyKey::Atom(word.into());
    let resource = |kind: &str, name: &str| LegacyKey::Tuple(vec![atom("resource"), text("/"), atom(kind), text(name)]);
    let keyed = |(table, key): (LegacyTable, LegacyKey)| (table.name(), key);
    assert_eq!(keyed(Vhost::named("/").legacy()), ("rabbit_vhost", text("/")));
    assert_eq!(keyed(queue("q").legacy()), ("rabbit_durable_queue", resource("queue", "q")));
    let transient = Queue { durable: false, ..queue("q") };
    assert_eq!(keyed(transient.legacy()).0, "rabbit_queue");
    assert_eq!(keyed(auto_delete("x").legacy()), ("rabbit_durable_exchange", resource("exchange", "x")));
    let user_vhost = LegacyKey::Tuple(vec![atom("user_vhost"), text("u"), text("/")]);
    assert_eq!(keyed(Permission::full("u", "/").legacy()), ("rabbit_user_permission", user_vhost.clone()));
    let topic =
        TopicPermission { user: "u".into(), vhost: "/".into(), exchange: "x".into(), ..TopicPermission::default() };
    let key = LegacyKey::Tuple(vec![atom("topic_permission_key"), user_vhost, text("x")]);
    assert_eq!(keyed(topic.legacy()), ("rabbit_topic_permission", key));
    let key = LegacyKey::Tuple(vec![text("/"), text("policy"), text("p")]);
    assert_eq!(keyed(policy("p").legacy()), ("rabbit_runtime_parameters", key));
    assert_eq!(keyed(GlobalParameter::legacy("cluster_name")), ("rabbit_runtime_parameters", atom("cluster_name")));
    let maintenance = NodeMaintenance::new("a@h", MaintenanceStatus::Drained);
    assert_eq!(keyed(maintenance.legacy()), ("rabbit_node_maintenance_states", atom("a@h")));
    let (table, key) = binding("x", "q", "k").legacy(true);
    let expected = [atom("binding"), resource("exchange", "x"), text("k"), resource("queue", "q")];
    let LegacyKey::Tuple(parts) = key else { panic!("no tuple") };
    assert_eq!((table.name(), &parts[..4]), ("rabbit_durable_route", &expected[..]));
    assert_eq!(parts[4], LegacyKey::Arguments(std::sync::Arc::default()));
    assert_eq!(binding("x", "q", "k").legacy(false).0.name(), "rabbit_route");
}

fn write_all(log: &mut Log, writes: impl IntoIterator<Item = Write>) {
    done(log.write(&writes.into_iter().reduce(Write::and).unwrap()));
}

#[test]
fn the_first_mqtt_assignment_stands_until_newer_ones_of_its_publisher_are_settled() {
    let mut log = broker();
    let of = |origin, sequence| MqttAssignment::new("/", "q", origin, sequence);
    write_all(&mut log, (0..300).map(|sequence| of(1, sequence).assign("first")).chain([of(2, 0).assign("other")]));
    write_all(&mut log, [of(1, 0).assign("second")]);
    let settled = (1..300).map(|sequence| of(1, sequence)).chain([of(2, 0)]).collect();
    let writes = MqttAssignment::settle(&log.machine.tree(), settled);
    write_all(&mut log, writes);
    let tree = log.machine.tree();
    let members = [of(1, 0), of(1, 171), of(1, 172), of(2, 0)].map(|assignment| assignment.member(&tree));
    assert_eq!(members, [Some("first"), None, Some("first"), Some("other")]);
    write_all(&mut log, [MqttShare { queue: "q".into(), ..MqttShare::default() }.leave("/", "first")]);
    assert_eq!(of(1, 0).member(&log.machine.tree()), None);
}

#[test]
fn excess_mqtt_assignments_are_evicted_settled_ones_first() {
    let mut log = broker();
    let of = |origin| MqttAssignment::new("/", "q", origin, 0);
    for thousands in 0..16 {
        write_all(&mut log, (0..1024).map(|origin| of(thousands * 1024 + origin).assign("member")));
    }
    assert!(MqttAssignment::evict(&log.machine.tree(), "/").is_empty());
    write_all(&mut log, [20_000, 20_001].map(|origin| of(origin).assign("member")));
    let writes = MqttAssignment::settle(&log.machine.tree(), vec![of(5_000)]);
    write_all(&mut log, writes);
    let writes = MqttAssignment::evict(&log.machine.tree(), "/");
    write_all(&mut log, writes);
    let evicted: Vec<u64> = (0..16_384).filter(|origin| of(*origin).member(&log.machine.tree()).is_none()).collect();
    assert!(matches!(evicted[..], [0..1024, 5_000]), "{evicted:?}");
}

#[test]
fn a_missed_mqtt_takeover_fences_only_older_connections_on_its_node() {
    let mut log = broker();
    let missed = MqttTakeover::new(NodeId(1), "/", "device");
    let stale = log.machine.tree();
    write_all(&mut log, missed.put(&stale, 20));
    let tree = log.machine.tree();
    assert_eq!(MqttTakeover::list(&tree, NodeId(1)).collect::<Vec<_>>(), [("/", "device", 20)]);
    for view in [&stale, &tree] {
        assert_eq!(abort(&log.write(&missed.require_none_after(view, 10))), AbortCode::InUse);
    }
    write_all(&mut log, [missed.require_none_after(&tree, 30)]);
    let others = [MqttTakeover::new(NodeId(2), "/", "device"), MqttTakeover::new(NodeId(1), "other", "device")];
    write_all(&mut log, others.map(|other| other.require_none_after(&tree, 10)));

    write_all(&mut log, missed.put(&tree, 40));
    write_all(&mut log, missed.delete(&tree));
    let tree = log.machine.tree();
    assert_eq!((missed.epoch(&tree), MqttTakeover::nodes(&tree)), (Some(40), vec![NodeId(1)]));
    write_all(&mut log, missed.delete(&tree));
    assert_eq!(MqttTakeover::nodes(&log.machine.tree()), []);
}
