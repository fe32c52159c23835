"""Nodes that are frozen, and go on as if nothing had happened."""

import contextlib
import os
import signal
import socket
import time
from collections.abc import Iterator

from freezing import freeze

from mqtt.case import Case, becomes, equal
from mqtt.raw import PUBACK, PUBREC


@contextlib.contextmanager
def frozen(case: Case, *nodes: int) -> Iterator[None]:
    for node in nodes:
        freeze(case.nodes[node]["pid"])
    try:
        yield
    finally:
        for node in nodes:
            os.kill(case.nodes[node]["pid"], signal.SIGCONT)


def test_a_redelivered_qos_2_message_is_kept_until_its_pubrec(case: Case) -> None:
    queues = {"own": "mqtt-subscription-ownqos1", "member": "mqtt-shared-g/member"}
    publisher, clients, sent = case.paho(node=0), {}, {}
    for name, topic in [("own", "own"), ("member", "$share/g/member")]:
        case.session(name, 0).subscribe(topic, options=2)
        clients[name] = case.session(name, 2)
        publisher.publish(name, "first", 2)
        sent[name] = [clients[name].message()]
    equal([case.depth(queue) for queue in queues.values()], [0, 0])
    with frozen(case, 2):
        becomes(lambda: [case.depth(queue) for queue in queues.values()], [1, 1])
    for name, client in clients.items():
        # It follows the redelivery.
        publisher.publish(name, "second", 2)
        sent[name].append(client.message())
        resumed = case.session(name, 1)
        equal([resumed.message() for _ in sent[name]], [message._replace(dup=True) for message in sent[name]])


def test_a_pause_loses_no_message(case: Case) -> None:
    publisher, subscribers = case.raw(node=0, version=4), [case.raw(node=2), case.raw(node=2)]
    for qos, subscriber in enumerate(subscribers):
        subscriber.subscribe("t", options=qos)
    payloads = [b"%d" % number for number in range(8)]
    with frozen(case, 2):
        for packet_id, payload in enumerate(payloads, 1):
            publisher.publish("t", payload, 1, packet_id)
            time.sleep(0.4)
    for payload in payloads:
        publisher.expect(PUBACK)
        equal([subscriber.message().payload for subscriber in subscribers], [payload] * 2)


def test_a_replaced_connection_changes_nothing(case: Case) -> None:
    observer, names = case.raw(node=0), ["silent", "closed", "late", "left"]
    observer.subscribe("will/+", options=0)
    old = {name: case.raw(name, 2, version=4, will={}) for name in [*names, "lost"]}
    with frozen(case, 2):
        old["late"].publish("will/late", b"outdated", retain=True)
        for name in ["closed", "left"]:
            old[name].socket.shutdown(socket.SHUT_WR)
        for name in names:
            new = case.raw(name, 0, will=None if name == "late" else {})
            new.publish(f"will/{name}", b"online", 1, retain=True)
            new.expect(PUBACK)
        new.disconnect()
    for name in names:
        old[name].closed()
    # One that was not replaced keeps its will.
    old["lost"].close()
    expected = [(f"will/{name}", b"online") for name in names] + [("will/lost", b"lost")]
    equal([observer.message()[:2] for _ in expected], expected)
    observer.subscribe("will/+", options=0)
    equal(sorted(observer.message()[:2] for _ in expected), sorted(expected))
    returned = case.raw("silent", 2)
    returned.publish("will/silent", b"back", 1, retain=True)
    equal(returned.expect(PUBACK), b"\0\1")


def test_clean_clients_work_without_a_majority(case: Case) -> None:
    observer, subscriber, member = case.raw(node=0), case.raw("subscriber", 0, will={}), case.raw("member", 0)
    observer.subscribe("t", options=0)
    subscriber.subscribe("other")
    member.subscribe("$share/g/other")
    persistent = case.session("persistent", 0)
    persistent.subscribe("other")
    with frozen(case, 1, 2):
        subscriber.close()
        clients = [case.raw(name, 0) for name in ["subscriber", "member", "persistent"]]
        # So many that the case would hang for ten minutes if each waited for the store.
        for client in clients * 20:
            client.publish("t", b"live", retain=True)
            equal(observer.message().payload, b"live")
            client.publish("t", b"rejected", 2, retain=True)
            equal(client.expect(PUBREC)[2], 0x83)
    equal(clients[0].subscribe("other", options=0), [0])
    becomes(lambda: [name for name in case.queues() if "other" in name or name.endswith("qos1")], [])
    equal(case.session("persistent", 0).present, False)


def test_a_crash_loses_no_wills(case: Case) -> None:
    """It kills a node, so it comes last."""
    observers = {qos: case.paho() for qos in [1, 2]}
    for qos, observer in observers.items():
        observer.subscribe("will/+", qos)
    case.raw(node=2).subscribe("will/delayed")
    case.raw("connected", 0, will={})
    sessions = case.metric("warren_mqtt_sessions")
    delayed = case.session("delayed", 0, expiry=1, will={"WillDelayInterval": 1}, will_qos=2)
    # The will stays stored while its node waits for the frozen subscriber's queue.
    with frozen(case, 2):
        delayed.close()
        equal([observer.payloads(1) for observer in observers.values()], [["delayed"]] * 2)
        os.kill(case.nodes[0]["pid"], signal.SIGKILL)
    # The session ends once another node has published the will.
    deadline = time.monotonic() + 90
    while case.metric("warren_mqtt_sessions") > sessions:
        assert time.monotonic() < deadline, "the will is still stored"
        time.sleep(1)
    equal(observers[2].payloads(1), ["connected"])
    case.paho().publish("will/end", "end")
    assert sorted(iter(lambda: observers[1].get().payload, b"end")) in ([b"connected"], [b"connected", b"delayed"])
    equal(observers[2].payloads(1), ["end"])
