//! What the history says of a broken link. Its other tests are in `audit`.

use serde_json::json;
use warren_cluster_tests::{Setup, wait_for};

use super::LIMIT;
use super::firewall::Firewall;

#[test]
fn the_history_has_a_broken_link_with_its_relay_and_its_repair() {
    let mut cluster = Setup::new().lay_out(3);
    let firewall = Firewall::before(&cluster[2]);
    cluster.start_all();
    let await_latest = |event: &str| {
        let command = ["list_history", "--event", "link", "--on-node", cluster[1].name(), "event", "name", "details"];
        wait_for(event, LIMIT, || {
            let latest = cluster[0].ctl_rows(&command)?.into_iter().rfind(|entry| entry["name"] == cluster[2].name());
            latest.filter(|entry| entry["event"] == event)
        })
    };

    firewall.block(&cluster[1]);
    assert_eq!(await_latest("link.relayed")["details"], json!({"via": [cluster[0].name()]}));

    firewall.unblock();
    await_latest("link.direct");
}
