//! Shows applied changes to the rest of the node, whichever store they come from.

use warren_metastore::machine::Outcome;
use warren_metastore::records::{RecordChange, binding_changes, object_changes};
use warren_metastore::tree::{Changes, Tree};
use warren_proto::ids::{GroupId, Reference};

use super::{Metadata, Shared};
use crate::events::{INTERNAL_USER, UNKNOWN_USER, acting_user};

/// What it means that a new tree lacks a queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Absent {
    /// The queue was deleted.
    Deleted,
    /// The trees may have diverged. Observers are not told, so the queue's data is quarantined instead of deleted.
    Unknown,
}

impl Metadata {
    /// Notes the acting user before a queue is deleted, since legacy commands do not name their origin.
    pub fn attribute_legacy_deletion(&self, group: GroupId) {
        if self.is_legacy() {
            self.events().deletions.attribute(group, acting_user().unwrap_or_else(|| INTERNAL_USER.into()));
        }
    }

    /// Reports the events of a legacy command if this is the running node with the lowest id. Legacy commands do not
    /// name their origin, so one node reports them all.
    pub(super) fn report_legacy(&self, changes: &Changes) {
        let Shared { events, node, .. } = &*self.shared;
        if !self.shared.others().iter().any(|other| other < node && self.is_up(*other)) {
            events.metadata_changed(changes, UNKNOWN_USER, None);
        }
    }
}

impl Shared {
    /// Reports the events of a command if this process proposed it: so only one node does, and a replay reports none.
    pub(super) fn report_own(&self, outcome: &Outcome) {
        if let Some(request) = outcome.request.filter(|request| request.origin == self.origin) {
            let user = self.pending.lock().user(request.seq);
            let details = self.pending.lock().details(request.seq);
            self.events.metadata_changed(&outcome.changes, user.as_deref().unwrap_or(UNKNOWN_USER), details.as_deref());
        }
    }

    /// Publishes one command; `tree` is the tree after it. `own` is its number if this process proposed it.
    pub(super) fn publish(&self, revision: Reference, changes: Changes, tree: Tree, own: Option<u64>) {
        let _publishing = self.publishing.lock();
        self.project(&changes, tree, revision);
        self.notify(&changes, revision, Absent::Deleted, own);
        self.followed.push(revision, changes);
    }

    /// Replaces the whole tree.
    pub(super) fn install(&self, tree: Tree, revision: Reference, absent: Absent) {
        let _publishing = self.publishing.lock();
        let changes = tree.changes_since(self.projections.load().tree());
        self.projections.install(tree, revision);
        self.notify(&changes, revision, absent, None);
        self.followed.replace(revision);
    }

    fn project(&self, changes: &Changes, tree: Tree, revision: Reference) {
        warren_raft::failpoint!("meta.project", ());
        self.projections.apply(changes, tree, revision);
    }

    fn notify_of_vhost(&self, name: &str) {
        self.observers.read().iter().for_each(|observer| observer.vhost_changed(name));
    }

    fn notify(&self, changes: &Changes, revision: Reference, absent: Absent, own: Option<u64>) {
        let mut policies = false;
        let mut nodes = false;
        for change in object_changes(changes) {
            self.lag.note_change(&change, revision);
            match change {
                RecordChange::Queue(mut delta) => {
                    if absent == Absent::Unknown {
                        delta.old.take_if(|old| delta.new.as_ref().is_none_or(|new| new.group != old.group));
                    }
                    if let Some(old) = delta.removed()
                        && let Some(user) = own.and_then(|seq| self.pending.lock().user(seq))
                    {
                        self.events.deletions.attribute(old.group, user);
                    }
                    if delta.old.is_some() || delta.new.is_some() {
                        self.observers.read().iter().for_each(|observer| observer.queue_changed(&delta));
                    }
                }
                RecordChange::Vhost(delta) => {
                    // The watchers of policies scan all virtual hosts, and a new one gives them nothing to do.
                    policies |= delta.old.is_some();
                    if delta.created().is_some() {
                        self.new_vhosts.send_replace(());
                    }
                    if let Some(vhost) = delta.created().or(delta.removed()) {
                        self.observers
                            .read()
                            .iter()
                            .for_each(|observer| observer.vhost_created_or_deleted(&vhost.name));
                    }
                    if let Some(vhost) = delta.new.or(delta.old) {
                        self.notify_of_vhost(&vhost.name);
                    }
                }
                RecordChange::Parameter(delta) => {
                    if let Some(parameter) = delta.new.or(delta.old) {
                        self.notify_of_vhost(&parameter.vhost);
                    }
                }
                RecordChange::Policy(_) | RecordChange::OperatorPolicy(_) => policies = true,
                RecordChange::Node(_) => nodes = true,
                _ => {}
            }
        }

        for change in binding_changes(changes) {
            self.lag.note_routes_changed(&change.of.vhost, revision);
        }
        if policies {
            self.lag.note_policies_changed(revision);
        }
        self.lag.set_applied(revision);

        if policies {
            self.policies.send_replace(());
        }
        if nodes {
            self.nodes.send_replace(());
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::Vhost;
    use warren_proto::ids::NodeId;

    use super::*;

    #[tokio::test]
    async fn a_new_virtual_host_starts_no_scan_of_policies() {
        let source = Metadata::detached(NodeId(1));
        source.write(Vhost::named("shop").create(None)).await.unwrap();

        let metadata = Metadata::detached(NodeId(2));
        let policies = metadata.policies_changed();
        let created = metadata.vhost_created();
        metadata.shared.install(source.tree(), Reference::new(1, 0), Absent::Deleted);
        assert!(created.has_changed().unwrap() && !policies.has_changed().unwrap());
    }
}
