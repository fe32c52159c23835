//! Clusters that tests use one after the other.
//!
//! The runner gives each test a process, so the clusters belong to one more process, the [keeper](crate::keeper). A
//! test has its cluster to itself for as long as its connection to the keeper is open, and empties it before it gives
//! it back.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::ops::Deref;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use serde_json::Value;

use crate::{Cluster, Node, keeper, wait_for};

/// A cluster with the default settings and the definitions of a new one. Its nodes cannot be stopped.
///
/// A test may change virtual hosts, users and all that they hold. It needs a cluster of its own to change anything
/// else, such as an alarm's limit, or to read logs and metrics, which have traces of earlier tests.
pub struct SharedCluster {
    cluster: Cluster,
    /// What the cluster exported when it was new.
    definitions: Value,
    lease: UnixStream,
}

impl SharedCluster {
    pub(crate) fn borrow(count: usize) -> SharedCluster {
        let mut lease = connect();
        lease.write_all(&[count as u8]).expect("the keeper listens");

        let mut line = String::new();
        BufReader::new(&lease).read_line(&mut line).expect("the keeper replies");
        let Ok(mut lent) = serde_json::from_str::<Value>(&line) else { panic!("no cluster was started: {line}") };
        let nodes = lent["nodes"].as_array().expect("a list of nodes").iter().map(Node::attach).collect();
        SharedCluster { cluster: Cluster::attach(nodes), definitions: lent["definitions"].take(), lease }
    }

    /// Deletes all virtual hosts and users, which closes their connections, and imports those of a new cluster.
    fn reset(&self) {
        let node = &self.cluster[0];
        let used = node.definitions();
        for (list, command) in [("vhosts", "delete_vhost"), ("users", "delete_user")] {
            for object in used[list].as_array().expect("a list") {
                node.ctl_ok(&[command, object["name"].as_str().expect("a name")]);
            }
        }

        let file = self.cluster.directory().join("new-cluster.json");
        std::fs::write(&file, self.definitions.to_string()).expect("a file can be written");
        node.ctl_ok(&["import_definitions", &file.to_string_lossy()]);
        assert_eq!(node.definitions(), self.definitions, "this test needs a cluster of its own");
        // The next test may log in on any node.
        self.cluster.await_metadata();
    }
}

impl Deref for SharedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Drop for SharedCluster {
    fn drop(&mut self) {
        // Unless it is given back, the keeper ends the cluster and keeps its files.
        if !std::thread::panicking() {
            self.reset();
            self.lease.write_all(&[keeper::GIVEN_BACK]).expect("the keeper listens");
            // The keeper hangs up once the next test can have the cluster.
            let _ = self.lease.read(&mut [0]);
        }
    }
}

/// Connects to the keeper of this run of tests. The test that gets its address first starts it.
fn connect() -> UnixStream {
    let runner = match std::env::var_os("NEXTEST") {
        Some(_) => std::os::unix::process::parent_id(),
        None => std::process::id(),
    };
    // An abstract address goes with the last process that holds it, so none is ever stale.
    let address = SocketAddr::from_abstract_name(format!("warren-clusters-{runner}")).expect("the name is short");

    wait_for("the keeper of the shared clusters", Duration::from_secs(60), || {
        match UnixListener::bind_addr(&address) {
            Ok(listener) => keeper::spawn(listener, runner),
            Err(error) => assert_eq!(error.kind(), ErrorKind::AddrInUse, "{error}"),
        }
        UnixStream::connect_addr(&address).ok()
    })
}
