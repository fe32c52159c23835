//! `force_boot`: lets a stopped node start from its own legacy tables.

use warren_broker::legacy_store;

use super::{Call, format, own, print};
use crate::config::environment::{self, Environment};
use crate::data_dir::{DataDir, node_dir};
use crate::exit::Exit;
use crate::{config, offline_operations};

const NO_LEGACY_STORE: &str = "DEPRECATED: found no legacy store, and on the Raft store a node starts with whichever nodes \
    make a majority. This command does nothing; force_standalone_boot is for a majority that is lost.";

pub(super) fn run(call: &Call) -> Exit {
    // Container hooks call this unconditionally, so without a legacy store it succeeds whatever the configuration.
    let loaded = config::load(&own::overrides(call, None), &Environment::new(&environment::process)).ok();
    let Some(config) = loaded.filter(|config| legacy_store::exists(&node_dir(&config.data_dir, &config.node))) else {
        print(&format::text(call.formatter(), NO_LEGACY_STORE));
        return Exit::Ok;
    };
    let node = &config.node;
    let data = match DataDir::open(&config.data_dir, node, config.pid_file.as_deref()) {
        Ok(data) => data,
        Err(error) => {
            complain!("Error:\nnode {node} must be stopped first: {error}");
            return Exit::Unavailable;
        }
    };
    let result = legacy_store::force_boot(&data.node).inspect(|_| offline_operations::note(&data.node, "force_boot"));
    data.close();
    if let Err(error) = result {
        complain!("Error:\nfailed to mark node {node} for a forced boot: {error}");
        return Exit::Io;
    }
    let text =
        format!("Node {node} will start without waiting for other nodes. Changes that only they have will be lost.");
    print(&format::text(call.formatter(), &text));
    Exit::Ok
}
