//! Long replies, which break off when their user's rights end, as connections do.

use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use warren_broker::access::Revoked;
use warren_metastore::projections::QueueTarget;

use crate::Call;

/// A body that checks the caller before each piece. If the pieces are the messages of a `queue`, it must stay readable.
pub(crate) fn body<T: Into<Bytes>, E: Into<BoxError>>(
    call: &Call,
    queue: Option<Arc<QueueTarget>>,
    pieces: impl Stream<Item = Result<T, E>> + Send + 'static,
) -> Body {
    let broker = Arc::clone(&call.broker);
    let user = Arc::clone(&call.user);
    let account = call.actor().account(broker.metadata());
    let mut checked_generation = None;

    Body::from_stream(pieces.then(move |piece| {
        let piece: Result<Bytes, BoxError> = piece.map(Into::into).map_err(Into::into);
        // A permission check may ask an external authorisation server, so repeat it only after the metadata has
        // changed.
        let generation = broker.metadata().projections().generation();
        let has_changed = checked_generation.replace(generation) != Some(generation);
        let account = account.clone().filter(|_| has_changed);
        let queue = queue.clone().filter(|_| has_changed);
        let broker = Arc::clone(&broker);
        let user = Arc::clone(&user);

        async move {
            if user.time_left() == Some(Duration::ZERO) {
                return Err(BoxError::from(Revoked::Expired));
            }
            if let Some(account) = account {
                account.check(broker.metadata())?;
            }
            if let Some(queue) = queue {
                broker.topology().check_read(&user, &queue.record()).await?;
            }
            piece
        }
    }))
}
