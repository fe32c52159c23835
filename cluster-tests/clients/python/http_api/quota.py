"""A virtual host's quota of bytes."""

import json

import pika

from .case import Case, becomes, equal, has


def set_quota(case: Case, value: int) -> None:
    case.expect(204, "PUT vhost-limits/$/max-bytes", {"value": value})


def await_use(case: Case, used: int | None) -> None:
    for node in range(len(case.nodes)):
        becomes(lambda node=node: case.on(node).get("vhosts/$").get("quota_used_bytes"), used)


def test_a_quota_counts_each_message_once(case: Case) -> None:
    set_quota(case, 1_000_000)
    case.queue("classic", node=case.nodes[1]["name"])
    case.queue("single", "single", node=case.nodes[2]["name"])
    case.queue("quorum", "quorum")
    case.queue("stream", "stream")
    case.publish("single", "o" * 10)
    case.publish("classic", "c" * 90)
    case.publish("quorum", "q" * 2000)
    await_use(case, 2100)

    case.expect(201, "PUT exchanges/$/later", {"type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}})
    channel = case.channel()
    channel.queue_bind("classic", "later")
    channel.basic_publish("later", "", bytes(30_000), pika.BasicProperties(headers={"x-delay": 3_600_000}))
    await_use(case, 32_100)

    case.publish("stream", "s" * 400_000)
    becomes(lambda: 432_100 <= case.get("vhosts/$")["quota_used_bytes"] < 440_000, True)
    case.expect(204, "PUT vhost-limits/$/max-queues", {"value": 9})
    equal(case.get("vhost-limits/$")[0]["value"], {"max-bytes": 1_000_000, "max-queues": 9})
    set_quota(case, -1)
    await_use(case, None)


def test_a_quota_blocks_only_its_own_publishers(case: Case) -> None:
    case.queue("full", "quorum")
    set_quota(case, 1000)
    case.publish("full", "m" * 1000)
    await_use(case, 1000)

    told = []
    publisher = case.channel(1)
    publisher.connection.add_on_connection_blocked_callback(lambda _, frame: told.append(frame.method.reason))
    publisher.connection.add_on_connection_unblocked_callback(lambda *_: told.append("unblocked"))

    def heard() -> list[str]:
        publisher.connection.process_data_events()
        return told

    publisher.basic_publish("", "full", b"held")
    reason = f"the quota max-bytes is reached in vhost '{case.vhost}'"
    becomes(heard, [reason])
    has(case.publish("full", status=503), reason=reason)
    findings = case.get("health/findings")["findings"]
    assert any(found["problem"] == "quota_reached" and case.vhost in found["reason"] for found in findings), findings
    has(case.user("member", "management").get("attention")[0], problem="quota_reached", kind="vhost", name=case.vhost)
    equal(case.user("stranger", "management", None).get("attention"), [])
    assert f'warren_vhost_quota_used_bytes{{vhost="{case.vhost}"}} 1000' in case.ctl(2, "metrics")
    listed = json.loads(case.ctl(2, "list_vhosts", "name", "quota_bytes", "--formatter", "json"))
    assert {"name": case.vhost, "quota_bytes": 1000} in listed, listed

    neighbour = case.scenario.connect(1).channel()
    neighbour.confirm_delivery()
    neighbour.basic_publish("", neighbour.queue_declare("", exclusive=True).method.queue, b"passes", mandatory=True)

    consumer = case.channel(2)
    equal(consumer.basic_get("full", auto_ack=True)[2], b"m" * 1000)
    becomes(heard, [reason, "unblocked"])
    becomes(lambda: consumer.basic_get("full", auto_ack=True)[2], b"held")


def test_what_is_past_a_streams_retention_does_not_block_its_virtual_host(case: Case) -> None:
    case.queue("log", arguments={"x-queue-type": "stream", "x-max-length-bytes": 20_000})
    case.publish("log", "s" * 300_000)
    set_quota(case, 256_000)
    await_use(case, 21_000)

    def depth_after_a_publish() -> int:
        case.publish("log", "s" * 15_000)
        return channel.queue_declare("log", passive=True).method.message_count

    # The oversized segment is closed and deleted, and two messages cover the retention.
    channel = case.channel()
    depth_after_a_publish()
    becomes(depth_after_a_publish, 2)
