//! The command that makes a cluster a standby, and its refusals.

use std::collections::BTreeSet;

use warren_broker::Broker;
use warren_broker::operations::Actor;
use warren_broker::operations::admin::check_unprotected;
use warren_metastore::projections::View;
use warren_metastore::records::{Claim, MqttSession, Parameter, Standby, StandbyDrill, StandbyOrigin, StandbyRole};
use warren_metastore::tree::Op;

use crate::error::{Error, Result};
use crate::link::{Remote, Urls};
use crate::origin::Shared;
use crate::promotion::enumerate;
use crate::protocol::Description;
use crate::state;

const NO_TLS: &str = "the link does not use TLS: passwords and messages cross the network in plain text";

/// What to follow.
#[derive(Clone, Default)]
pub struct Follow {
    /// Management listeners of the primary, with an administrator's credentials.
    pub urls: Vec<String>,
    /// None means all, also those that the primary creates later.
    pub vhosts: Vec<String>,
    /// Gives up what this cluster has in those virtual hosts.
    pub discard: bool,
}

/// Begins to follow, or changes the URLs or adds virtual hosts. Returns warnings, and does not wait for the copy.
#[warren_env::boxed]
pub async fn follow(broker: &Broker, actor: &Actor, wanted: Follow) -> Result<Vec<String>> {
    actor.require_administrator()?;
    state::check_supported(broker)?;
    // An address that this cluster follows already needs no new consent to plain text.
    let followed = state::read(broker)?.addresses;
    let urls = Urls::admit(&wanted.urls, |address| followed.contains(address))?;

    let primary = Remote::new(broker, &urls, None)?.describe().await?;
    if primary.cluster == broker.cluster().id {
        return Err(Error::OwnCluster);
    }
    if primary.role() != StandbyRole::Promoted {
        return Err(Error::Chained);
    }
    // Refuse to follow a cluster that is in a drill. `follow` also ends a drill, and if run on the wrong cluster it
    // would replace production data with the drill's.
    if primary.is_drill {
        return Err(Error::PrimaryInDrill);
    }
    let exists = |vhost: &String| primary.vhosts.contains(vhost) || primary.own_vhosts.contains(vhost);
    if let Some(missing) = wanted.vhosts.iter().find(|vhost| !exists(vhost)) {
        return Err(Error::NoSuchVhost { vhost: missing.clone() });
    }

    state::fence(broker).await?;
    state::update(broker, &|standby| {
        let claims = begin(broker, standby, &wanted, &primary)?;
        urls.seal(broker, standby)?;
        Ok(claims)
    })
    .await?;

    tracing::info!(%actor, primary = ?urls.addresses(), vhosts = ?wanted.vhosts, discard = wanted.discard, "following a primary");
    let mut warnings = if urls.are_exposed() { vec![NO_TLS.to_owned()] } else { Vec::new() };
    warnings.extend(enumerate(&primary.own_users).map(|users| {
        format!(
            "the primary had these users of its own as a standby, and they are copied only if created anew: {users}"
        )
    }));
    warnings.extend(enumerate(&primary.own_vhosts).filter(|_| wanted.vhosts.is_empty()).map(|vhosts| {
        format!("the primary had these vhosts of its own as a standby, and they are copied only with --vhost: {vhosts}")
    }));
    Ok(warnings)
}

/// Changes the record, and returns the operations that claim the virtual hosts.
fn begin(broker: &Broker, standby: &mut Standby, wanted: &Follow, primary: &Description) -> Result<Vec<Op>> {
    let is_following = standby.role() == StandbyRole::Following;
    match standby.role() {
        StandbyRole::Promoting => return Err(Error::Busy),
        StandbyRole::Yielding if !wanted.discard => return Err(Error::Busy),
        StandbyRole::Following if standby.switchover.is_some() => return Err(Error::Busy),
        StandbyRole::Following if !wanted.discard && (standby.is_halted || standby.cluster != primary.cluster) => {
            return Err(Error::PrimaryLostData);
        }
        StandbyRole::Following | StandbyRole::Yielding | StandbyRole::Promoted => {}
    }

    // Refuse to leave out a virtual host that is already followed, since only a promotion turns its copies back into
    // queues. A drill's virtual hosts must stay too, or their shovels and links would start.
    let view = broker.metadata().projections().load();
    let claimed = Standby::vhosts(view.tree());
    let mut drilled = StandbyDrill::get(view.tree())?.unwrap_or_default().vhosts;
    drilled.retain(|name| view.vhost(name).is_some());
    let all = wanted.vhosts.is_empty();
    let is_left_out = |name: &&String| !all && view.vhost(name).is_some() && !wanted.vhosts.contains(name);
    if let Some(vhost) = claimed.iter().chain(&drilled).find(is_left_out) {
        return Err(Error::VhostLeftOut { vhost: vhost.clone() });
    }

    let resumes = is_following && !wanted.discard;
    if resumes && standby.all_vhosts == all && wanted.vhosts.iter().all(|vhost| claimed.contains(vhost)) {
        return Ok(Vec::new());
    }

    let named = if all { &primary.vhosts } else { &wanted.vhosts };
    let deleted = if all { deleted_vhosts(&view, primary)? } else { Vec::new() };
    let mut ops = vec![StandbyDrill::clear()];
    for vhost in named.iter().chain(&claimed).chain(&drilled).chain(&deleted).collect::<BTreeSet<_>>() {
        if !claimed.contains(vhost) {
            if wanted.discard {
                check_discardable(broker, &view, vhost)?;
            } else if has_own_data(&view, vhost) {
                return Err(Error::OwnData { vhost: vhost.clone() });
            } else {
                // Check again within the write that the virtual host has no queues, since a client may declare one
                // before the claim is applied.
                ops.push(Claim::require_no_queues(vhost));
            }
        }
        ops.push(Claim::Vhost(vhost).put());
    }

    let revision = if resumes { standby.revision } else { 0 };
    let heartbeat_ms = if resumes { standby.heartbeat_ms } else { 0 };
    *standby =
        Standby { revision, heartbeat_ms, ..state::next_epoch(standby, StandbyRole::Following, primary.cluster, all) };
    Ok(ops)
}

/// The virtual hosts that both clusters had, and that the primary has deleted since. A claim has them deleted here too.
fn deleted_vhosts(view: &View, primary: &Description) -> Result<Vec<String>> {
    let tree = view.tree();
    let shared = Shared::with(tree, primary.cluster, primary.copied_revision)?;
    let origin = StandbyOrigin::get(tree)?;

    let mut vhosts = primary.copied_vhosts.clone();
    if origin.cluster == primary.cluster {
        vhosts.extend(origin.followed_vhosts);
    }
    vhosts.retain(|name| {
        shared.contains(tree, Claim::Vhost(name))
            && !primary.vhosts.contains(name)
            && !primary.own_vhosts.contains(name)
    });
    Ok(vhosts)
}

/// Whether a virtual host has more than it was created with. Permissions do not count.
pub(crate) fn has_own_data(view: &View, name: &str) -> bool {
    let Some(vhost) = view.vhost(name) else { return false };
    let is_predefined = |exchange: &str| exchange.is_empty() || exchange.starts_with("amq.");

    vhost.queue_count() + vhost.binding_count() + vhost.retained().messages + MqttSession::count(view.tree(), name) > 0
        || !vhost.exchanges().all(|exchange| is_predefined(&exchange.record().name))
        || !vhost.policies().is_empty()
        || !Parameter::list(view.tree(), name).is_ok_and(|parameters| parameters.is_empty())
}

fn check_discardable(broker: &Broker, view: &View, name: &str) -> Result {
    let Some(vhost) = view.vhost(name) else { return Ok(()) };
    if vhost.record().is_some_and(|record| record.protected_from_deletion) {
        return Err(Error::Protected { vhost: name.to_owned() });
    }
    Ok(vhost.queues().try_for_each(|queue| check_unprotected(broker.metadata(), &queue.record()))?)
}
