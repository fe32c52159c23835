//! The primary's side: the records that differ between two versions of its tree.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use twox_hash::XxHash64;
use warren_broker::uri_cipher::UriCipher;
use warren_broker::{Broker, clock};
use warren_env::time::Instant;
use warren_metastore::legacy::Row;
use warren_metastore::projections::View;
use warren_metastore::records::{
    Claim, ImportProgress, Permission, Portable, Queue, QueueMark, Record, RestoreProgress, ShovelPosition,
    StandbyOrigin, TopicPermission, UpstreamQueue,
};
use warren_metastore::tree::{Component, Node, Payload, Tree};

use super::translate::decrypted;
use crate::coverage;
use crate::error::{Error, Result};
use crate::link_names::LinkNames;
use crate::origin::{self, is_cluster_parameter};
use crate::protocol::{ReadMetadata, Reading, Scope};

/// Versions of the tree that are kept, for all standbys together. They share all that has not changed.
const KEPT_VERSIONS: usize = 16;
/// A standby that is silent for longer gets all records again.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The versions of the tree that this node has exported lately, by revision.
#[derive(Default)]
pub struct Exports(Mutex<BTreeMap<u64, (Instant, Tree)>>);

impl Exports {
    pub fn expire(&self) {
        self.0.lock().retain(|_, (exported_at, _)| exported_at.elapsed() < KEPT_FOR);
    }

    /// Keeps the view's tree, and returns the first of these revisions that is kept, with its tree.
    fn exchange(&self, mut known: impl Iterator<Item = u64>, view: &View) -> Option<(u64, Tree)> {
        let mut kept = self.0.lock();
        let base = known.find_map(|revision| Some((revision, kept.get(&revision)?.1.clone())));
        kept.insert(view.applied().0, (Instant::now(), view.tree().clone()));
        if kept.len() > KEPT_VERSIONS {
            kept.pop_first();
        }
        base
    }
}

pub fn vhost_names(view: &View) -> Vec<String> {
    let mut names: Vec<String> = view.vhosts().map(|vhost| vhost.name.to_string()).collect();
    names.sort_unstable();
    names
}

/// An encoded [`Reading`] of this node's tree.
pub async fn export(broker: &Broker, request: ReadMetadata, caller: u64) -> Result<Bytes> {
    let view = broker.metadata().projections().load();
    let origin = StandbyOrigin::get(view.tree())?;
    // Use an earlier version as the base only if it has the same origin record. A promotion changes which records are
    // exported, without changing the records.
    let base = broker.service::<Exports>().exchange(request.since.iter().chain(&request.earlier).copied(), &view);
    let base = base.filter(|(_, base)| StandbyOrigin::get(base).is_ok_and(|earlier| earlier == origin));

    let all_vhosts = vhost_names(&view);
    let is_own = |name: &String| origin.is_own(view.tree(), Claim::Vhost(name));
    let (own_vhosts, vhosts) = all_vhosts.iter().cloned().partition(is_own);
    let mut reading = Reading {
        revision: view.applied().0,
        vhosts,
        own_vhosts,
        copied_revision: origin::copied_revision(&origin, caller),
        now_ms: clock::now_ms(),
        link_names: Some(LinkNames::of(view.tree(), &all_vhosts)?),
        ..Reading::default()
    };
    reading.base = base.as_ref().map(|(revision, _)| *revision);

    let lists = Reading {
        vhosts: reading.vhosts.clone(),
        own_vhosts: reading.own_vhosts.clone(),
        link_names: reading.link_names.clone(),
        ..Reading::default()
    };
    reading.vhosts_digest = Some(XxHash64::oneshot(0, &lists.encode_to_vec()));
    if reading.vhosts_digest == request.vhosts_digest {
        reading.vhosts.clear();
        reading.own_vhosts.clear();
        reading.link_names = None;
    }

    let followed = if request.scope.all { &all_vhosts } else { &request.scope.vhosts };
    reading.is_draining = broker.queue_hosts().find_drains(&view, followed).await.replicated.may_have_letters();
    reading.is_converting = request.awaits_conversions && coverage::is_converting(broker, &view, followed);
    reading.outflows = broker.queue_hosts().outflows(&view, &request.deleted).await;

    // Nothing has changed if the base is the current revision. Compare the base that this process kept, not the
    // caller's number, which after a restart may stand for different contents.
    if reading.base == Some(reading.revision) {
        return Ok(reading.encode_to_vec().into());
    }

    let cipher = Arc::clone(broker.parameters().uri_cipher());
    let encode = move || {
        let since = |base: &Tree| changes(base, view.tree(), &request.scope, &origin, &cipher);
        let changed = base.as_ref().and_then(|(_, base)| since(base));
        reading.is_full = changed.is_none();
        reading.rows = changed.or_else(|| since(&Tree::default())).unwrap_or_default();
        Bytes::from(reading.encode_to_vec())
    };
    warren_env::blocking::spawn(encode).await.map_err(|_| Error::ExportInterrupted)
}

/// `None` if a queue or a user has begun or ceased to be copied: so have its bindings or permissions then, without
/// having changed.
fn changes(old: &Tree, new: &Tree, scope: &Scope, origin: &StandbyOrigin, cipher: &UriCipher) -> Option<Vec<Row>> {
    let mut rows = Vec::new();
    let mut is_sufficient = true;
    Portable::visit_changes(old, new, &mut |path, before, after| {
        if !is_in_scope(path, scope) {
            return;
        }
        let is_sent =
            |tree: &Tree, payload: &Payload| is_copied(tree, path, payload) && !is_own(origin, tree, path, payload);
        let was_copied = before.and_then(Node::payload).map(|payload| is_sent(old, payload));
        let is_copied = after.and_then(Node::payload).map(|payload| is_sent(new, payload));
        is_sufficient &= was_copied.zip(is_copied).is_none_or(|(was, is)| was == is);

        if is_copied == Some(true) {
            rows.push(Portable::to_row(path, after.and_then(|node| Some((node, decrypted(cipher, node.payload()?))))));
        } else if was_copied == Some(true) {
            rows.push(Portable::to_row(path, None));
        }
    });
    is_sufficient.then_some(rows)
}

fn is_in_scope(path: &[Component], scope: &Scope) -> bool {
    match Claim::covering(path) {
        Some(Claim::Vhost(name)) => scope.all || scope.vhosts.iter().any(|vhost| vhost == name),
        Some(Claim::User(_)) => true,
        Some(Claim::GlobalParameter(name)) => !is_cluster_parameter(name),
        None => false,
    }
}

/// Whether it is an own user or global parameter, or the permission of such a user. An own virtual host is left out by
/// the standby, which may have been told to follow it.
fn is_own(origin: &StandbyOrigin, tree: &Tree, path: &[Component], payload: &Payload) -> bool {
    let is_own_user = |name: &str| origin.is_own(tree, Claim::User(name));
    match (Claim::covering(path), payload.kind) {
        (_, Permission::KIND) => Permission::decode(payload).is_ok_and(|permission| is_own_user(&permission.user)),
        (_, TopicPermission::KIND) => {
            TopicPermission::decode(payload).is_ok_and(|permission| is_own_user(&permission.user))
        }
        (None | Some(Claim::Vhost(_)), _) => false,
        (Some(object), _) => origin.is_own(tree, object),
    }
}

/// A queue that would not survive its node does not survive its cluster, and neither do its bindings.
fn is_copied(tree: &Tree, path: &[Component], payload: &Payload) -> bool {
    if let Some((_, destination)) = Portable::binding_ends(path) {
        let record = tree.node(&destination).and_then(Node::payload);
        return record.is_some_and(|record| is_copied(tree, destination.components(), record));
    }
    match Queue::decode(payload) {
        Ok(queue) => queue.exclusive_owner.is_none() && (queue.durable || queue.location().is_group()),
        // Do not copy the progress of restores and imports, which could be ahead of the queue's copy, or queue marks,
        // which describe only the primary's queue. A shovel's position could be ahead of its destination's copy too, and
        // the queues at upstreams belong to the primary's own links.
        Err(_) => !matches!(
            payload.kind,
            RestoreProgress::KIND | ImportProgress::KIND | QueueMark::KIND | ShovelPosition::KIND | UpstreamQueue::KIND
        ),
    }
}
