//! Queues, streams and messages for the tests of a session's parts.

use std::sync::Arc;

use warren_memory::budget::{Budget, MIN_BYTES};
use warren_memory::intake::{SpoolDirectory, SpoolOwner};
use warren_metastore::machine::{Machine, Meta};
use warren_metastore::projections::{Projections, QueueTarget};
use warren_metastore::records::{Queue, QueueKind, Vhost};
use warren_proto::ids::{GroupId, MachineVersion, NodeId, Reference, SessionRef};

use super::consume::consumer::{ConsumerHandle, SessionConsumer};
use super::driver::table::StreamTable;
use super::ordered::{Limit, OrderedStream, PendingPublish};
use super::publish::reroute::Addressing;
use crate::queue_rpc::protocol::QueuedMessage;

/// The home of every queue.
pub(super) const A: NodeId = NodeId(1);
pub(super) const GROUP: GroupId = GroupId(7);
pub(super) const SESSION: SessionRef = SessionRef { node: NodeId(9), incarnation: 1, id: 1 };

pub(super) fn target(kind: QueueKind, group: GroupId) -> Arc<QueueTarget> {
    let mut machine = Machine::new();
    let queue = Queue { vhost: "/".into(), name: "q".into(), kind, group, home: A, ..Queue::default() };
    for (index, write) in (1..).zip([Vhost::named("/").create(None), queue.create_or_get()]) {
        let meta = Meta { reference: Reference::new(index, 0), ts_ms: 0, version: MachineVersion(1) };
        machine.apply(meta, &write.to_bytes(None)).reply.unwrap();
    }
    let projections = Projections::new();
    projections.install(machine.tree(), machine.applied());
    projections.load().queue("/", "q").cloned().unwrap()
}

pub(super) fn budget() -> Budget {
    Budget::new(MIN_BYTES)
}

/// An owner whose directory has no free space, so that spools stay in memory.
pub(super) fn spool_owner() -> Arc<SpoolOwner> {
    let directory = Arc::new(SpoolDirectory::new("unused".as_ref(), || Ok(0)));
    let account = budget().intake.account("/");
    Arc::new(SpoolOwner {
        directory,
        account,
        connection: 1,
        disk_margin: 0,
        content: "transaction",
        wake: Box::new(|| ()),
    })
}

/// The stream to the quorum queue [`GROUP`], which is opened on first use.
pub(super) fn stream(streams: &mut StreamTable) -> &mut OrderedStream {
    streams.get_or_insert(GROUP, &budget(), || {
        OrderedStream::new(target(QueueKind::Quorum, GROUP), SESSION, Limit::Absent)
    })
}

pub(super) fn message(bytes: usize) -> QueuedMessage {
    QueuedMessage { body: vec![0; bytes].into(), ..QueuedMessage::default() }
}

pub(super) fn publish(confirm: u64) -> PendingPublish {
    PendingPublish {
        confirm: Some(confirm),
        message: message(1),
        addressing: Addressing::Direct,
        awaits_restart: false,
        needs_sync: true,
        charge: None,
    }
}

/// A consumer of [`GROUP`] with `unsettled` deliveries.
pub(super) fn consumer(tag: &'static str, unsettled: usize) -> SessionConsumer {
    let handle = ConsumerHandle { tag: format!("{tag}\0n").into(), key: Reference(1) };
    SessionConsumer { tag: tag.into(), unsettled, cancelled: false, ..SessionConsumer::holder(GROUP, handle, 0) }
}
