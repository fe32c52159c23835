"""Protection from deletion, and the log line of each way in which a queue goes."""

from gates.clients import HOUR, delayed_exchange, refused, send, take
from mqtt.case import Case, becomes, equal
from pika.adapters.blocking_connection import BlockingChannel

from queue_actions.tools import KINDS, PROTECTED, api, await_log, ctl, fill, is_logged

DELETED = "queue deleted with messages"
REFUSAL = "protected from deletion by policy 'keep'"


def test_nobody_deletes_or_purges_a_protected_queue(case: Case) -> None:
    ctl(case, "set_policy", "keep", ".*", '{"protected-from-deletion": "yes"}', fails="not a valid")
    ctl(case, "set_policy", "keep", ".*", PROTECTED)
    for kind in [*KINDS, "stream"]:
        case.queue(kind, 2, queue_type=kind)
        for act in [BlockingChannel.queue_delete, BlockingChannel.queue_purge]:
            refused(case, 406, REFUSAL, act, kind)
        for path in [kind, f"{kind}/contents"]:
            assert REFUSAL in api(case, "DELETE", path, 400)["reason"]
        for name in ["delete_queue", "purge_queue", "delete_messages"]:
            ctl(case, name, kind, fails=REFUSAL)
        equal((case.depth(kind), api(case, "GET", kind)["protected_from_deletion"]), (2, True))
    ctl(case, "delete_vhost", case.vhost, fails=REFUSAL)
    ctl(case, "move_messages", "classic", "--to", "quorum")
    ctl(case, "clear_policy", "keep")
    equal(case.channel.queue_delete("quorum").method.message_count, 4)


def test_an_operator_policy_decides_and_one_partition_keeps_a_super_stream(case: Case) -> None:
    ctl(case, "add_super_stream", "s", "--partitions", "2")
    ctl(case, "set_policy", "own", ".*", '{"protected-from-deletion": false}')
    ctl(case, "set_operator_policy", "keep", "^s-1$", PROTECTED)
    ctl(case, "delete_super_stream", "s", fails=REFUSAL)
    equal(case.queues("protected_from_deletion"), {"s-0": False, "s-1": True})


def test_a_queue_expires_only_without_protection(case: Case) -> None:
    case.ctl("set_policy", "-p", case.vhost, "keep", "classic|quorum", PROTECTED, node=0)
    for kind in KINDS:
        case.queue(kind, 2, queue_type=kind, expires=100)
    case.queue("witness", expires=1000)
    becomes(lambda: sorted(case.queues()), KINDS)
    ctl(case, "clear_policy", "keep", fails="deleted with its messages if left unused")
    ctl(case, "clear_policy", "keep", "--force")
    for kind in KINDS:
        await_log(case, DELETED, f"queue={kind}", "messages=2", "cause=expired")


def test_deletions_on_request_name_their_user(case: Case) -> None:
    case.queue("empty")
    case.channel.queue_delete("empty")
    for kind in KINDS:
        for way in ["amqp", "http", "cli", "vhost"]:
            case.queue(f"{kind}-{way}", 3, queue_type=kind)
        take(case, f"{kind}-amqp", auto_ack=False)
        case.pika(1).queue_delete(f"{kind}-amqp")
        api(case, "DELETE", f"{kind}-http", 204)
        ctl(case, "delete_queue", f"{kind}-cli")
    case.queue("log", 3, queue_type="stream")
    delayed_exchange(case, "log")
    send(case, "late", "log", "later", delay=HOUR)
    case.channel.exchange_delete("later")
    case.scenario.close()
    ctl(case, "delete_vhost", case.vhost)
    for kind in KINDS:
        for way, user in [("amqp", "guest"), ("http", "guest"), ("cli", "rmq-cli"), ("vhost", "rmq-cli")]:
            await_log(case, DELETED, f"queue={kind}-{way}", "messages=3", f"user={user}")
    await_log(case, DELETED, "queue=log", "messages=3", "user=rmq-cli")
    await_log(case, DELETED, "queue=amq.delayed.later", "messages=1", "user=guest")
    assert not is_logged(case, DELETED, "queue=empty")


def test_a_queue_that_was_just_emptied_is_not_logged(case: Case) -> None:
    for number in range(20):
        case.queue(f"emptied-{number}", 1, queue_type="quorum")
        take(case, f"emptied-{number}", auto_ack=True)
        case.channel.queue_delete(f"emptied-{number}")
    case.queue("witness", 1, queue_type="quorum")
    case.channel.queue_delete("witness")
    await_log(case, DELETED, "queue=witness")
    equal([number for number in range(20) if is_logged(case, DELETED, f"queue=emptied-{number}")], [])


def test_queues_that_end_with_their_clients_are_logged(case: Case) -> None:
    ctl(case, "set_policy", "keep", ".*", PROTECTED)
    owner = case.pika()
    owner.queue_declare("exclusive", exclusive=True)
    owner.queue_declare("auto-delete", durable=True, auto_delete=True)
    for queue in ["exclusive", "auto-delete"]:
        fill(case, queue, range(2))
    next(owner.consume("auto-delete"))
    owner.connection.close()
    for queue in ["exclusive", "auto-delete"]:
        await_log(case, DELETED, f"queue={queue}", "messages=2", f"cause={queue}")
    session = case.paho("device", persistent=True)
    session.subscribe("t")
    session.close()
    case.paho().publish("t")
    case.paho("device", node=2)
    await_log(case, DELETED, "queue=mqtt-subscription-deviceqos1", "messages=1", "user=guest")
