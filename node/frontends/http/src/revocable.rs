//! Long replies, which break off when their user's rights end, as connections do.

use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use axum::body::Body;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use warren_broker::access::{Revoked, Watch};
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
    let mut watch = Watch::default();

    Body::from_stream(pieces.map(move |piece| -> Result<Bytes, BoxError> {
        if user.time_left() == Some(Duration::ZERO) {
            return Err(Revoked::Expired.into());
        }
        if let Some(account) = &account {
            account.check(broker.metadata())?;
        }
        if let Some(queue) = &queue
            && watch.poll(&broker, &user, &queue.vhost)?
        {
            broker.access().recheck_queue(&user, queue)?;
        }
        piece.map(Into::into).map_err(Into::into)
    }))
}
