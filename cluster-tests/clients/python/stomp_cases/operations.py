"""Alarms, permissions, maintenance, listings and the load generator."""

import json

from .case import Case, becomes, equal
from .raw import frame


def states(case: Case) -> list[str]:
    return sorted(found["state"] for found in case.api("GET", "vhosts/{}/connections") if "STOMP" in found["protocol"])


def test_an_alarm_blocks_senders_and_lets_subscribers_drain(case: Case) -> None:
    sender, leaver, reader = case.raw(), case.raw(), case.raw()
    reader.call("SEND", b"before", destination="q")
    case.ctl("set_disk_free_limit", "1000000GB")
    try:
        becomes(lambda: states(case), ["blocking"] * 3)
        sender.send("SEND", b"during", destination="q", receipt="r")
        leaver.send("SEND", b"dropped", destination="q")
        leaver.close()
        reader.call("SUBSCRIBE", destination="q", ack="client")
        reader.call("ACK", id=reader.expect("MESSAGE").headers["ack"])
        becomes(lambda: states(case), ["blocked", "blocking"])
    finally:
        case.ctl("set_disk_free_limit", "50MB")
    sender.expect("RECEIPT")
    equal(reader.expect("MESSAGE").body, b"during")


def test_a_quota_blocks_senders_until_subscribers_have_drained(case: Case) -> None:
    sender, reader = case.raw(), case.raw()
    sender.call("SEND", b"before", destination="q")
    case.api("PUT", "vhost-limits/{}/max-bytes", {"value": 6})
    becomes(lambda: states(case), ["blocking"] * 2)
    sender.send("SEND", b"held", destination="q", receipt="r")
    becomes(lambda: states(case), ["blocked", "blocking"])
    reader.call("SUBSCRIBE", destination="q")
    equal([reader.expect("MESSAGE").body for _ in range(2)], [b"before", b"held"])
    sender.expect("RECEIPT")


def test_a_quota_lets_a_large_message_leave_the_intake(case: Case) -> None:
    def intake() -> int:
        return json.loads(case.ctl("memory_breakdown", "--formatter", "json"))["budget"]["intake"]["used"]

    sender, large = case.raw(), frame("SEND", b"x" * 1_000_000, destination="q", receipt="r")
    sender.socket.sendall(large[:600_000])
    becomes(lambda: intake() > 500_000, True)
    case.api("PUT", "vhost-limits/{}/max-bytes", {"value": 0})
    becomes(lambda: states(case), ["blocking"])
    sender.socket.sendall(large[600_000:])
    sender.expect("RECEIPT")
    case.api("DELETE", "vhost-limits/{}/max-bytes")


def test_what_a_client_sent_before_it_left_arrives(case: Case) -> None:
    client = case.raw()
    client.socket.sendall(frame("SEND", b"x" * 100, destination="q", x_queue_type="quorum") * 20_000)
    client.close()
    becomes(lambda: list(case.queues()), ["q"])
    case.holds("q", 20_000)


def test_revoked_rights_end_a_subscription_and_a_deleted_user_its_connection(case: Case) -> None:
    client = case.raw(1, **case.add_user("leaving"))
    client.call("SUBSCRIBE", destination="q", id=1)
    case.permit("leaving", read="^$")
    case.raw().call("SEND", destination="q")
    client.expect("ERROR", message="Server cancelled subscription", subscription=1)
    case.holds("q", 1)
    case.api("DELETE", "users/leaving")
    client.fails("connection_forced")


def test_a_revoked_topic_permission_ends_only_its_subscription(case: Case) -> None:
    client = case.raw(**case.add_user("narrowed"))
    client.call("SUBSCRIBE", destination="/topic/secret", id=1)
    client.call("SUBSCRIBE", destination="/topic/public", id=2)
    case.api("PUT", "topic-permissions/{}/narrowed", {"exchange": "amq.topic", "read": "^public$", "write": "^$"})
    sender = case.raw()
    sender.call("SEND", destination="/topic/secret")
    client.expect("ERROR", message="Server cancelled subscription", subscription=1)
    sender.call("SEND", destination="/topic/public")
    client.expect("MESSAGE", subscription=2)


def test_a_named_durable_subscription_is_not_read_after_a_revocation(case: Case) -> None:
    user = case.add_user("named")
    client = case.raw(**user)
    client.call("SUBSCRIBE", destination="/topic/secret", id=1, **{"durable": "true", "auto-delete": "false", "x-queue-name": "mine"})
    case.api("PUT", "topic-permissions/{}/named", {"exchange": "amq.topic", "read": "^$", "write": "^$"})
    case.raw().call("SEND", destination="/topic/secret")
    client.expect("ERROR", message="Server cancelled subscription", subscription=1)

    again = case.raw(**user)
    again.send("SUBSCRIBE", destination="/amq/queue/mine", id=1)
    assert b"secret" in again.fails("access_refused").body


def test_a_queue_that_the_broker_has_named_is_only_for_its_subscriber_and_administrators(case: Case) -> None:
    owner, other = case.add_user("owner"), case.add_user("other")
    client = case.raw(**owner)
    client.call("SUBSCRIBE", destination="/topic/mail", id=1, durable="true")
    client.call("UNSUBSCRIBE", id=1)
    case.raw().call("SEND", destination="/topic/mail")
    [queue] = case.queues()

    for headers in [{"destination": f"/amq/queue/{queue}"}, {"destination": "/topic/mail", "durable": "true", "x-queue-name": queue}]:
        reader = case.raw(**other)
        reader.send("SUBSCRIBE", id=1, **headers)
        assert b"only for its subscriber" in reader.fails("access_refused").body
    case.holds(queue, 1)
    equal(len(case.api("POST", f"queues/{{}}/{queue}/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"})), 1)

    client.send("SUBSCRIBE", destination="/topic/mail", id=1, durable="true")
    client.expect("MESSAGE", subscription=1)
    # A change of permissions checks the subscription again.
    case.permit("owner", write="^$")
    case.raw().call("SEND", destination="/topic/mail")
    client.expect("MESSAGE", subscription=1)


def test_connections_are_listed_and_limited(case: Case) -> None:
    case.api("PUT", "vhost-limits/{}/max-connections", {"value": 1})
    session = case.dial(1).connect(host=case.vhost).headers["session"]
    assert f"{session}\t1.2\tguest" in case.ctl("list_stomp_connections", "session_id", "version", "auth_login")
    refused = case.dial()
    refused.send("CONNECT", host=case.vhost)
    assert b"limit" in refused.fails("Bad CONNECT").body


def test_the_load_generator_gets_all_its_messages(case: Case) -> None:
    uris = ",".join(f"amqp://127.0.0.1:{port}/{case.vhost}" for port in case.scenario.ports)
    ports = ",".join(str(node["stomp"]) for node in case.nodes)
    report = json.loads(case.warren(*f"perf stomp --json --uri {uris} --port {ports} -x 2 --queues 2 --messages 10000".split()))
    equal([report["confirmed"], report["consumed"]], [10_000] * 2)


def test_maintenance_closes_connections_and_returns_their_messages(case: Case) -> None:
    client = case.raw()
    client.call("SEND", destination="q", x_queue_type="quorum")
    client.call("SUBSCRIBE", destination="q", ack="client")
    client.expect("MESSAGE")
    case.ctl("drain", tool="upgrade")
    client.fails("connection_forced")
    case.holds("q", 1, node=1)
    case.ctl("revive", tool="upgrade")
