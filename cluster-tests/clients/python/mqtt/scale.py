"""What many connections and messages cost a fresh node, and its metrics. WARREN_TEST_FULL_SIZE adds the long waits."""

import os
import resource
import time
from pathlib import Path

from harness.api import expect

from mqtt.case import Case, becomes, equal
from mqtt.raw import PUBACK, PUBREC, packet, text

FULL_SIZE = "WARREN_TEST_FULL_SIZE" in os.environ
ALLOCATED = 'warren_memory_bytes{kind="allocated"}'
# Bytes that a node allocates whatever its clients do.
SLACK = 4 << 20

resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)


def scrape(case: Case, *names: str) -> list[float]:
    page = expect(case.nodes[0]["extra"]["prometheus"], "GET", "/metrics", login="").text
    samples = dict(line.rpartition(" ")[::2] for line in page.splitlines())
    return [float(samples.get(name, 0)) for name in names]


def user_seconds(case: Case) -> float:
    return int(Path(f"/proc/{case.nodes[0]['pid']}/stat").read_text().split()[13]) / os.sysconf("SC_CLK_TCK")


def test_metrics_count_what_clients_do(case: Case) -> None:
    def expect(pattern: str, **counts: int) -> None:
        becomes(lambda: scrape(case, *map(pattern.format, counts)), list(counts.values()))

    equal(case.paho().publish("t", bytes(1000), retain=True), 0x10)
    expect('rabbitmq_global_messages_{}_total{{protocol="mqtt50"}}', received=1, unroutable_returned=1)
    case.session("c").subscribe("$share/g/a")
    raw = case.session("c")
    raw.publish("t", qos=2)
    raw.expect(PUBREC)
    expect("warren_mqtt_{}", connections=2, inflight_qos2=1, takeovers_total=1, sessions=1, shared_groups=1, retained_messages=1)
    assert 1000 < case.metric("warren_mqtt_retained_bytes") < 1100
    raw.send(packet(0xC1))
    expect('warren_mqtt_{}_total{{code="0x81"}}', violations=1)
    case.raw("c").disconnect()
    expect("warren_mqtt_{}", connections=1, inflight_qos2=0, sessions=0, shared_groups=0)


def test_a_connection_is_one_consumer_while_it_has_subscriptions(case: Case) -> None:
    client, consumers = case.paho(version=3, client_id="c"), 'rabbitmq_global_consumers{protocol="mqtt310"}'
    for qos in [0, 1]:
        client.subscribe(f"t/{qos}", qos)
    becomes(lambda: scrape(case, consumers), [1])
    client.client.unsubscribe(["t/0", "t/1"])
    becomes(lambda: scrape(case, consumers), [0])


def test_idle_subscribers_are_small_and_counted(case: Case) -> None:
    count, consumers = int(os.environ.get("WARREN_TEST_CONNECTIONS", "500")), 'rabbitmq_global_consumers{protocol="mqtt311"}'
    before = case.metric(ALLOCATED)
    clients = [case.raw(version=4) for _ in range(count)]
    becomes(lambda: case.metric(ALLOCATED) - before < count * 10_000 + SLACK, True)
    for first in range(0, count, 100):
        for number, raw in enumerate(clients[first:first + 100], first):
            raw.send(packet(0x82, b"\0\1" + text(f"t/{number}") + b"\0"))
        equal({raw.expect(0x90) for raw in clients[first:first + 100]}, {b"\0\1\0"})
    becomes(lambda: scrape(case, consumers), [count])
    becomes(lambda: case.metric(ALLOCATED) - before < count * 15_000 + SLACK, True)
    for raw in clients:
        raw.close()
    becomes(lambda: scrape(case, consumers), [0])
    becomes(case.queues, {})


def test_a_mass_disconnect_publishes_every_retained_will(case: Case) -> None:
    names, watcher = {f"device{number}" for number in range(300)}, case.paho()
    clients = [case.raw(name, version=4, will={}) for name in names]
    watcher.subscribe("will/+")
    for raw in clients:
        raw.close()
    equal(set(watcher.payloads(len(names))), names)
    watcher.subscribe("will/+")
    equal(set(watcher.payloads(len(names))), names)


def test_a_large_packet_in_small_writes_costs_linear_time_and_memory(case: Case) -> None:
    raw, size = case.raw(version=4), (16 << 20) - 16
    data, step = packet(0x32, text("t") + b"\0\1" + bytes(size)), 64 if FULL_SIZE else 1024
    memory, seconds = case.metric(ALLOCATED), user_seconds(case)
    *pieces, last = (data[at:at + step] for at in range(0, len(data), step))
    for piece in pieces:
        raw.send(piece)
    becomes(lambda: case.metric(ALLOCATED) - memory < 3 * size, True)
    raw.send(last)
    raw.expect(PUBACK)
    # Copying the packet for each write would take many times as long, even in an optimised build.
    assert not FULL_SIZE or user_seconds(case) - seconds < 10


def test_messages_stay_in_order_while_packet_identifiers_wrap(case: Case) -> None:
    subscriber, publisher = case.raw(version=4), case.raw(version=4)
    subscriber.subscribe("t")
    for first in range(0, 70_000 if FULL_SIZE else 1000, 500):
        batch = [(b"%d" % number, number % 65_535 + 1) for number in range(first, first + 500)]
        for payload, packet_id in batch:
            publisher.publish("t", payload, 1, packet_id)
        for payload, packet_id in batch:
            message = subscriber.message()
            equal((message.payload, message.id, publisher.expect(PUBACK)), (payload, packet_id, packet_id.to_bytes(2, "big")))
            subscriber.ack(PUBACK, message.id)


if FULL_SIZE:
    def test_silent_sockets_are_closed_and_an_idle_websocket_client_stays(case: Case) -> None:
        # It sends no PINGREQ in this time. With a keep alive of 0, paho cannot open a WebSocket.
        browser = case.paho(kind="web", keep_alive=3600)
        browser.subscribe("t")
        for raw in [case.socket() for _ in range(2000)]:
            raw.closed()
        time.sleep(150)
        case.raw().publish("t", b"still here")
        equal(browser.payloads(1), ["still here"])
