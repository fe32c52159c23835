//! Serves the calls of another cluster, on any node.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use warren_broker::Broker;
use warren_management::history::Repeats;
use warren_metastore::records::{Claim, Standby, StandbyDrill, StandbyOrigin, StandbyRole};

use crate::error::{Error, Result};
use crate::protocol::{Call, Description, Reply, Request, VERSION};
use crate::{audit, coverage, heartbeat, metadata, origin, state, yielding};

/// Replies to what a [`Link`](crate::Link) has carried. The caller has checked that it comes from an administrator.
#[warren_env::boxed]
pub async fn serve(broker: &Arc<Broker>, request: Bytes) -> Bytes {
    let reply = match handle(broker, request).await {
        Ok(reply) => reply,
        Err(error) => {
            let went_back = matches!(error, Error::PrimaryLostData);
            Reply { refusal: Some(error.to_string()), went_back, ..Reply::default() }
        }
    };
    reply.encode_to_vec().into()
}

async fn handle(broker: &Arc<Broker>, request: Bytes) -> Result<Reply> {
    let request = Request::decode(request)?;
    let call = request.call.ok_or(Error::Malformed)?;
    if request.version < VERSION {
        return Err(Error::OutdatedStandby);
    }
    if request.cluster.is_some_and(|expected| expected != broker.cluster().id) {
        return Err(Error::OtherCluster);
    }
    state::check_supported(broker)?;

    // Skip the metadata fence for queue reads unless this node seems behind. Queues serve without a metadata majority,
    // so copying them must not need one.
    let is_behind = || -> Result<bool> {
        let revision = broker.metadata().projections().peek().applied().0;
        Ok(revision < request.revision || heartbeat::last_ms(broker, request.caller)? < request.heartbeat_ms)
    };
    if is_behind()? || !matches!(call, Call::ReadQueues(_)) {
        state::fence(broker).await?;
    }
    if is_behind()? {
        return Err(Error::PrimaryLostData);
    }

    let operation = audit::operation(broker, &call, request.caller);
    let changes = matches!(call, Call::Yield(_));
    let body = dispatch(broker, call, request.caller).await?;
    match operation {
        Some(operation) if changes => operation.record(broker),
        Some(operation) => operation.record_in_series(broker, Repeats::Omitted),
        None => {}
    }
    Ok(Reply { body, heartbeat_ms: heartbeat::last_ms(broker, request.caller)?, ..Reply::default() })
}

async fn dispatch(broker: &Arc<Broker>, call: Call, caller: u64) -> Result<Bytes> {
    let own = state::read(broker)?;
    match call {
        Call::Describe(()) => Ok(describe(broker, own, caller)?.encode_to_vec().into()),
        _ if own.role() == StandbyRole::Following => Err(Error::Chained),
        Call::ReadMetadata(request) => {
            coverage::mark(broker, &request.scope).await?;
            metadata::export(broker, request, caller).await
        }
        Call::ReadQueues(request) => {
            let updates = broker.queue_hosts().serve_standby(request).await?;
            // Write the heartbeat after reading the queues, so that a disk snapshot with this heartbeat also has these
            // messages.
            heartbeat::beat(broker, caller).await;
            Ok(updates)
        }
        Call::CheckCovered(scope) => yielding::check_covered(broker, &scope).await.map(|()| Bytes::new()),
        Call::Yield(request) => yielding::begin(broker, &request).await.map(|()| Bytes::new()),
    }
}

fn describe(broker: &Broker, own: Standby, caller: u64) -> Result<Description> {
    let view = broker.metadata().projections().load();
    let origin = StandbyOrigin::get(view.tree())?;
    let is_own = |object: Claim<'_>| origin.is_own(view.tree(), object);
    let (own_vhosts, vhosts) = metadata::vhost_names(&view).into_iter().partition(|name| is_own(Claim::Vhost(name)));

    Ok(Description {
        cluster: broker.cluster().id,
        role: own.role,
        switchover: own.switchover,
        vhosts,
        own_vhosts,
        own_users: origin.own_users.iter().filter(|name| is_own(Claim::User(name))).cloned().collect(),
        copied_revision: origin::copied_revision(&origin, caller),
        copied_vhosts: if origin.cluster == caller { origin.followed_vhosts.clone() } else { Vec::new() },
        is_drill: StandbyDrill::exists(view.tree()),
    })
}
