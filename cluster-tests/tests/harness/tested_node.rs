//! The node that is built for consistency tests: its service, its failpoints, and the switches that break its promises.

use std::time::{Duration, Instant};

use tonic::Code;
use warren_cluster_tests::{Cluster, DiskFault, Node, Setup, Stop, amqp, wait_for};
use warren_jepsen::client::meta_kv::{MetaKv, had_no_effect};
use warren_proto::test_service::{
    CasRequest, DeleteRequest, FailpointRequest, FenceRequest, GetReply, GetRequest, Group, GroupsRequest, MicroOp,
    PutRequest, ReadMode, TxnRequest,
};

const SOON: Duration = Duration::from_secs(60);

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Runtime::new().expect("a runtime can be started")
}

async fn service(node: &Node) -> MetaKv {
    MetaKv::connect(node.peer_address(), node.secret()).await.expect("the peer port takes connections")
}

async fn services(cluster: &Cluster) -> Vec<MetaKv> {
    let mut all = Vec::new();
    for node in cluster.iter() {
        all.push(service(node).await);
    }
    all
}

fn get(key: &str, mode: ReadMode) -> GetRequest {
    GetRequest { key: key.to_owned(), mode: mode.into() }
}

fn linearizable(key: &str) -> GetRequest {
    get(key, ReadMode::Linearizable)
}

fn put(key: &str, value: u64) -> PutRequest {
    PutRequest { key: key.to_owned(), value }
}

fn read(key: &str) -> MicroOp {
    MicroOp { key: key.to_owned(), append: None }
}

fn append(key: &str, value: u64) -> MicroOp {
    MicroOp { key: key.to_owned(), append: Some(value) }
}

async fn txn(kv: &mut MetaKv, ops: Vec<MicroOp>) -> Vec<Vec<u64>> {
    let reply = kv.txn(TxnRequest { ops }).await.unwrap();
    reply.results.into_iter().map(|list| list.values).collect()
}

async fn group(kv: &mut MetaKv, name: &str) -> Option<Group> {
    let reply = kv.groups(GroupsRequest { digest: true }).await.ok()?;
    reply.groups.into_iter().find(|group| group.name == name)
}

/// The state of a group on all nodes, once all have applied as much.
async fn level(all: &mut [MetaKv], name: &str) -> Vec<Group> {
    let deadline = Instant::now() + SOON;
    loop {
        let mut groups = Vec::new();
        for kv in all.iter_mut() {
            groups.extend(group(kv, name).await);
        }
        if groups.len() == all.len() && groups.windows(2).all(|pair| pair[0].applied_index == pair[1].applied_index) {
            return groups;
        }
        assert!(Instant::now() < deadline, "the members of {name} do not agree on what is applied: {groups:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn set_failpoint(kv: &mut MetaKv, name: &str, action: &str) -> Result<(), tonic::Status> {
    let request = FailpointRequest { name: name.to_owned(), action: action.to_owned() };
    kv.failpoint(request).await.map(drop)
}

#[test]
fn registers_and_lists_are_the_same_on_every_node() {
    let cluster = Setup::new().tested().start(3);
    runtime().block_on(async {
        let mut all = services(&cluster).await;
        let first = all[0].put(put("r", 7)).await.unwrap();
        assert!(first.done && first.version > 0);
        for kv in &mut all {
            let found = kv.get(linearizable("r")).await.unwrap();
            assert_eq!(found, GetReply { value: Some(7), version: first.version });
        }
        let cas = |expected_version, value| CasRequest { key: "r".to_owned(), expected_version, value };
        let wrong = all[1].cas(cas(first.version + 1, 8)).await.unwrap();
        assert_eq!((wrong.done, wrong.version), (false, first.version));
        assert!(!all[1].cas(cas(0, 8)).await.unwrap().done);
        let swapped = all[2].cas(cas(first.version, 9)).await.unwrap();
        assert!(swapped.done && swapped.version > first.version);
        // The node that replied to a write has it.
        assert_eq!(all[2].get(get("r", ReadMode::Local)).await.unwrap().value, Some(9));
        assert!(all[0].delete(DeleteRequest { key: "r".to_owned() }).await.unwrap().done);
        assert_eq!(all[1].get(linearizable("r")).await.unwrap(), GetReply::default());
        assert_eq!(all[1].cas(cas(swapped.version, 1)).await.unwrap().version, 0);

        assert_eq!(txn(&mut all[0], vec![append("x", 2), append("y", 5), append("x", 1)]).await, [[0; 0]; 3]);
        let ops = vec![read("x"), append("x", 3), read("x"), read("y"), read("z")];
        assert_eq!(txn(&mut all[1], ops).await, [vec![2, 1], vec![], vec![2, 1, 3], vec![5], vec![]]);
        let refused = all[2].txn(TxnRequest { ops: vec![append("y", 6), append("x", 1)] }).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert_eq!(txn(&mut all[2], vec![read("y")]).await, [[5]]);
        for key in ["", "a/b"] {
            assert_eq!(all[0].put(put(key, 1)).await.unwrap_err().code(), Code::InvalidArgument);
        }

        let before = all[0].fence(FenceRequest {}).await.unwrap().index;
        all[1].put(put("r", 1)).await.unwrap();
        assert!(all[2].fence(FenceRequest {}).await.unwrap().index > before);
    });
}

#[test]
fn only_who_knows_the_secret_gets_a_reply_and_keeps_the_connection() {
    let cluster = Setup::new().tested().start(1);
    runtime().block_on(async {
        for wrong in ["", "secret", &format!("{}x", cluster[0].secret())] {
            let mut unknown_peer = MetaKv::connect(cluster[0].peer_address(), wrong).await.unwrap();
            let refused = unknown_peer.get(linearizable("r")).await.unwrap_err();
            assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
        }
        let mut kv = service(&cluster[0]).await;
        kv.put(put("r", 1)).await.unwrap();
        // Longer than a connection may stay that proved nothing.
        tokio::time::sleep(Duration::from_secs(11)).await;
        assert_eq!(kv.get(linearizable("r")).await.unwrap().value, Some(1));
    });
}

#[test]
fn members_have_equal_digests_until_one_leaves_a_command_out() {
    let cluster = Setup::new().tested().start(3);
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, "orders").await.unwrap();
        for number in 0..20 {
            let body = format!("{number}");
            amqp::publish_confirmed(&channel, "orders", body.as_bytes()).await;
        }
        let mut all = services(&cluster).await;
        for name in ["metadata", "//orders"] {
            let groups = level(&mut all, name).await;
            assert!(groups[0].digest.len() == 16 && groups.iter().all(|g| g.digest == groups[0].digest), "{groups:?}");
            assert!(groups.iter().all(|g| g.commit_index >= g.applied_index && g.applied_index > 0), "{groups:?}");
            assert_eq!(groups.iter().filter(|g| g.role == "leader").count(), 1, "{groups:?}");
            assert!(groups.iter().all(|g| g.members.len() == 3 && g.members.contains(&g.leader)), "{groups:?}");
        }

        let groups = level(&mut all, "metadata").await;
        let leader = groups.iter().position(|group| group.role == "leader").unwrap();
        let victim = (leader + 1) % 3;
        let wrong = set_failpoint(&mut all[victim], "meta.apply", "no such action").await.unwrap_err();
        assert_eq!(wrong.code(), Code::InvalidArgument);
        set_failpoint(&mut all[victim], "meta.apply", "1*return").await.unwrap();
        all[leader].put(put("lost", 1)).await.unwrap();
        // The next one reaches it.
        all[leader].put(put("kept", 2)).await.unwrap();
        all[victim].fence(FenceRequest {}).await.unwrap();
        assert_eq!(all[victim].get(get("kept", ReadMode::Local)).await.unwrap().value, Some(2));
        let digests: Vec<String> = level(&mut all, "metadata").await.into_iter().map(|group| group.digest).collect();
        let other = 3 - leader - victim;
        assert_eq!(digests[leader], digests[other]);
        assert_ne!(digests[leader], digests[victim]);
    });
}

#[test]
fn failpoints_delay_swallow_and_fail() {
    let mut cluster = Setup::new().tested().start(1);
    runtime().block_on(async {
        let mut kv = service(&cluster[0]).await;
        set_failpoint(&mut kv, "raft.after_persist", "sleep(700)").await.unwrap();
        let began = Instant::now();
        kv.put(put("r", 1)).await.unwrap();
        assert!(began.elapsed() >= Duration::from_millis(700), "{:?}", began.elapsed());
        set_failpoint(&mut kv, "raft.after_persist", "").await.unwrap();

        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::declare_quorum(&channel, "q").await.unwrap();
        set_failpoint(&mut kv, "queue.confirm", "return").await.unwrap();
        let unconfirmed = amqp::publish(&channel, "q", b"m", Duration::from_secs(2)).await.unwrap();
        assert_eq!(unconfirmed, None);

        set_failpoint(&mut kv, "wal.fsync", "return").await.unwrap();
        let lost = kv.put(put("r", 2)).await.unwrap_err();
        assert!(!had_no_effect(&lost), "{lost:?}");
    });
    let status = wait_for("the node to end", SOON, || cluster[0].exited());
    assert_eq!(status.code(), Some(74), "after a failed sync");
    // Points can be set before there is anybody to ask.
    cluster[0].set_variable("FAILPOINTS", "wal.append=return");
    let (code, printed) = cluster[0].refused_start(SOON);
    assert!(code == Some(74) && printed.contains("failpoint wal.append"), "{code:?} {printed}");
}

/// The term of the metadata group of a node on its own, which it has led since its start.
async fn term(node: &Node) -> u64 {
    group(&mut service(node).await, "metadata").await.expect("the metadata group is open").term
}

#[test]
fn a_node_that_does_not_write_terms_begins_with_the_first_again() {
    let mut cluster = Setup::new().tested().start(1);
    let runtime = runtime();
    let first = runtime.block_on(term(&cluster[0]));
    cluster.kill_all();
    cluster.start_all();
    let second = runtime.block_on(term(&cluster[0]));
    assert!(second > first, "a term is not forgotten: {first}, {second}");
    cluster[0].add_argument("--unsafe-skip-hardstate");
    for _ in 0..2 {
        cluster.kill_all();
        cluster.start_all();
    }
    assert!(runtime.block_on(term(&cluster[0])) <= second);
    let warning = "UNSAFE, for tests only: terms and votes are not written";
    assert!(cluster[0].log().contains(warning));
}

#[test]
fn a_node_that_does_not_sync_notices_no_failed_sync() {
    for unsafely in [false, true] {
        let mut cluster = Setup::new().tested().faulty_disks().lay_out(1);
        if unsafely {
            cluster[0].add_argument("--unsafe-no-fsync");
        }
        cluster.start_all();
        cluster[0].break_disk(DiskFault::FailOneSync);
        let written = runtime().block_on(async { service(&cluster[0]).await.put(put("r", 1)).await });
        assert_eq!(written.is_ok(), unsafely, "{written:?}");
        if !unsafely {
            wait_for("the node to end", SOON, || cluster[0].exited());
        }
    }
}

#[test]
fn a_node_cut_off_serves_reads_only_where_it_breaks_its_promise() {
    let mut cluster = Setup::new().tested().lay_out(3);
    cluster[2].add_argument("--unsafe-local-reads");
    cluster.start_all();
    runtime().block_on(async {
        let mut all = services(&cluster).await;
        all[2].put(put("r", 1)).await.unwrap();
        all[1].fence(FenceRequest {}).await.unwrap();
        cluster[0].suspend();
        cluster[1].suspend();
        assert_eq!(all[2].get(linearizable("r")).await.unwrap().value, Some(1));
        cluster[1].resume();
        while all[1].fence(FenceRequest {}).await.is_err() {}
        cluster[2].suspend();
        let unconfirmed = all[1].get(linearizable("r")).await.unwrap_err();
        assert_eq!(unconfirmed.code(), Code::DeadlineExceeded);
        let unknown = all[1].put(put("r", 2)).await.unwrap_err();
        assert_eq!(unknown.code(), Code::DeadlineExceeded);
        assert_eq!(all[1].get(get("r", ReadMode::Local)).await.unwrap().value, Some(1));
    });
}

#[test]
fn a_leader_alone_confirms_only_where_it_breaks_its_promise() {
    for unsafely in [false, true] {
        let mut cluster = Setup::new().tested().lay_out(3);
        if unsafely {
            (0..3).for_each(|index| cluster[index].add_argument("--unsafe-confirm-on-append"));
        }
        cluster.start_all();
        runtime().block_on(async {
            let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
            amqp::declare_quorum(&channel, "q").await.unwrap();
            let leader = cluster.wait_leader("q");
            let (_other, channel) = amqp::confirm_channel(&cluster[leader]).await.unwrap();
            amqp::publish_confirmed(&channel, "q", b"first").await;
            let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
            others.iter().for_each(|index| cluster[*index].suspend());
            let limit = if unsafely { amqp::REPLY_TIMEOUT } else { Duration::from_millis(500) };
            // Before it notices.
            let confirmed = amqp::publish(&channel, "q", b"second", limit).await.unwrap();
            assert_eq!(confirmed, unsafely.then_some(true));
            others.iter().for_each(|index| cluster[*index].resume());
        });
    }
}

#[test]
fn a_node_that_joins_has_no_vote_until_it_has_caught_up() {
    let mut cluster = Setup::new().tested().lay_out_with_one_to_come(3);
    cluster.start_first(3);
    let runtime = runtime();
    let mut kv = runtime.block_on(service(&cluster[0]));
    let mut written = 0;
    // An election may come first; then each is written.
    let mut writes = |kv: &mut MetaKv| {
        wait_for("a write", SOON, || runtime.block_on(kv.put(put("r", 0))).ok());
        for _ in 0..50 {
            written += 1;
            runtime.block_on(kv.put(put("r", written))).unwrap();
        }
        assert_eq!(runtime.block_on(kv.get(linearizable("r"))).unwrap().value, Some(written));
    };
    writes(&mut kv);

    // It is taken in, and never acknowledges anything.
    cluster[3].set_variable("FAILPOINTS", "raft.before_persist=pause");
    cluster[3].start();
    wait_for("the new member", SOON, || {
        let metadata = runtime.block_on(group(&mut kv, "metadata"))?;
        (metadata.members.len() == 4).then_some(())
    });
    // With its vote, three of four would be needed, and only two are there.
    cluster[2].stop(Stop::Kill);
    writes(&mut kv);
    cluster[3].stop(Stop::Kill);
    writes(&mut kv);

    cluster[3].set_variable("FAILPOINTS", "");
    cluster.start_all();
    wait_for("four voters", SOON, || {
        let rows = cluster[0].ctl_rows(&["metadata_store_status"])?;
        (rows.len() == 4 && rows.iter().all(|row| row["Membership"] == "voter")).then_some(())
    });
}
