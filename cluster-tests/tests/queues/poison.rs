//! A message that fails every time is neither lost nor in the way.

use std::time::Duration;

use futures_util::StreamExt;
use lapin::options::{BasicConsumeOptions, BasicGetOptions, BasicRejectOptions};
use lapin::types::FieldTable;
use warren_cluster_tests::amqp::text;
use warren_cluster_tests::{Cluster, Node, Stop, amqp, runtime, wait_for};

use super::message_safety::wait_ready;

const SOON: Duration = Duration::from_secs(60);

/// Rejects the next message of `jobs`, once there is one.
fn fail(node: &Node) {
    wait_for("a job", SOON, || {
        amqp::with_channel(node, async |channel| {
            let job = channel.basic_get("jobs".into(), BasicGetOptions::default()).await.unwrap()?;
            job.acker.reject(BasicRejectOptions { requeue: true }).await.unwrap();
            channel.close(200, "".into()).await.ok()
        })
    });
}

fn wait_finding(node: &Node, is_expected: bool) {
    wait_for(&format!("the finding to be there: {is_expected}"), SOON, || {
        let output = node.ctl(&["check_health"]);
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let is_named = said.contains("poison_messages") && said.contains("queue 'jobs'");
        (if is_expected { is_named } else { output.status.success() }).then_some(())
    });
}

#[test]
fn a_poison_message_stays_and_is_reported_until_a_dead_letter_exchange_takes_it() {
    let mut cluster = Cluster::start(1);
    amqp::declare_and_publish(&cluster[0], "jobs");
    (0..22).for_each(|_| fail(&cluster[0]));
    wait_finding(&cluster[0], true);

    cluster[0].stop(Stop::Terminate);
    cluster.restart(0);
    wait_finding(&cluster[0], true);

    amqp::with_channel(&cluster[0], async |channel| amqp::declare(&channel, "failed", "quorum", &[]).await);
    let route = r#"{"dead-letter-exchange": "", "dead-letter-routing-key": "failed"}"#;
    cluster[0].ctl_ok(&["set_policy", "failed", "^jobs$", route]);
    wait_finding(&cluster[0], false);
    fail(&cluster[0]);
    wait_ready(&cluster[0], "failed", 1);
}

#[test]
fn a_job_that_crashes_its_worker_is_dead_lettered_without_its_neighbours() {
    let cluster = Cluster::start(1);
    runtime().block_on(async {
        let (_connection, admin) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        let route = [("x-dead-letter-exchange", text("")), ("x-dead-letter-routing-key", text("failed"))];
        amqp::declare(&admin, "failed", "quorum", &[]).await;
        amqp::declare(&admin, "jobs", "quorum", &route).await;
        amqp::publish_confirmed(&admin, "jobs", b"poison").await;
        amqp::publish_batch(&admin, "jobs", 49).await;

        // The default limit allows 21 deliveries, and the culprit keeps its place at the head until then.
        for _ in 0..21 {
            let (connection, worker) = amqp::confirm_channel(&cluster[0]).await.unwrap();
            let (options, arguments) = (BasicConsumeOptions::default(), FieldTable::default());
            let mut jobs = worker.basic_consume("jobs".into(), "".into(), options, arguments).await.unwrap();
            let job = tokio::time::timeout(SOON, jobs.next()).await.unwrap().unwrap().unwrap();
            assert_eq!(job.data, b"poison");
            connection.close(200, "".into()).await.unwrap();
        }
    });
    wait_ready(&cluster[0], "failed", 1);
    wait_ready(&cluster[0], "jobs", 49);
}
