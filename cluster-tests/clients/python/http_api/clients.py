"""Connections, channels, sessions and consumers."""

from contextlib import closing
from unittest import TestCase
from urllib.parse import quote

from amqp10.raw import Raw
from pika.exceptions import ConnectionClosedByBroker
from proton import Described, Message, symbol
from proton.reactor import Filter
from proton.utils import BlockingConnection

from .case import Case, becomes, equal, has


def test_a_consumer_is_shown_with_its_channel(case: Case) -> None:
    channel = case.channel(1)
    channel.queue_declare("q", exclusive=True)
    channel.basic_consume("q", print, exclusive=True, consumer_tag="t", arguments={"note": "n"})
    (connection,) = case.get("vhosts/$/connections")
    has(connection, node=case.nodes[1]["name"], protocol="AMQP 0-9-1", user="guest", channels=1)
    (consumer,) = case.get("consumers/$")
    has(consumer, consumer_tag="t", exclusive=True, arguments={"note": "n"}, consumer_timeout=1_800_000)
    has(consumer["channel_details"], number=1, connection_name=connection["name"], peer_port=connection["peer_port"])
    (name,) = case.names(f"connections/{quote(connection['name'])}/channels")
    has(case.get(f"channels/{quote(name)}"), state="running", consumer_details=[consumer])
    queue = case.get("queues/$/q")
    has(queue, consumer_details=[consumer], exclusive_consumer_tag="t")
    has(queue["owner_pid_details"], name=connection["name"])
    case.expect(400, f"GET connections/{quote(connection['name'])}/sessions")
    equal(case.get("vhosts/$/connections?protocol=mqtt"), [])


def test_users_close_only_their_own_connections(case: Case) -> None:
    owner, other, monitor = case.user("a", "management"), case.user("b", "management"), case.user("m", "monitoring")
    channel = case.channel(0, "a")
    path = f"connections/{quote(owner.names('connections')[0])}"
    other.expect(401, f"GET {path}")
    equal(other.get("connections/username/$-a") + other.get("vhosts/$/channels"), [])
    monitor.get(path)
    monitor.expect(401, f"DELETE {path}")
    monitor.expect(401, "DELETE connections/username/$-a")
    owner.expect(204, f"DELETE {path}", x_reason="bye")
    with TestCase().assertRaisesRegex(ConnectionClosedByBroker, "320.*bye"):
        channel.connection.sleep(30)
    channel = case.channel(0, "a")
    case.on(1).expect(204, "DELETE connections/username/$-a")
    with TestCase().assertRaises(ConnectionClosedByBroker):
        channel.connection.sleep(30)


def test_amqp10_links(case: Case) -> None:
    case.queue("q")
    with closing(
        BlockingConnection(f"127.0.0.1:{case.nodes[1]['amqp']}", virtual_host=f"vhost:{case.vhost}")
    ) as client:
        client.create_sender("/queues/q", name="in").send(Message(body="m"))
        receiver = client.create_receiver("/queues/q", name="out")
        receiver.receive()
        path = f"connections/{quote(case.names('vhosts/$/connections')[0])}/sessions"
        becomes(lambda: [session["outgoing_unsettled_deliveries"] for session in case.get(path)], [1])
        has(case.get("vhosts/$/connections")[0], protocol="AMQP 1-0")
        (session,) = case.get(path)
        has(session["incoming_links"][0], link_name="in", target_address="/queues/q", delivery_count=1)
        has(session["outgoing_links"][0], link_name="out", queue_name="q")
        counts = "queues/$/q?columns=message_stats.publish,message_stats.deliver"
        becomes(lambda: case.get(counts), {"message_stats": {"publish": 1, "deliver": 1}})
        has(case.get("consumers/$")[0], arguments={})
        receiver.close()

        case.queue("s", "stream")
        kind = symbol("amqp:application-properties-filter")
        receiver = client.create_receiver("/queues/s", options=Filter({symbol("f"): Described(kind, {"n": 1})}))
        listed = [{"name": "f", "descriptor": kind, "value": [{"key": "n", "value": 1}]}]
        becomes(lambda: [link["filter"] for link in case.get(path)[0]["outgoing_links"]], [listed])
        client.create_sender("/exchanges/amq.direct").send(Message(body="m"), error_states=[])
        becomes(lambda: case.get("vhosts/$")["message_stats"].get("return_unroutable"), 1)
        receiver.close()


def test_a_link_that_timed_out(case: Case) -> None:
    case.queue("q", "quorum")
    case.publish("q")
    raw = Raw(case.nodes[0]["amqp"])
    with raw.socket:
        raw.login(case.vhost)
        raw.begin()
        raw.receiver("/queues/q", 1, name="late", properties={symbol("rabbitmq:consumer-timeout"): 100})
        raw.receiver("/queues/q", name="idle")
        path = f"connections/{quote(case.names('vhosts/$/connections')[0])}/sessions"

        def timed_out() -> dict[str, bool]:
            links = [link for session in case.get(path) for link in session["outgoing_links"]]
            return {link["link_name"]: link["consumer_timeout"] for link in links}

        becomes(timed_out, {"late": True, "idle": False})
        raw.settle(0, outcome="released")
        raw.echo()
        becomes(timed_out, {"late": False, "idle": False})
