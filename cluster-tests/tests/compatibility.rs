//! Access rules, JMS clients and corners of the protocols. The cases are in `clients/python/compat`.

use crate::gates::{pass_package, start};

#[test]
fn access_rules_hold_and_clients_get_what_they_ask_for() {
    let (cluster, claim) = start(2, "quorum_queue.default_priority_mode = fair");
    pass_package(&cluster, &claim, &[0, 1], "compat", "access,deduplication,jms,corners,priorities");
}
