//! Commands that work on the files of a stopped node.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{self, Gid, Uid};
use warren_backup::StoppedNode;
use warren_broker::legacy_store;
use warren_broker::membership::fence;
use warren_broker::membership::identity_file::IdentityError;
use warren_broker::membership::standalone::{Standalone, StandaloneError, make_standalone};
use warren_management::forget;
use warren_metastore::records::Queue;
use warren_proto::ids::NodeId;
use warren_raft::log_store::StoreError;

use super::format::Formatter;
use super::{Call, client_side, format, print};
use crate::admin::response::to_row;
use crate::boot::offline_operations;
use crate::config::environment::{self, Environment};
use crate::config::{self, Configuration};
use crate::data_dir::{DataDir, DataDirError, has_node, node_dir};
use crate::process::exit::Exit;

const NO_LEGACY_STORE: &str = "DEPRECATED: found no legacy store, and on the Raft store a node starts with whichever nodes \
    make a majority. This command does nothing; force_standalone_boot is for a majority that is lost.";

/// Lets the node start from its own legacy tables.
pub(super) fn force_boot(call: &Call) -> Exit {
    // Container hooks always call `force_boot`. So it succeeds if there is no legacy store, even with an invalid
    // configuration.
    let loaded = config::load(&client_side::overrides(call, None), &Environment::new(&environment::process)).ok();
    let Some(config) = loaded.filter(|config| legacy_store::exists(&node_dir(&config.data_dir, &config.node))) else {
        print(&format::text(call.formatter(), NO_LEGACY_STORE));
        return Exit::Ok;
    };
    let node = &config.node;
    let Ok(data) = lock(&config) else { return Exit::Unavailable };
    let result = legacy_store::force_boot(&data.node).inspect(|_| offline_operations::note(&data.node, "force_boot"));
    if let Err(error) = result {
        complain!("Error:\nfailed to mark node {node} for a forced boot: {error}");
        return Exit::Io;
    }
    let text =
        format!("Node {node} will start without waiting for other nodes. Changes that only they have will be lost.");
    print(&format::text(call.formatter(), &text));
    Exit::Ok
}

/// Makes the node the only one of its cluster.
pub(super) fn force_standalone(call: &Call) -> Exit {
    if !call.flag("i-accept-data-loss") {
        complain!(
            "Error:\nData that only the other nodes hold will be lost, and they can only join again without their data. Pass \
             --i-accept-data-loss if the majority is permanently lost."
        );
        return Exit::Usage;
    }
    let (config, data) = match open(call) {
        Ok(opened) => opened,
        Err(exit) => return exit,
    };

    let node = &config.node;
    if let Err(IdentityError::LeftBehind { by, .. }) = fence::check(&data.node) {
        complain!("Warning: the cluster of node {by} was recovered before; unless that is lost too, you will have two");
    }
    match make_standalone(node.as_str(), &data.node, &config.settings.queues_dir(node, &data.node)) {
        Ok(Standalone { queues, reduced }) => {
            offline_operations::note(&data.node, "force_standalone_boot");
            let text = format!(
                "Node {node} is the only member of its cluster's metadata and of {reduced} of its {queues} quorum queues that had \
                 others. Start it, wipe the data of the lost nodes before they join again, and grow the queues. Remove \
                 the nodes that do not come back with forget_cluster_node."
            );
            print(&format::text(call.formatter(), &text));
            warn_of_lost_queues(&config, &data);
            Exit::Ok
        }
        Err(error) => {
            complain!("Error:\n{error}");
            match error {
                StandaloneError::Store(StoreError::Write(_)) => Exit::Io,
                _ => Exit::Config,
            }
        }
    }
}

/// Names the durable queues of which the node has no copy.
fn warn_of_lost_queues(config: &Configuration, data: &DataDir) {
    let me = NodeId::of_name(config.node.as_str());
    let is_here = |queue: &Queue| queue.is_on(me);
    match read(config, data) {
        Ok(stopped) => {
            for queue in stopped.queues.iter().filter(|queue| queue.durable && !is_here(queue)) {
                complain!("Warning: only the lost nodes have the messages of {}", forget::describe(queue));
            }
        }
        Err(error) => complain!("Warning: failed to list the queues that only the lost nodes have: {error}"),
    }
    complain!("Before you wipe a lost node, `warren messages salvage` can rescue the messages in its directory.");
}

fn read(config: &Configuration, data: &DataDir) -> Result<StoppedNode, StoreError> {
    StoppedNode::read(&data.node, &config.settings.queues_dir(&config.node, &data.node))
}

/// Lists where each of the node's logs ends.
pub(super) fn list_replicas(call: &Call) -> Exit {
    let (config, data) = match open(call) {
        Ok(opened) => opened,
        Err(exit) => return exit,
    };

    match read(&config, &data).and_then(|stopped| stopped.replicas(NodeId::of_name(config.node.as_str()))) {
        Ok(replicas) => {
            let rows: Vec<_> = replicas.iter().flat_map(to_row).collect();
            let columns = ["vhost", "name", "type", "term", "index"].map(str::to_owned);
            print(&format::rows(call.globals.formatter.unwrap_or(Formatter::Table), &columns, &rows, call.headers()));
            Exit::Ok
        }
        Err(error) => {
            complain!("Error:\n{error}");
            Exit::Io
        }
    }
}

fn open(call: &Call) -> Result<(Configuration, DataDir), Exit> {
    let config = client_side::configuration(call, None)?;
    let data = lock(&config)?;
    Ok((config, data))
}

/// Locks the node's directory as its owner. A failure is printed.
fn lock(config: &Configuration) -> Result<DataDir, Exit> {
    let node = &config.node;
    let directory = node_dir(&config.data_dir, node);
    if !has_node(&directory) {
        complain!("Error:\nnode {node} has no data in {}: run this on its machine", directory.display());
        return Err(Exit::Config);
    }
    if let Err(error) = become_owner(&directory) {
        complain!("Error:\nfailed to act as the owner of {}: {error}", directory.display());
        return Err(Exit::Config);
    }

    DataDir::lock(&config.data_dir, node).map_err(|error| match error {
        DataDirError::InUse { .. } => {
            complain!("Error:\nnode {node} must be stopped first: {error}");
            Exit::Unavailable
        }
        _ => {
            complain!("Error:\n{error}");
            Exit::Config
        }
    })
}

/// Gives up root for the user that the node runs as, who could not open the files that root creates.
fn become_owner(directory: &Path) -> std::io::Result<()> {
    // Take the node's user from a file that the node created. The directory may be a volume that belongs to root.
    let owner = directory.join("node.json").metadata()?;
    if !Uid::effective().is_root() || owner.uid() == 0 {
        return Ok(());
    }

    // Set the groups before the user, while this process is still root. The directory's group is included, because it
    // gives access to a volume that root owns.
    unistd::setgroups(&[Gid::from_raw(directory.metadata()?.gid())])?;
    unistd::setgid(Gid::from_raw(owner.gid()))?;
    Ok(unistd::setuid(Uid::from_raw(owner.uid()))?)
}
