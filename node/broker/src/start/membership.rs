//! Joins or forms the cluster at boot, and waits for a metadata leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use warren_cluster::feature_flags::FlagsError;
use warren_cluster::legacy_store;
use warren_cluster::membership::discovery::Candidates;
use warren_cluster::membership::formation::{self, Membership, NoHello, Peer};
use warren_cluster::membership::identity_file::{Cluster, NodeIdentity};
use warren_cluster::membership::{LocalMember, contacts, known_peers, voters};
use warren_cluster::metadata::MetaMachine;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_raft::driver::GroupSpec;
use warren_raft::log_store::{Member, StoreError};
use warren_raft::runtime::Host;
use warren_raft::transport::Transport;

use super::{Boot, StartError};
use crate::config::NodeConfig;
use crate::node::Broker;

/// Interval between progress logs while waiting for a metadata leader.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Time without a leader after which the node asks its peers whether it was removed.
const REMOVAL_CHECK_DELAY: Duration = Duration::from_secs(2);

/// Whether the node knows of no other one that may know its cluster.
pub(super) fn is_alone(identity: &NodeIdentity, config: &NodeConfig) -> bool {
    let Some(cluster) = &identity.cluster else { return true };
    known_peers(&config.peers, cluster).iter().all(|peer| peer.name == config.name)
}

/// Dials the known peers and waits until this node belongs to a cluster.
pub(super) async fn join(boot: &mut Boot, host: &Host<MetaMachine>) -> Result<Arc<LocalMember>, StartError> {
    let own = Peer { name: boot.config.name.clone(), address: boot.config.peer_address.clone() };
    for peer in boot.config.peers.iter().filter(|p| p.name != own.name) {
        boot.transport.set_peer(NodeId::of_name(&peer.name), &peer.name, &peer.address);
    }
    let cluster = join_or_form(boot, &own, host).await?;

    let Boot { identity, config, transport, metadata, hello, callers, .. } = boot;
    if !identity.has_databases {
        if cluster.formed_on_legacy_store
            && cluster.initial_members.iter().any(|initial_member| initial_member.uid == cluster.uid)
        {
            legacy_store::create(
                &config.data,
                cluster.initial_members.iter().map(|initial_member| initial_member.name.clone()).collect(),
            )?;
        }
        identity.has_databases = true;
        identity.store(&config.data)?;
    }

    // Dial initial members that the configuration does not list at the addresses that they had when the cluster was
    // formed.
    let is_known = |name: &str| name == own.name || config.peers.iter().any(|peer| peer.name == name);
    for initial_member in cluster.initial_members.iter().filter(|f| !is_known(&f.name)) {
        transport.set_peer(NodeId::of_name(&initial_member.name), &initial_member.name, &initial_member.address);
    }

    Ok(Arc::new(LocalMember {
        me: NodeId::of_name(&own.name),
        own,
        configured: config.peers.clone(),
        cluster,
        metadata: metadata.clone(),
        transport: transport.clone(),
        hello: Arc::clone(hello),
        callers: Arc::clone(callers),
    }))
}

/// Finds or forms the cluster, and creates this node's member of the metadata group if it has none.
async fn join_or_form(boot: &mut Boot, own: &Peer, host: &Host<MetaMachine>) -> Result<Cluster, StartError> {
    let Boot { identity, config, transport, metadata, flags, callers, hello, fence, .. } = boot;
    let callers = (!contacts::was_reset(&config.data)).then_some(&**callers);
    let known = identity.cluster.clone();
    let returns = known.is_some();
    let (cluster, joined) = match known {
        Some(mut cluster) => {
            let uid = cluster.uid;
            let initial_member = cluster.initial_members.iter_mut().find(|f| f.uid == uid);
            let joined = initial_member.is_none();
            if let Some(initial_member) = initial_member {
                // This node's address may have changed since the cluster was formed.
                initial_member.address = own.address.clone();
            }
            (cluster, joined)
        }
        None => match formation::find_cluster(
            identity,
            own,
            Candidates { discovery: &config.discovery, peers: &mut config.peers, callers, hello },
            config.discovery_pause,
            &config.flags.forced,
            transport,
            flags,
        )
        .await?
        {
            Membership::InitialMember(cluster) => (cluster, false),
            Membership::Joined(cluster) => (cluster, true),
        },
    };

    // Store the identity before creating the metadata member, so that a node that crashes here restarts with the same
    // member id.
    identity.cluster = Some(cluster.clone());
    identity.store(&config.data)?;

    fence.joined(&cluster);
    if !returns && !cluster.recoveries.is_empty() {
        let others = config.peers.iter().filter(|peer| peer.name != own.name);
        join_all(others.map(|peer| repeat_handshake(peer, transport))).await;
    }

    if !host.has_group(GroupId::METADATA) {
        if joined && returns {
            // If the node had joined before it stopped, joining again changes nothing.
            let peers = known_peers(&config.peers, &cluster);
            let joining = formation::join_again(identity, own, &peers, cluster.uid, config.discovery_pause, transport);
            if !joining.await {
                return Err(StartError::Removed);
            }
        }

        let members = cluster
            .initial_members
            .iter()
            .enumerate()
            .map(|(number, initial_member)| Member {
                uid: MemberUid(initial_member.uid),
                node: NodeId::of_name(&initial_member.name),
                role: voters::founding_role(number),
            })
            .collect();
        let spec = GroupSpec {
            group: GroupId::METADATA,
            me: MemberUid(cluster.uid),
            members,
            version: *warren_metastore::machine::Machine::VERSIONS.end(),
            init: Bytes::new(),
            campaign: !joined && cluster.initial_members[0].uid == cluster.uid,
            machine: metadata.machine(),
        };
        host.create_group(spec).await.map_err(|e| StoreError::Write(e.to_string()))?;
    }

    tracing::info!(
        cluster = format!("{:016x}", cluster.id),
        founders = ?cluster.initial_members.iter().map(|f| f.name.as_str()).collect::<Vec<_>>(),
        joined,
        "cluster membership established"
    );
    Ok(cluster)
}

/// Nodes of another lineage may have connected while this one was blank. A new handshake ends one that was left behind,
/// and one from another recovery loses its lanes.
async fn repeat_handshake(peer: &Peer, transport: &Transport) {
    if let Err(NoHello::Incompatible(_)) = formation::ask(peer, transport).await {
        let node = NodeId::of_name(&peer.name);
        transport.remove_peer(node);
        transport.set_peer(node, &peer.name, &peer.address);
    }
}

/// Waits until the local metadata has caught up with a leader, or the legacy tables are loaded.
pub(super) async fn wait_for_metadata(broker: &Broker) -> Result<(), StartError> {
    let Broker { member, flags, config, .. } = broker;
    let started = Instant::now();
    let timeout = config.metadata.leader_wait_timeout;
    loop {
        let removed = async {
            tokio::time::sleep(REMOVAL_CHECK_DELAY).await;
            if !member.was_removed().await {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            fenced = member.metadata.fence(PROGRESS_INTERVAL) => if fenced.is_ok() {
                return Ok(());
            },
            () = removed => return Err(StartError::Removed),
        }

        // Peers with incompatible feature flags will never give this node a majority.
        if let Some(why) = flags.incompatibility() {
            return Err(FlagsError::Incompatible(why).into());
        }

        if member.metadata.is_legacy() {
            let missing = Some(broker.legacy.nodes_out_of_sync()).filter(|nodes| !nodes.is_empty());
            let missing = missing.unwrap_or_else(|| member.missing_members());
            let within = config.metadata.legacy.load_timeout.saturating_mul(config.metadata.legacy.load_attempts);
            let nodes = broker.legacy.partitions();
            let error = if nodes.is_empty() {
                tracing::info!(?missing, "waiting for a majority, or for nodes that may have newer legacy tables");
                StartError::NoTables { within, missing }
            } else {
                // Keep waiting, since the other nodes report the divergence only while this one replies.
                let error = StartError::Diverged { nodes };
                tracing::error!(%error, "node cannot start");
                error
            };
            if started.elapsed() >= within {
                return Err(error);
            }
            continue;
        }

        let missing = member.missing_members();
        if started.elapsed() >= timeout {
            return Err(StartError::NoLeader { within: timeout, missing });
        }
        tracing::info!(?missing, "waiting for a majority of the metadata members");
    }
}
