//! The procedures in the operators' guides do what they say.

use warren_cluster_tests::{PortBlock, Program, warren_binary};

/// The runbook grows its cluster to five nodes.
const HOSTS: usize = 5;

#[test]
fn the_runbook_is_followed_command_by_command() {
    let claim = PortBlock::new();
    let amqp: Vec<String> = (0..HOSTS).map(|host| claim.amqp(host).to_string()).collect();
    let peer: Vec<String> = (0..HOSTS).map(|host| claim.peer(host).to_string()).collect();
    Program::python("operations/runbook.py")
        .arg("--warren", warren_binary().display())
        .arg("--ports", amqp.join(","))
        .arg("--peer-ports", peer.join(","))
        .pass();
}
