//! Handles the calls of other nodes' rounds, and of this node's own.

use std::sync::Arc;

use warren_metastore::legacy::{Batch, Row};

use super::messages::{Call, Commit, Header, Request, Response};
use super::{LegacyStore, State};
use crate::metadata::gate::MetaResult;

impl LegacyStore {
    /// `None` refuses the request.
    pub(super) async fn handle(self: &Arc<Self>, request: Request) -> Option<Response> {
        let mut response = Response::default();
        match request.call.filter(|_| request.cluster == self.cluster)? {
            Call::Lock(round) => {
                self.acquire(request.from, round).await;
                (response.header, response.loaded) = self.read(|state| (state.header.clone(), state.loaded)).await;
                if self.has_switched() {
                    response.header.frozen_by = Some(self.attempt.borrow().epoch);
                }
            }
            Call::Commit(commit) => response.header = self.commit(commit).await?.0,
            Call::IsActive(round) => return self.lock.is_active(round).then_some(response),
            Call::BatchesSince(position) => {
                response.batches = self.read(move |state| state.replica.batches_since(position)).await?;
            }
            Call::Tables(()) => {
                let (header, tables) = self.read(|state| (state.header.clone(), state.replica.tables().clone())).await;
                response.header = header;
                response.rows = self.offload(move || tables.rows()).await;
            }
            Call::Staged(staged) => {
                self.wait_until_staged(staged).await;
                response.spare_disk = self.env.spare_disk();
            }
            Call::Progress(()) => response.progress = self.progress.get(),
        }
        Some(response)
    }

    /// The second phase of a round. Returns the new header and the replies to the last batch; `None` if the round has
    /// lost the lock.
    pub(super) async fn commit(self: &Arc<Self>, commit: Commit) -> Option<(Header, Vec<MetaResult>)> {
        let holder = self.lock.take(commit.round)?;
        let Some(view) = commit.view else {
            if !commit.contested_by.is_empty() {
                self.with_state(move |store, state| {
                    let _holder = holder;
                    store.note_contest(state, commit.contested_by);
                })
                .await;
            }
            return Some(Default::default());
        };
        self.with_state(move |store, state| {
            let _holder = holder;
            // Store the view before the batches. After a crash, a node that has a batch must know which other nodes may
            // have newer ones.
            if state.header.view != view {
                state.header.has_unshared_change &= view.is_minority();
                state.header.view = view;
                store.persist(state, &[]);
                store.env.set_side(&state.header.view);
            }

            let replies = store.apply(state, commit.batches)?;
            if commit.freeze.is_some() {
                state.header.frozen_by = commit.freeze;
                store.persist(state, &[]);
            }
            Some((state.header.clone(), replies))
        })
        .await
    }

    /// Records durably that the side of these `nodes` may lift limits, so that this side restores no limit.
    fn note_contest(&self, state: &mut State, nodes: Vec<String>) {
        if state.header.view.contest(nodes) {
            let nodes = &state.header.view.contested_by;
            tracing::warn!(?nodes, "another side has changed queue settings; lowering no limit until it rejoins");
            self.persist(state, &[]);
            self.env.set_side(&state.header.view);
        }
    }

    /// Applies, syncs and publishes batches. Returns the replies to the last; `None` if one is out of order.
    pub(super) fn apply(&self, state: &mut State, batches: Vec<Batch>) -> Option<Vec<MetaResult>> {
        let count = batches.len();
        let before = state.header.view.is_minority().then(|| state.replica.tables().clone());
        let mut applied: Vec<_> = batches.into_iter().map_while(|batch| state.replica.apply(batch)).collect();
        let complete = applied.len() == count;
        if !applied.is_empty() {
            let rows: Vec<Row> = applied.iter_mut().flat_map(|committed| committed.rows.drain(..)).collect();
            if before.is_some_and(|before| state.replica.tables().changes_queue_settings(&before, &rows)) {
                state.header.note_minority_change(state.replica.position());
                self.env.note_minority_change();
            }
            self.persist(state, &rows);
        }

        let mut replies = Vec::new();
        for committed in applied.into_iter().filter(|_| state.loaded) {
            replies = self.env.publish(committed, state.header.digest);
        }
        complete.then_some(replies)
    }

    pub(super) fn persist(&self, state: &mut State, rows: &[Row]) {
        state.header.position = state.replica.position();
        state.header.digest = state.replica.tables().digest();
        self.env.store(rows, &state.header);
    }
}
