//! Moves the metadata to the Raft group while clients keep writing.
//!
//! The coordinator stages one version of the tables, then what has changed since, until little is left. It freezes all
//! nodes durably, stages the rest and proposes the switch. A frozen node thaws only when it reads the attempt's abort
//! in the Raft log, so no write is acknowledged by the legacy store that the switch could miss.
//!
//! The freeze begins after a catch-up pass of at most 500 rows. After 20 passes it begins with up to 20,000 rows left,
//! and a larger backlog aborts the attempt. The Raft group manages the cluster's membership under the legacy store too,
//! so there are no separate groups to merge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use prost::Message;
use tokio::time::{Instant, sleep, timeout};
use warren_metastore::legacy::{Row, Tables};
use warren_metastore::migration::{Attempt, Chunk, Command, Step, Switch};

use super::LegacyStore;
use super::messages::{Call, Header, Staged};
use super::progress::Phase;
use super::round::Round;

/// Bytes of rows per log entry: a few milliseconds of work for the group.
const CHUNK_BYTES: usize = 256 << 10;
/// Writes are frozen after a catch-up pass of at most this many rows.
const SMALL_BACKLOG: usize = 500;
/// After this many passes, writes are frozen even with a backlog of up to [`MAX_BACKLOG`] rows.
const MAX_PASSES: usize = 20;
const MAX_BACKLOG: usize = 20_000;
/// Disk space needed per byte of rows: write-ahead log, table files and a snapshot.
const DISK_FACTOR: u64 = 3;
/// Timeout of each step that waits for the Raft group or for other nodes.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that has been frozen for this long aborts the attempt.
const MAX_FREEZE: Duration = Duration::from_secs(10);
const RESEND_INTERVAL: Duration = Duration::from_millis(500);
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Differing keys named per table.
const KEYS_SHOWN: usize = 10;

/// Why a migration did not finish.
#[derive(Debug, thiserror::Error)]
pub(super) enum MigrationError {
    #[error("missing_clustered_nodes: all nodes of the cluster must be running; these are not: {}", .0.join(", "))]
    MissingNodes(Vec<String>),
    #[error(
        "legacy_store_diverged: the tables of {node} differ from this node's ({keys}); stop all nodes of the side \
         whose changes may be discarded, and then start them"
    )]
    Diverged { node: String, keys: String },
    #[error("insufficient_disk_space: {node} has {spare} bytes above its disk_free_limit, and the copy needs {needed}")]
    DiskSpace { node: String, spare: u64, needed: u64 },
    #[error("write_rate_too_high: the copy is still {0} rows behind; retry when the metadata changes less")]
    WriteRate(usize),
    #[error(
        "migration_aborted: a node lost contact with the coordinator, the freeze timed out or the digests differed"
    )]
    Aborted,
    #[error("timed out waiting for {0}; migration_status shows the outcome")]
    Timeout(&'static str),
}

impl LegacyStore {
    /// Runs a migration with this node as coordinator. The feature flag lease allows one at a time. May be cancelled.
    pub(super) async fn migrate(self: &Arc<Self>) -> Result<(), MigrationError> {
        if self.has_switched() {
            return Ok(());
        }

        let epoch = self.attempt.borrow().epoch + 1;
        self.progress.start(epoch);
        let mut coordinator =
            Coordinator { store: self, epoch, nodes: Vec::new(), chunks: 0, copied: Tables::default() };
        let result = tokio::select! {
            biased;
            result = coordinator.run() => result,
            never = self.progress.log_periodically() => match never {},
        };

        // The switch of an earlier, interrupted attempt may have committed meanwhile.
        let Some(error) = result.err().filter(|_| !self.has_switched()) else { return Ok(()) };
        self.progress.update(|progress| progress.error = Some(error.to_string()));
        Err(error)
    }

    /// Runs on every node until the switch: aborts attempts that are abandoned or stuck, and thaws after an abort.
    pub(super) async fn watch_migration(self: &Arc<Self>) {
        let mut last_thawed = Instant::now();
        while timeout(WATCH_INTERVAL, self.switched()).await.is_err() {
            let attempt = self.attempt.borrow().clone();
            match self.read(|state| state.header.frozen_by).await {
                Some(epoch) if attempt.is_aborted(epoch) => {
                    self.with_state(|store, state| {
                        state.header.frozen_by = None;
                        store.persist(state, &[]);
                    })
                    .await;
                    last_thawed = Instant::now();
                    tracing::warn!(epoch, "metadata migration aborted, resuming writes to the legacy store");
                }
                Some(epoch) if last_thawed.elapsed() >= MAX_FREEZE => self.abort(epoch),
                Some(_) => {}
                None => last_thawed = Instant::now(),
            }

            if attempt.chunks.is_some() {
                let progress = timeout(MAX_FREEZE, self.progress_of(&attempt.coordinator, attempt.epoch)).await;
                if !progress.ok().flatten().is_some_and(|progress| progress.is_running()) {
                    self.abort(attempt.epoch);
                }
            }
        }
    }

    fn abort(&self, epoch: u64) {
        self.env.propose(&Command { epoch, step: Some(Step::Abort(())) });
    }

    /// Waits until this node has staged the chunks, or the attempt is over.
    pub(super) async fn wait_until_staged(&self, staged: Staged) {
        let reached =
            |attempt: &Attempt| (attempt.epoch, attempt.chunks.unwrap_or(u64::MAX)) >= (staged.epoch, staged.chunks);
        let _ = self.attempt.clone().wait_for(reached).await;
    }
}

/// One attempt.
struct Coordinator<'s> {
    store: &'s Arc<LegacyStore>,
    epoch: u64,
    nodes: Vec<String>,
    chunks: u64,
    /// The version of the legacy tables that has been copied into the Raft group so far.
    copied: Tables,
}

impl Drop for Coordinator<'_> {
    fn drop(&mut self) {
        self.store.progress.enter(if self.store.has_switched() { Phase::Finished } else { Phase::Aborted });
        // Freeing a large tree takes too long for an async thread.
        let copied = std::mem::take(&mut self.copied);
        self.store.env.offload(Box::new(move || drop(copied)));
    }
}

impl Coordinator<'_> {
    async fn run(&mut self) -> Result<(), MigrationError> {
        self.enter(Phase::Check).await;
        self.nodes = self.compare_nodes(None).await?.view.nodes;

        self.enter(Phase::Claim).await;
        self.propose(Step::Begin(self.store.name.clone()), 0).await?;

        self.enter(Phase::Copy).await;
        self.copy_changes().await?;

        self.enter(Phase::CatchUp).await;
        for pass in 1.. {
            match self.copy_changes().await? {
                ..=SMALL_BACKLOG => break,
                _ if pass < MAX_PASSES => {}
                backlog if backlog > MAX_BACKLOG => return Err(MigrationError::WriteRate(backlog)),
                _ => break,
            }
        }

        self.enter(Phase::Freeze).await;
        let frozen = self.compare_nodes(Some(self.epoch)).await?;
        self.copy_changes().await?;

        self.enter(Phase::Switch).await;
        self.propose(Step::Switch(Switch { digest: frozen.digest, base: frozen.position.index }), u64::MAX).await?;
        self.enter(Phase::Finished).await;
        // Wait for the other nodes, so that all report the new store when the command returns. A node that is down
        // switches later.
        self.chunks = u64::MAX;
        let _ = self.wait_for_nodes(0).await;
        Ok(())
    }

    async fn enter(&self, phase: Phase) {
        self.store.progress.enter(phase);
        #[cfg(feature = "failpoints")]
        self.store.offload(move || warren_raft::failpoint::fail_point!(&format!("mig.{}", phase.name()))).await;
    }

    /// Verifies that all nodes have the same tables, optionally freezes them, and returns their header.
    async fn compare_nodes(&self, freeze: Option<u64>) -> Result<Header, MigrationError> {
        let store = self.store;
        let deadline = Instant::now() + STEP_TIMEOUT;
        let result = loop {
            if let Some(round) = Round::begin(store).await {
                break round.commit(Vec::new(), freeze).await;
            }

            let running = store.env.running();
            let mut down = store.voters().await;
            down.retain(|node| *node != store.name && !running.contains(node));
            if !down.is_empty() {
                return Err(MigrationError::MissingNodes(down));
            }
            // An earlier attempt is still being rolled back, or the other nodes are still catching up.
            if Instant::now() >= deadline || store.has_switched() {
                return Err(MigrationError::Timeout("the legacy store"));
            }
            sleep(WATCH_INTERVAL).await;
        };

        let own = result.headers.get(&store.name).ok_or(MigrationError::Aborted)?;
        let differing = result.headers.iter().find(|(_, header)| header.digest != own.digest).map(|(node, _)| node);
        if let Some(node) = result.health.partitions.first().or(differing) {
            let ours = store.tables().await;
            let theirs =
                store.fetch_tables(node).await.ok_or_else(|| MigrationError::MissingNodes(vec![node.clone()]))?;
            let keys = store.offload(move || describe(&ours.rows_since(&theirs.0))).await;
            return Err(MigrationError::Diverged { node: node.clone(), keys });
        }
        if !result.health.missing.is_empty() {
            return Err(MigrationError::MissingNodes(result.health.missing));
        }
        Ok(own.clone())
    }

    /// Stages what has changed since the last call, and returns the number of rows.
    async fn copy_changes(&mut self) -> Result<usize, MigrationError> {
        let current = self.store.tables().await;
        let previous = std::mem::replace(&mut self.copied, current.clone());
        let rows = self.store.offload(move || current.rows_since(&previous)).await;

        let count = rows.len();
        let mut remaining = rows.iter().map(Row::encoded_len).sum::<usize>();
        self.store.progress.update(|progress| progress.rows_total += count as u64);

        let mut rows = rows.into_iter();
        while remaining > 0 {
            self.wait_for_nodes(remaining as u64 * DISK_FACTOR).await?;
            let mut chunk = Chunk { number: self.chunks, rows: Vec::new() };
            let mut bytes = 0;
            while bytes < CHUNK_BYTES
                && let Some(row) = rows.next()
            {
                bytes += row.encoded_len();
                chunk.rows.push(row);
            }

            let staged = chunk.rows.len() as u64;
            self.chunks += 1;
            self.propose(Step::Load(chunk), self.chunks).await?;
            self.store.progress.update(|progress| progress.rows_copied += staged);
            remaining -= bytes;
        }
        Ok(count)
    }

    /// Waits until every node has staged all chunks so far, and checks its disk. A node that lagged would stay frozen
    /// longer.
    async fn wait_for_nodes(&self, needed: u64) -> Result<(), MigrationError> {
        let staged = Staged { epoch: self.epoch, chunks: self.chunks };
        let calls = self.nodes.iter().map(|node| timeout(STEP_TIMEOUT, self.store.call(node, Call::Staged(staged))));
        let responses = join_all(calls).await;
        for (node, response) in self.nodes.iter().cloned().zip(responses) {
            match response.ok().flatten().map(|response| response.spare_disk) {
                Some(spare) if spare >= needed => {}
                Some(spare) => return Err(MigrationError::DiskSpace { node, spare, needed }),
                None => return Err(MigrationError::MissingNodes(vec![node])),
            }
        }
        Ok(())
    }

    /// Proposes a step until this node has staged `chunks` chunks or the attempt is over.
    async fn propose(&self, step: Step, chunks: u64) -> Result<(), MigrationError> {
        let Coordinator { store, epoch, .. } = *self;
        let command = Command { epoch, step: Some(step) };
        let deadline = Instant::now() + STEP_TIMEOUT;
        while Instant::now() < deadline {
            store.env.propose(&command);
            if timeout(RESEND_INTERVAL, store.wait_until_staged(Staged { epoch, chunks })).await.is_ok() {
                let attempt = store.attempt.borrow();
                let lost = attempt.is_aborted(epoch) || attempt.coordinator != store.name;
                return if lost { Err(MigrationError::Aborted) } else { Ok(()) };
            }
        }
        Err(MigrationError::Timeout("the Raft group"))
    }
}

/// Lists the tables and first keys of `rows`.
fn describe(rows: &[Row]) -> String {
    let mut tables = BTreeMap::<_, Vec<String>>::new();
    for (table, path) in rows.iter().filter_map(|row| row.table().zip(row.path())) {
        tables.entry(table).or_default().push(path.to_string());
    }
    let lines = tables.iter().map(|(table, keys)| match keys.split_at_checked(KEYS_SHOWN) {
        Some((shown, rest @ [_, ..])) => format!("{}: {} and {} more", table.name(), shown.join(", "), rest.len()),
        _ => format!("{}: {}", table.name(), keys.join(", ")),
    });
    if tables.is_empty() {
        "in internal records or history only".to_owned()
    } else {
        lines.collect::<Vec<_>>().join("; ")
    }
}
