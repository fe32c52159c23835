//! Records how far each queue's latest import has come, for the run that goes on with it.
//!
//! The record is in the metadata. An import needs no majority, so a record that cannot be
//! stored stays in this node's memory instead.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use warren_management::Result;
use warren_metastore::records::ImportProgress;
use warren_proto::ids::GroupId;

use super::Node;
use crate::QueueName;
use crate::protocol::answers::LastImport;

/// The timeout for storing a record. It limits the delay of a page when the metadata has lost its majority and this
/// node has not noticed yet.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// A queue's import record, if the metadata could not store it. It is locked while a page is published, so that
/// `LastImport` waits for a page that the node is still finishing for a killed tool.
type Unstored = Arc<tokio::sync::Mutex<Option<ImportProgress>>>;

#[derive(Default)]
struct Imports(Mutex<HashMap<GroupId, Unstored>>);

impl Node {
    pub(super) async fn lock_import(&self, group: GroupId) -> OwnedMutexGuard<Option<ImportProgress>> {
        self.unstored_import(group).lock_owned().await
    }

    /// Stores an import's record in the metadata. If that is not possible, returns the record for the caller to keep in
    /// memory.
    pub(super) async fn store_import(&self, queue: &QueueName, record: ImportProgress) -> Option<ImportProgress> {
        let record = ImportProgress { written_ms: warren_env::time::wall_ms(), ..record };
        let metadata = self.broker.metadata();
        if !metadata.has_majority() {
            return Some(record);
        }

        let error = metadata.write_within(record.put(&queue.vhost, &queue.name), STORE_TIMEOUT).await.err()?;
        tracing::warn!(%queue, %error, "failed to store import progress");
        Some(record)
    }

    pub(super) async fn last_import(&self, queue: &QueueName) -> Result<LastImport> {
        let metadata = self.broker.metadata();
        if metadata.has_majority() {
            self.fence().await?;
        }

        let group = self.target(queue).await?.group;
        let unstored = self.lock_import(group).await;
        let stored = ImportProgress::get(&metadata.tree(), &queue.vhost, &queue.name)?;
        // Take the newer record, since another node may have stored one after ours. Both count only confirmed messages,
        // so a wrong choice due to clock skew hides no loss.
        let imported = stored.into_iter().chain(*unstored).max_by_key(|record| record.written_ms);
        Ok(LastImport { imported })
    }

    fn unstored_import(&self, group: GroupId) -> Unstored {
        let imports = self.broker.service::<Imports>();
        let mut imports = imports.0.lock();
        // Before the table grows, remove the entries of deleted queues.
        if imports.len() == imports.capacity() {
            imports.retain(|group, _| self.broker.metadata().has_queue(*group));
        }
        Arc::clone(imports.entry(group).or_default())
    }
}
