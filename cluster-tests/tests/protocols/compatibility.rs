//! Access rules, JMS clients and corners of the protocols. The cases are in `clients/python/compat`.

use warren_cluster_tests::{Host, Program, Setup, on_both_hosts};

use crate::queues::gates::{pass_package, start};
use crate::queues::hosts::fewest_nodes;

#[test]
fn access_rules_hold_and_clients_get_what_they_ask_for() {
    // The cases of `priorities` and `older_programs` are about these two settings.
    let (cluster, claim) = start(2, "quorum_queue.default_priority_mode = fair\nrabbitmq_compatibility = 4.2");
    pass_package(
        &cluster,
        &claim,
        &[0, 1],
        "compat",
        "access,deduplication,jms,corners,priorities,shared_prefetch,older_programs,over_http",
    );
}

/// The test above has two nodes, where only a policy replicates a classic queue.
#[test]
fn jms_and_older_programs_get_the_same_from_replicated_classic_queues() {
    let (cluster, claim) = start(3, "rabbitmq_compatibility = 4.2");
    let cases = "jms,older_programs:classic,older_programs:the_shared_one";
    pass_package(&cluster, &claim, &[0, 1, 2], "compat", cases);
}

#[test]
fn the_configured_response_to_a_consumer_timeout_outranks_the_default() {
    for (lines, expected) in [
        ("consumer_timeout_response = close_channel", "406"),
        ("consumer_timeout_response = notify_consumer\nrabbitmq_compatibility = 4.2", "cancelled"),
    ] {
        let cluster = Setup::new().line(lines).start(1);
        let consume = format!(
            "import pika
channel = pika.BlockingConnection(pika.ConnectionParameters('127.0.0.1', {})).channel()
channel.queue_declare('q', durable=True, arguments={{'x-queue-type': 'quorum', 'x-consumer-timeout': 100}})
channel.basic_publish('', 'q', 'held')
try:
    channel.basic_consume('q', lambda *_: None)
    channel.start_consuming()
    channel.queue_declare('q', passive=True)
    print('cancelled')
except pika.exceptions.ChannelClosedByBroker as error:
    print(error.reply_code)",
            cluster[0].amqp_port()
        );
        assert_eq!(Program::paste(&consume).trim(), expected);
    }
}

on_both_hosts!(a_classic_queue_knows_the_keys_of_its_messages_after_a_crash);
fn a_classic_queue_knows_the_keys_of_its_messages_after_a_crash(host: Host) {
    let mut cluster = Setup::new().start(fewest_nodes(host));
    let publish = format!(
        "import pika
channel = pika.BlockingConnection(pika.ConnectionParameters('127.0.0.1', {})).channel()
channel.queue_declare('q', durable=True, arguments={{'x-message-deduplication': True}})
channel.confirm_delivery()
for key, mode in [('a', 1), ('b', 2), ('a', 2)]:
    channel.basic_publish('', 'q', '', pika.BasicProperties(delivery_mode=mode, headers={{'x-deduplication-header': key}}))",
        cluster[0].amqp_port()
    );
    Program::paste(&publish);
    cluster.kill_all();
    cluster.start_all();
    Program::paste(&publish);
    // Only a group also remembers that it has dropped a duplicate before the crash.
    let expected = if host == Host::Group { "2\t4" } else { "2\t3" };
    assert_eq!(cluster[0].ctl_ok(&["-s", "list_queues", "messages", "messages_deduplicated"]).trim(), expected);
}
