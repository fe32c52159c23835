//! Lists, restarts and deletes shovels and links, wherever in the cluster they run.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use warren_broker::Broker;
use warren_broker::extension::SHOVEL;
use warren_client::Tally;
use warren_management::{Actor, Code, Error, Result};
use warren_metastore::machine::Write;
use warren_metastore::records::{Parameter, UpstreamQueue};
use warren_proto::ids::NodeId;

use crate::federation::moving::tally::Listing;
use crate::job::{Key, Kind};
use crate::rpc::{self, Call, PAGE};
use crate::{Service, Status};

/// One status for each shovel, by virtual host and name.
#[warren_env::boxed]
pub async fn shovels(broker: &Broker) -> Result<Vec<Status>> {
    Ok(all(broker).await?.into_iter().filter(|status| status.kind().is_shovel()).collect())
}

/// One status for each federation link, by virtual host and name.
#[warren_env::boxed]
pub async fn links(broker: &Broker) -> Result<Vec<Status>> {
    let mut links: Vec<Status> = all(broker).await?.into_iter().filter(|status| !status.kind().is_shovel()).collect();
    let jobs = Service::of(broker)?.jobs();
    if !jobs.values().any(|job| job.is_of_cutover()) {
        return Ok(links);
    }

    // Ask every node, because a link moves with its queue's leader.
    let running = rpc::running_nodes(broker);
    let replies = join_all(running.iter().copied().map(|node| tallies_of(broker, node))).await;
    let members = broker.metadata().nodes();
    for (node, reply) in running.into_iter().zip(replies) {
        let Some((listing, member)) = reply.zip(members.iter().find(|member| member.id == node)) else { continue };
        let tallies: BTreeMap<Key, Tally> = listing.links.into_iter().collect();
        for link in links.iter_mut().filter(|link| jobs.get(&link.key.id()).is_some_and(|job| job.is_of_cutover())) {
            let tally = tallies.get(&link.key).copied().unwrap_or_default();
            link.tallies.insert(member.name.to_string(), Tally { epoch: listing.epoch, ..tally });
        }
    }
    Ok(links)
}

/// `None` unless the node has sent all of its counts.
async fn tallies_of(broker: &Broker, node: NodeId) -> Option<Listing> {
    let mut all = Listing::default();
    let mut next = Some(0);
    while let Some(from) = next {
        let page: Listing = rpc::call(broker, node, Call::Tallies { from }).await?;
        next = page.links.get(PAGE - 1).and_then(|(last, _)| last.id().checked_add(1));
        all.epoch = page.epoch;
        all.links.extend(page.links);
    }
    Some(all)
}

async fn all(broker: &Broker) -> Result<Vec<Status>> {
    let service = Service::of(broker)?;
    let mut all = join_all(rpc::running_nodes(broker).into_iter().map(|node| of_node(broker, node))).await.concat();
    // Keep one status for each job: that of its newest worker or, if it has no worker, a placeholder that says what it
    // waits for.
    all.sort_by_key(|status| std::cmp::Reverse(status.changed_ms));
    let jobs = service.jobs();
    let listed = jobs.values().filter(|job| job.removed.is_none());
    all.extend(listed.map(|job| Status::new(job.key.clone(), None, service.obstacle(job))));
    all.sort_by(|a, b| a.key.cmp(&b.key));
    all.dedup_by(|a, b| a.key == b.key);
    Ok(all)
}

async fn of_node(broker: &Broker, node: NodeId) -> Vec<Status> {
    let mut all = Vec::new();
    let mut next = Some(0);
    while let Some(from) = next {
        let page: Vec<Status> = rpc::call(broker, node, Call::Statuses { from }).await.unwrap_or_default();
        next = page.get(PAGE - 1).and_then(|last| last.key.id().checked_add(1));
        all.extend(page);
    }
    all
}

/// The dynamic shovel of this name, or else the static one.
#[warren_env::boxed]
pub async fn shovel(broker: &Broker, vhost: &str, name: &str) -> Result<Status> {
    let found = shovels(broker)
        .await?
        .into_iter()
        .rfind(|status| status.name() == name && status.vhost().is_none_or(|own| own == vhost));
    found.ok_or_else(|| Error::new(Code::NotFound, format!("no shovel '{name}' in vhost '{vhost}'")))
}

/// The link with this id.
#[warren_env::boxed]
pub async fn link(broker: &Broker, id: &str) -> Result<Status> {
    let found = links(broker).await?.into_iter().find(|status| status.link_id() == id);
    found.ok_or_else(|| Error::new(Code::NotFound, format!("no federation link with the id '{id}'")))
}

/// Makes a shovel or link reconnect.
#[warren_env::boxed]
pub async fn restart(broker: &Broker, actor: &Actor, status: &Status) -> Result<()> {
    actor.require_policymaker(broker.metadata(), &status.key.vhost).await?;
    let calls =
        rpc::running_nodes(broker).into_iter().map(|node| rpc::call(broker, node, Call::Restart(status.key.id())));
    if !join_all(calls).await.contains(&Some(true)) {
        return Err(Error::new(Code::Unavailable, format!("{} runs on no reachable node", status.key)));
    }
    tracing::info!(%actor, worker = %status.key, "restart requested");
    Ok(())
}

/// Gives up the former queues of this name that the links and shovels of a virtual host have failed to drain. An
/// administrator also gives up those of static shovels.
#[warren_env::boxed]
pub async fn forget_upstream_queue(broker: &Broker, actor: &Actor, vhost: &str, queue: &str) -> Result<()> {
    actor.require_policymaker(broker.metadata(), vhost).await?;
    let mut records = UpstreamQueue::all(&broker.metadata().projections().load());
    records
        .retain(|record| record.vhost == vhost || (record.vhost.is_empty() && actor.require_administrator().is_ok()));
    let stranded = records.iter().filter(|record| record.queue == queue && record.error.is_some());
    let Some(delete) = stranded.map(|record| record.delete()).reduce(Write::and) else {
        return Err(Error::new(Code::NotFound, format!("no stranded upstream queue '{queue}' in vhost '{vhost}'")));
    };

    broker.metadata().write(delete).await?;
    tracing::info!(%actor, vhost, queue, "upstream queue forgotten");
    Ok(())
}

/// Deletes a dynamic shovel. Fails with `WrongState` for a static one, and for an internal one without `force`.
#[warren_env::boxed]
pub async fn delete_shovel(broker: &Broker, actor: &Actor, vhost: &str, name: &str, force: bool) -> Result<()> {
    if shovel(broker, vhost, name).await?.kind() == Kind::Static {
        return Err(Error::new(Code::WrongState, "a static shovel is removed from the configuration"));
    }
    let parameter = Parameter::get(&broker.metadata().tree(), vhost, SHOVEL, name)?;
    if !force && parameter.is_some_and(|parameter| parameter.value["internal"] == true) {
        return Err(Error::new(Code::WrongState, "an internal shovel is deleted only with --force"));
    }
    Ok(broker.parameters().clear_parameter(actor, vhost, SHOVEL, name).await?)
}
