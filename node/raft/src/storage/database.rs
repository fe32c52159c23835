//! What a node asks of a log's database besides the log itself.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use warren_proto::batch::BodyKey;
use warren_proto::ids::{GroupId, MemberUid};

use super::values::corrupt;
use super::{OnCorruption, Quarantined, RocksStore, StoreConfig, Verified};
use crate::log_store::{Entry, LogStore, StoreError};

/// A [`LogStore`] in a directory of its own. [`RocksStore`] documents the methods.
pub trait Database: LogStore {
    /// The database's directory.
    fn path(&self) -> &Path;

    /// Whether synced writes were found missing when it was opened.
    fn has_lost_writes(&self) -> bool;

    /// The groups that lacked a file of their entries, or its end, when it was opened.
    fn incomplete_groups(&self) -> Vec<GroupId> {
        Vec::new()
    }

    /// Tells the [hook](Self::on_corruption) of one of those, as a read of the missing entries would.
    fn report_incomplete(&self, _group: GroupId) {}

    /// Says where to learn whether the store may write formats that the previous release cannot read, such as shared
    /// bodies. That must not block, and once it is true it stays so.
    fn allow_new_formats(&self, _is_allowed: Box<dyn Fn() -> bool + Send + Sync>) {}

    /// Says where to learn the limit of the disk alarm, for [`LogStore::has_room_above_limit`]. It must not block.
    fn follow_disk_limit(&self, _limit: Box<dyn Fn() -> u64 + Send + Sync>) {}

    /// Tells `hook` of every group whose data cannot be read.
    fn on_corruption(&self, hook: OnCorruption);

    /// The member of a group here, if its record can be read.
    fn member(&self, group: GroupId) -> Option<MemberUid>;

    /// The index of a group's durable snapshot, or 0. The entries above it have all their commands.
    fn floor(&self, group: GroupId) -> u64;

    /// Reads about `max_bytes` of a group's alive entries from an index on, and lists those that cannot be read. The
    /// [hook](Self::on_corruption) is not told.
    fn verify(&self, group: GroupId, from: u64, max_bytes: u64) -> Result<Verified, StoreError>;

    /// Durably puts copies in the place of the alive entries that have their index and term, if `member` is still the
    /// local one. Returns how many it has replaced.
    fn replace(&self, group: GroupId, member: MemberUid, entries: &[Entry]) -> Result<u64, StoreError>;

    /// The other groups that refer to a shared body of `group` whose read has failed, each with the index of one such
    /// entry. Replacing that entry heals the body.
    fn sharers_of_damage(&self, _group: GroupId) -> BTreeMap<GroupId, u64> {
        BTreeMap::new()
    }

    /// Calls `visit` with each shared body. It must be quick, since writes wait meanwhile.
    fn for_each_body(&self, _visit: &mut dyn FnMut(BodyKey)) {}

    /// The sizes of the shared bodies that each group refers to, counted in full for each reference.
    fn referenced_bytes(&self) -> BTreeMap<GroupId, u64> {
        BTreeMap::new()
    }

    /// Copies what can be read of a group into a new file in `directory`.
    fn set_aside(
        &self,
        group: GroupId,
        directory: &Path,
        has_room: &dyn Fn() -> bool,
    ) -> Result<Quarantined, StoreError>;
}

/// Opens or creates the database at `path`: in RocksDB, or in memory on a simulated host.
pub fn open(path: &Path, config: StoreConfig) -> Result<Arc<dyn Database>, StoreError> {
    #[cfg(feature = "simulation")]
    if let Some(host) = warren_env::simulation::Host::current() {
        return Ok(Arc::new(host.device::<super::simulation::Databases>().open(path)?));
    }
    Ok(Arc::new(RocksStore::open(path, config)?))
}

impl Database for RocksStore {
    fn path(&self) -> &Path {
        self.path()
    }

    fn has_lost_writes(&self) -> bool {
        self.has_lost_writes()
    }

    fn incomplete_groups(&self) -> Vec<GroupId> {
        self.incomplete.keys().copied().collect()
    }

    fn report_incomplete(&self, group: GroupId) {
        if let Some(entries) = self.incomplete.get(&group) {
            let _ =
                self.report_corruption::<()>(group, Some(entries), Err(corrupt("a blob file is missing or too short")));
        }
    }

    fn follow_disk_limit(&self, limit: Box<dyn Fn() -> u64 + Send + Sync>) {
        let _ = self.disk_limit.set(limit);
    }

    fn allow_new_formats(&self, is_allowed: Box<dyn Fn() -> bool + Send + Sync>) {
        let _ = self.allows_new_formats.set(is_allowed);
    }

    fn on_corruption(&self, hook: OnCorruption) {
        self.on_corruption(hook);
    }

    fn member(&self, group: GroupId) -> Option<MemberUid> {
        self.member(group)
    }

    fn floor(&self, group: GroupId) -> u64 {
        self.index(group).map_or(0, |index| index.floor)
    }

    fn verify(&self, group: GroupId, from: u64, max_bytes: u64) -> Result<Verified, StoreError> {
        self.verify_entries(group, from, max_bytes)
    }

    fn replace(&self, group: GroupId, member: MemberUid, entries: &[Entry]) -> Result<u64, StoreError> {
        self.replace_entries(group, member, entries)
    }

    fn sharers_of_damage(&self, group: GroupId) -> BTreeMap<GroupId, u64> {
        self.bodies.lock().sharers_of_damage(group)
    }

    fn for_each_body(&self, visit: &mut dyn FnMut(BodyKey)) {
        self.bodies.lock().bodies().for_each(|(key, _)| visit(key));
    }

    fn referenced_bytes(&self) -> BTreeMap<GroupId, u64> {
        self.bodies.lock().referenced_bytes_by_group()
    }

    fn set_aside(
        &self,
        group: GroupId,
        directory: &Path,
        has_room: &dyn Fn() -> bool,
    ) -> Result<Quarantined, StoreError> {
        self.set_aside(group, directory, has_room)
    }
}
