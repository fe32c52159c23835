"""Every column that a listing accepts has a value for some object, or the manual says when it has none.

The commands and their columns come from the help, so a new column fails here until an object below fills it in.
"""

import json
import re
import socket
import ssl
import struct
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pika
from harness.ctl import run_ctl
from mqtt.case import Paho
from mqtt.raw import properties
from paho.mqtt.packettypes import PacketTypes
from proton.utils import BlockingConnection
from streams import frames

from .case import Case, becomes, equal, has

MANUAL = Path(__file__).parents[4] / "docs/reference/commands.md"
STORE_OFFSET = 10
OTHER_LISTINGS = ["certificates", "federation_status", "shovel_status"]
ARGUMENTS = {
    "list_attention": ["--unacked-for", "1"],
    "list_node_auth_attempt_stats": ["--by-source"],
    "list_stream_group_consumers": ["--stream", "q", "--reference", "group"],
    "list_stream_tracking": ["q"],
    "list_user_permissions": ["guest"],
    "list_user_topic_permissions": ["guest"],
}
# These have rows only while data moves between nodes or is damaged, or a queue hangs.
WITHOUT_ROWS = {"list_lost_segments", "list_moves", "list_quarantined", "list_unresponsive_queues"}


def documented_as_empty(command: str) -> set[str]:
    section = MANUAL.read_text().split("## Empty columns")[1].split("\n## ")[0]
    rows = [line.split("|") for line in section.splitlines() if line.startswith("| `")]
    return {column for row in rows if f"`{command}`" in row[1] for column in re.findall(r"`(\w+)`", row[2])}


def help_text(case: Case, *command: str) -> str:
    return run_ctl(case.nodes[0]["warren"], "ctl", "help", *command).stdout


def empty_columns(case: Case, command: str, columns: list[str]) -> set[str]:
    output = case.ctl(0, command, "-p", case.vhost, *ARGUMENTS.get(command, []), *columns, "--formatter", "json")
    rows = json.loads(output)
    return {column for column in columns if all(row.get(column) in (None, "") for row in rows)}


def add_definitions(case: Case) -> None:
    for path, body in [
        ("vhosts/$", {"description": "columns"}),
        ("vhost-limits/$/max-bytes", {"value": 1 << 30}),
        ("topic-permissions/$/guest", {"exchange": "amq.topic", "read": ".*", "write": ".*"}),
        ("policies/$/mirror", {"pattern": "^mirrored$", "definition": {"ha-mode": "all"}}),
        ("operator-policies/$/limit", {"pattern": "^classic$", "definition": {"max-length": 100}}),
        ("exchanges/$/later", {"type": "x-delayed-message", "arguments": {"x-delayed-type": "direct"}}),
        ("exchanges/$/federated", {"type": "direct"}),
    ]:
        assert case.send("PUT", path, body).status < 300, path
    for name in ["classic", "mirrored", "federated", "from", "to"]:
        case.queue(name)
    case.queue("q", "stream")
    retries = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000}
    case.queue("quorum", arguments={"x-queue-type": "quorum", "x-single-active-consumer": True, **retries})


def add_forwarding(case: Case) -> None:
    """Shovels between all kinds of ends, and links of both kinds. One of each fails, for want of an object."""
    uri = f"amqp:///{case.vhost}"
    ends = [
        ({"queue": "from"}, {"queue": "to"}),
        ({"exchange": "amq.direct", "exchange-key": "a"}, {"exchange": "amq.direct", "exchange-key": "b"}),
        ({"protocol": "amqp10", "address": "/queues/from"}, {"protocol": "amqp10", "address": "/queues/to"}),
        ({"queue": "absent", "predeclared": True}, {"queue": "to"}),
    ]
    for number, (source, destination) in enumerate(ends):
        value = {f"src-{key}": item for key, item in {"uri": uri, **source}.items()}
        value |= {f"dest-{key}": item for key, item in {"uri": uri, **destination}.items()}
        case.expect(201, f"PUT parameters/shovel/$/{number}", {"value": value})

    for name, upstream in [("up", "amqp:///%2F"), ("down", f"amqp://127.0.0.1:{case.nodes[0]['amqp']}/absent")]:
        case.expect(201, f"PUT parameters/federation-upstream/$/{name}", {"value": {"uri": upstream}})
    case.expect(201, "PUT policies/$/links", {"pattern": "^federated$", "definition": {"federation-upstream-set": "all"}})


def add_amqp_clients(case: Case, stack: ExitStack, tls: ssl.SSLContext) -> None:
    node = case.nodes[0]
    options = pika.SSLOptions(tls, "localhost")
    parameters = pika.ConnectionParameters("127.0.0.1", node["amqps"], case.vhost, ssl_options=options, heartbeat=0)
    parameters.client_properties = {"connection_name": "columns"}
    channel = stack.enter_context(pika.BlockingConnection(parameters)).channel()
    channel.queue_declare("own", exclusive=True)
    channel.basic_qos(prefetch_count=1)
    for queue in ["classic", "classic", "quorum", "q"]:
        case.publish(queue, timestamp=5, delivery_mode=2)
    case.expect(201, "POST queues/$/mirrored/jobs", {"action": "move", "to": "to", "dry_run": True})
    channel.basic_consume("classic", lambda *_: None, exclusive=True)
    channel.basic_reject(next(channel.consume("quorum"))[0].delivery_tag)
    stack.callback(BlockingConnection(f"amqp://guest:guest@127.0.0.1:{node['amqp']}").close)


def add_other_clients(case: Case, stack: ExitStack, tls: ssl.SSLContext) -> None:
    node = case.nodes[0]
    for listener, transport in [("mqtts", "tcp"), ("web_mqtts", "websockets")]:
        mqtt = Paho(listener, 5, False, transport)
        mqtt.client.tls_set_context(tls)
        mqtt.client.username_pw_set(f"{case.vhost}:guest", "guest")
        mqtt.client.connect("127.0.0.1", node[listener], properties=properties(PacketTypes.CONNECT, UserProperty=("a", "b")))
        mqtt.client.loop_start()
        stack.callback(mqtt.close)
        equal(mqtt.replies.get(timeout=60)[0], 0)
        mqtt.subscribe("t")

    stomp = tls.wrap_socket(socket.create_connection(("127.0.0.1", node["stomps"])), server_hostname="localhost")
    stack.enter_context(stomp)
    stomp.sendall(f"CONNECT\naccept-version:1.2\nhost:{case.vhost}\nlogin:guest\npasscode:guest\n\n\0".encode())
    stomp.sendall(b"SUBSCRIBE\nid:1\ndestination:/queue/stomp\n\n\0")

    stream = frames.Client(SimpleNamespace(enter_context=stack.enter_context, nodes=case.nodes, vhost=case.vhost), node=0)
    equal(stream.call(frames.DECLARE, b"\0" + frames.text("publisher") + frames.text("q")), 1)
    stream.send(STORE_OFFSET, frames.text("reader") + frames.text("q") + struct.pack(">Q", 0))
    equal(stream.join("group"), 1)


def check_consumers_name_their_connections(case: Case) -> None:
    for queue in ["q", "stomp", "mqtt-subscription-mqttsqos1"]:
        becomes(lambda queue=queue: len(case.get(f"queues/$/{queue}")["consumer_details"]), 1)
        details = case.get(f"queues/$/{queue}")["consumer_details"][0]["channel_details"]
        [connection] = [found for found in case.get("connections") if found["name"] == details["connection_name"]]
        has(details, name="", number=0, **{field: connection[field] for field in ["node", "user", "peer_host", "peer_port"]})


def test_every_column_has_a_value(case: Case) -> None:
    pki = case.nodes[0]["pki"]
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(f"{pki}/ca.pem")
    tls.load_cert_chain(f"{pki}/client.pem", f"{pki}/client.key")

    commands = {*re.findall(r"^  (list_\w+)", help_text(case), re.MULTILINE), *OTHER_LISTINGS} - WITHOUT_ROWS
    unfilled = {}
    for command in commands:
        if listed := re.search(r"^Columns: (.*)", help_text(case, command), re.MULTILINE):
            unfilled[command] = set(listed[1].split(", ")) - documented_as_empty(command)
    assert "consumer_capacity" in unfilled["list_queues"]

    def still_unfilled() -> dict[str, set[str]]:
        for command, columns in unfilled.items():
            unfilled[command] = columns and empty_columns(case, command, sorted(columns))
        return {command: columns for command, columns in unfilled.items() if columns}

    with ExitStack() as stack:
        add_definitions(case)
        add_forwarding(case)
        add_amqp_clients(case, stack, tls)
        add_other_clients(case, stack, tls)
        becomes(still_unfilled, {})
        check_consumers_name_their_connections(case)
