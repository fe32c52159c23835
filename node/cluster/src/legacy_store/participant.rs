//! Handles the calls of other nodes' rounds, and of this node's own.

use std::sync::Arc;

use warren_metastore::legacy::{Batch, Row};

use super::messages::{Call, Commit, Header, Promise, Request, Response, View};
use super::{LegacyStore, State};
use crate::metadata::gate::MetaResult;

impl LegacyStore {
    pub(super) async fn lock_response(self: &Arc<Self>) -> Response {
        let is_upgraded = self.env.is_upgraded();
        self.read(move |state| Response {
            header: state.header.clone(),
            loaded: state.loaded,
            has_unpublished: !state.unpublished.is_empty(),
            is_upgraded,
            ..Response::default()
        })
        .await
    }

    /// `None` refuses the request.
    pub(super) async fn handle(self: &Arc<Self>, request: Request) -> Option<Response> {
        let mut response = Response::default();
        match request.call.filter(|_| request.cluster == self.cluster)? {
            Call::Lock(round) => {
                self.acquire(request.from, round).await;
                response = self.lock_response().await;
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
            Call::Promise(promise) => self.with_state(move |store, state| store.promise(state, promise)).await?,
            Call::Publish(position) => {
                self.with_state(move |store, state| state.unpublished.publish(position, &*store.env)).await;
            }
        }
        Some(response)
    }

    /// The second phase of a round. Returns the new header and the replies to the last batch; `None` if the round has
    /// lost the lock.
    pub(super) async fn commit(self: &Arc<Self>, commit: Commit) -> Option<(Header, Vec<MetaResult>)> {
        let holder = self.lock.take(commit.round)?;
        let Some(view) = commit.view else { return Some(Default::default()) };
        self.with_state(move |store, state| {
            let _holder = holder;
            let replies = store.apply(state, commit.batches, Some(view))?;
            if commit.freeze.is_some() {
                state.header.frozen_by = commit.freeze;
                store.persist(state, &[]);
            }
            if !commit.awaits_publish {
                state.unpublished.publish(state.header.position, &*store.env);
            }
            Some((state.header.clone(), replies))
        })
        .await
    }

    fn promise(&self, state: &mut State, promise: Promise) -> Option<()> {
        // A round that has lost the lock may have missed writes. One that takes the lock later reads this promise.
        self.lock.is_held_by(promise.round).then(|| {
            state.header.promised = state.header.promised.max(promise.view);
            self.persist(state, &[]);
        })
    }

    /// Applies and syncs batches, with the `view` to which they bring this node. Returns the replies to the last batch;
    /// `None` if one is out of order.
    pub(super) fn apply(&self, state: &mut State, batches: Vec<Batch>, view: Option<View>) -> Option<Vec<MetaResult>> {
        let mut rows = Vec::new();
        let mut replies = Some(Vec::new());
        for batch in batches {
            let Some(mut committed) = state.replica.apply(batch) else {
                replies = None;
                break;
            };
            rows.append(&mut committed.rows);
            replies = Some(committed.commands.iter().map(|(_, outcome, _)| outcome.reply.clone()).collect());
            if state.loaded {
                state.unpublished.push(committed, &state.replica);
            }
        }

        // The view vouches for the batches, so a crash must leave both or neither.
        let view = view.filter(|view| replies.is_some() && *view != state.header.view);
        if view.is_some() || state.replica.position() != state.header.position {
            view.into_iter().for_each(|view| state.header.adopt_view(view));
            self.persist(state, &rows);
        }
        replies
    }

    pub(super) fn persist(&self, state: &mut State, rows: &[Row]) {
        state.header.position = state.replica.position();
        state.header.digest = state.replica.tables().digest();
        self.env.store(rows, &state.header);
    }
}
