//! The depth limit of tables.

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Program};

fn nested(depth: usize) -> Value {
    (0..depth).fold(json!(1), |inner, _| json!({"d": inner}))
}

#[test]
fn tables_that_are_accepted_list_export_and_import() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    Program::python("amqp091/nesting.py").arg("--ports", cluster.ports()).pass();
    node.ctl_ok(&["set_global_parameter", "deep", &nested(32).to_string()]);
    let refused = node.ctl(&["set_global_parameter", "deeper", &nested(33).to_string()]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("nested deeper than 32"), "{refused:?}");

    let list = || node.ctl_ok(&["list_queues", "name", "arguments"]);
    let before = list();
    let file = cluster.directory().join("definitions.json");
    assert!(before.contains("q32") && !before.contains("too deeply"), "{before}");
    node.ctl_ok(&["export_definitions", file.to_str().unwrap()]);
    node.ctl_ok(&["delete_queue", "q32"]);
    node.ctl_ok(&["import_definitions", file.to_str().unwrap()]);
    let depth = |listing: &str| listing.matches("\"d\"").count();
    assert_eq!((depth(&before), depth(&list())), (32, 32), "{before}");
}
