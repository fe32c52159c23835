//! Ordinary programs need no attention.

use lapin::options::QueueDeclareOptions;
use warren_cluster_tests::{Node, Setup, amqp, runtime};

/// Connects again and again, and declares an exclusive queue each time, as RPC clients do.
fn come_and_go(node: &Node) {
    let exclusive = QueueDeclareOptions { exclusive: true, ..Default::default() };
    runtime().block_on(async {
        for _ in 0..100 {
            let (connection, channel) = amqp::confirm_channel(node).await.unwrap();
            channel.queue_declare("".into(), exclusive, Default::default()).await.unwrap();
            connection.close(200, "done".into()).await.unwrap();
        }
    });
}

#[test]
fn temporary_queues_are_never_unavailable() {
    let cluster = Setup::new().start(3);
    std::thread::scope(|scope| {
        let clients = [&cluster[1], &cluster[2]].map(|node| scope.spawn(move || come_and_go(node)));
        loop {
            let findings = cluster[0].ctl_rows(&["list_attention"]).unwrap();
            assert!(findings.is_empty(), "{findings:?}");
            if clients.iter().all(|client| client.is_finished()) {
                break;
            }
        }
    });
}
