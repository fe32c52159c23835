//! The drill of `warren try` on small programs with five client libraries, which are correct or have one flaw each.

use serde_json::Value;
use warren_cluster_tests::{clients_directory, node_modules_directory, python_binary};

use super::try_command::{drill_command, results};

/// Drills the program `name` of a file in `clients`. Returns the exit status and the report.
fn drill(file: &str, name: &str, fault: &str, timeout: &str) -> (Option<i32>, Value) {
    drill_command(&["--faults", fault, "--timeout", timeout], |command| {
        if file.ends_with(".js") {
            command.arg("node").env("NODE_PATH", node_modules_directory());
        } else {
            command.arg(python_binary());
        }
        command.arg(clients_directory().join(file)).arg(name);
    })
}

/// Returns the sentences on what was not judged. The long timeout costs time only where work ends by itself.
fn passes(file: &str, name: &str, fault: &str) -> String {
    let (status, report) = drill(file, name, fault, "30");
    assert_eq!((status, results(&report)), (Some(0), vec!["recovered"]), "{report}");
    report["not_judged"].to_string()
}

/// `problem` is a part of the sentence that must name the flaw.
fn fails(file: &str, name: &str, fault: &str, problem: &str) {
    let (status, report) = drill(file, name, fault, "10");
    assert_eq!((status, results(&report)), (Some(1), vec!["not_recovered"]), "{report}");
    assert!(report["problems"].to_string().contains(problem), "{report}");
}

const PIKA: &str = "python/drilled/with_pika.py";
const AIO_PIKA: &str = "python/drilled/with_aio_pika.py";
const PAHO: &str = "python/drilled/with_paho.py";
const STOMP: &str = "python/drilled/with_stomp.py";
const AMQPLIB: &str = "node/drilled.js";

#[test]
fn a_subscriber_that_binds_a_new_queue_passes() {
    let doubts = passes(PIKA, "binds_a_new_queue", "close");
    assert!(!doubts.contains("only the subscription"), "{doubts}");
}

#[test]
fn a_requester_that_names_its_new_reply_queue_passes() {
    passes(PIKA, "names_its_new_reply_queue", "kill");
}

#[test]
fn a_server_that_sends_direct_replies_to_the_new_address_passes() {
    passes(PIKA, "replies_to_the_new_address", "close");
}

#[test]
fn a_poller_that_connects_for_each_poll_passes() {
    passes(PIKA, "connects_for_each_poll", "close");
}

#[test]
fn a_worker_that_finishes_its_backlog_passes() {
    passes(PIKA, "finishes_its_backlog", "close");
}

#[test]
fn a_worker_that_acknowledges_in_batches_passes() {
    passes(PIKA, "acknowledges_in_batches", "close");
}

#[test]
fn a_report_names_acknowledgements_that_were_too_rare_to_judge() {
    let doubts = passes(PIKA, "only_collects_jobs", "close");
    assert!(doubts.contains("too rarely seen acknowledging messages from `jobs`"), "{doubts}");
}

#[test]
fn a_program_whose_import_ends_by_itself_passes() {
    passes(PIKA, "ends_its_import", "close");
}

#[test]
fn a_publisher_that_retries_on_a_robust_connection_passes() {
    passes(AIO_PIKA, "retries_a_failed_publish", "restart");
}

#[test]
fn an_mqtt_client_that_subscribes_at_each_connect_passes() {
    passes(PAHO, "subscribes_at_each_connect", "kill");
}

#[test]
fn a_stomp_client_that_subscribes_to_both_queues_again_passes() {
    passes(STOMP, "subscribes_to_both_queues", "close");
}

#[test]
fn an_amqplib_subscriber_that_declares_its_queues_in_another_order_passes() {
    let doubts = passes(AMQPLIB, "declares_its_queues_in_another_order", "close");
    assert!(doubts.contains("only the subscription was seen"), "{doubts}");
}

#[test]
fn an_amqplib_worker_that_subscribes_again_after_a_cancel_passes() {
    passes(AMQPLIB, "subscribes_again_after_a_cancel", "cancel");
}

#[test]
fn a_worker_that_acknowledges_on_its_old_channel_fails() {
    fails(PIKA, "acknowledges_on_its_old_channel", "close", "acknowledging messages from `jobs` within 10 s");
}

#[test]
fn a_worker_that_never_finishes_another_batch_fails() {
    fails(PIKA, "never_finishes_another_batch", "close", "acknowledging messages from `jobs`");
}

#[test]
fn a_worker_that_requeues_every_job_fails() {
    fails(PIKA, "requeues_every_job", "close", "acknowledging messages from `jobs`");
}

#[test]
fn a_worker_that_gets_stuck_soon_after_its_return_fails() {
    fails(PIKA, "gets_stuck_soon_after", "close", "acknowledging messages from `jobs`");
}

#[test]
fn a_subscriber_that_binds_with_another_key_fails() {
    fails(PIKA, "binds_with_another_key", "close", "sending messages to `amq.gen-");
}

#[test]
fn a_server_that_sends_direct_replies_to_the_old_address_fails() {
    fails(PIKA, "replies_to_the_old_address", "close", "a reply address or queue that is gone");
}

#[test]
fn a_requester_that_names_its_old_reply_queue_fails() {
    fails(PIKA, "names_its_old_reply_queue", "close", "sending messages to `amq.gen-");
}

#[test]
fn a_program_that_loses_its_publishing_task_on_a_robust_connection_fails() {
    fails(AIO_PIKA, "loses_its_publishing_task", "kill", "sending messages to `jobs`");
}

#[test]
fn an_mqtt_client_that_forgets_a_quiet_topic_fails() {
    fails(PAHO, "forgets_a_quiet_topic", "close", "did not subscribe to all its topics again");
}

#[test]
fn a_stomp_client_that_subscribes_twice_to_one_queue_fails() {
    fails(STOMP, "subscribes_twice_to_one_queue", "close", "The consumer of `invoices` did not subscribe again");
}

#[test]
fn an_amqplib_subscriber_that_restores_one_of_two_bindings_fails() {
    fails(AMQPLIB, "restores_one_of_two_bindings", "close", "did not restore the bindings of `amq.gen-");
}

#[test]
fn an_amqplib_publisher_that_stays_blocked_fails() {
    fails(AMQPLIB, "stays_blocked", "alarm", "publishing to the default exchange");
}

#[test]
fn an_exit_with_status_0_fails_if_a_new_start_runs_on() {
    fails(PIKA, "gives_up_once_it_is_back", "close", "The program exited with status 0");
}

#[test]
fn an_exit_with_status_0_is_no_failure_if_a_new_start_ends_too() {
    // On a slow machine, the program may end before it has been seen to recover.
    let (status, report) = drill(PIKA, "ends_with_its_work_done", "close", "30");
    assert!(
        matches!((status, &results(&report)[..]), (Some(0), ["recovered"]) | (Some(69), ["not_judged"])),
        "{report}"
    );
}

#[test]
fn a_drill_that_has_judged_nothing_exits_with_69() {
    let (status, report) = drill(PIKA, "only_holds_a_connection", "close", "1");
    assert_eq!((status, results(&report)), (Some(69), vec!["not_judged"]), "{report}");
}
