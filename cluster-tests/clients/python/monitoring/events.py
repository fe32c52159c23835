"""The event exchange."""

from amqp10.case import Case, both_types, equal
from auth.server import failure, login

from monitoring.tap import Tap


def test_each_step_of_a_client_is_reported_once(case: Case) -> None:
    tap, channel = Tap(case), case.pika(2)
    channel.exchange_declare("x")
    for _ in range(2):
        channel.queue_declare("q", durable=True, arguments={"x-max-length": 5})
        channel.queue_bind("q", "x", "k")
    channel.basic_cancel(channel.basic_consume("q", print, consumer_tag="c"))
    channel.queue_delete("q")
    channel.exchange_delete("x")
    channel.connection.close()
    tap.expect("connection.closed", vhost=case.vhost)
    own = [event for event in tap.seen if event.get("vhost") == case.vhost]
    created = [f"{name}.created" for name in ["connection", "channel", "exchange", "queue", "binding", "consumer"]]
    deleted = [f"{name}.deleted" for name in ["consumer", "binding", "queue", "exchange"]]
    equal([event["key"] for event in own], [*created, *deleted, "channel.closed", "connection.closed"])
    equal({(event["user_who_performed_action"], event["node"]) for event in own}, {("guest", case.nodes[2]["name"])})
    tap.catch_up(case)
    equal([event["arguments"] for event in tap.matching("queue.created", vhost=case.vhost)], [{"x-max-length": 5}])


def test_a_lost_amqp10_client_ends_its_consumers(case: Case) -> None:
    tap, raw = Tap(case), case.raw()
    raw.receiver(case.queue())
    tap.expect("consumer.created", vhost=case.vhost, queue="q")
    raw.socket.close()
    tap.expect("consumer.deleted", vhost=case.vhost, queue="q")


@both_types
def test_a_queue_reports_its_policy_once(case: Case) -> None:
    tap = Tap(case)
    case.queue(messages=1)
    case.ctl("set_policy", "-p", case.vhost, "p", "^q", '{"max-length":9}')
    tap.expect("queue.policy.updated", vhost=case.vhost, name="q", policy="p")
    case.ctl("clear_policy", "-p", case.vhost, "p")
    tap.expect("queue.policy.cleared", vhost=case.vhost, name="q")
    equal(len(tap.matching("queue.policy.updated", vhost=case.vhost)), 1)


def test_administration_is_reported_without_secrets(case: Case) -> None:
    tap = Tap(case)
    for command, key, headers in [
        ("add_user app s3cret", "user.created", {"name": "app"}),
        ("change_password app s3cret2", "user.password.changed", {}),
        ("set_user_tags app monitoring", "user.tags.set", {"tags": ["monitoring"]}),
        ("add_vhost v", "vhost.created", {"name": "v"}),
        ("set_permissions -p v app a b c", "permission.created", {"read": "c"}),
        ('set_vhost_limits -p v {"max-queues":3}', "vhost.limits.set", {"max-queues": 3}),
        ('set_policy -p v p ^q {"max-length":1}', "policy.set", {"definition": {"max-length": 1}}),
        ("delete_vhost v", "policy.cleared", {"name": "p"}),
    ]:
        case.ctl(*command.split())
        tap.expect(key, user_who_performed_action="rmq-cli", **headers)
    assert failure(login, case.scenario, "s3cret", "app")
    tap.expect("user.authentication.failure", name="app", peer_host="127.0.0.1")
    for watermark, key in [("0", "alarm.set"), ("0.6", "alarm.cleared")]:
        case.ctl("set_vm_memory_high_watermark", watermark)
        tap.expect(key, source="memory")
    assert "s3cret" not in repr(tap.seen)
