"""Killed nodes. The cases use the default vhost, because the cluster is restarted between them."""

import os
import select
import signal
import time

from mqtt.case import Case, becomes, equal


def test_before_restart_a_killed_node_loses_and_repeats_nothing(case: Case) -> None:
    case.vhost = "/"
    subscriber, publisher = (case.paho(name, 0, 4, persistent=True) for name in ["s", "p"])
    subscriber.subscribe("t/+", 2)
    members = [case.paho(f"m{node}", node, 4, persistent=True) for node in range(2)]
    for member in members:
        member.subscribe("$share/g/t/2", 2)
    case.raw(node=0).subscribe("$share/g/unstored", options=0)
    stranded = case.raw()
    stranded.subscribe("$share/g/unstored", options=0)
    retainer = case.paho(node=0)
    for topic, seconds in [("retained", 3600), ("expired", 1)]:
        equal(retainer.publish(topic, "kept", retain=True, MessageExpiryInterval=seconds), 0x10)
    retainer.close()
    time.sleep(1)
    for name in ["returns", "vanishes"]:
        case.raw(name, 0).subscribe("old", options=0)
    for client in [subscriber, publisher, *members]:
        # As a load balancer would; paho's own setter refuses while connected.
        client.client._port = case.mqtt_port(1)
    sent = [str(number) for number in range(200)]
    for payload in sent:
        publisher.client.publish("t/1", payload, 1)
        publisher.client.publish("t/2", payload, 2)
    received = {"t/1": [], "t/2": []}
    while any(set(payloads) != set(sent) for payloads in received.values()):
        message = subscriber.get()
        received[message.topic].append(message.payload.decode())
        if sum(map(len, received.values())) == 30:
            os.kill(case.nodes[0]["pid"], signal.SIGKILL)
    equal(received["t/2"], sent)
    becomes(lambda: sum(member.messages.qsize() for member in members), len(sent))
    shared = [payload for member in members for payload in member.payloads(member.messages.qsize())]
    equal(sorted(shared, key=int), sent)

    # The transient group's queue has ended with its node. The remaining member stays connected and replaces it.
    prober = case.paho()
    becomes(lambda: prober.publish("unstored") == 0 and bool(select.select([stranded.socket], [], [], 1)[0]), True)
    equal(stranded.message().topic, "unstored")
    prober.close()
    # Further probes may still arrive, so read on until the node closes the connection.
    stranded.send(b"\xe0\0")
    stranded.input.read()
    unstored = case.raw()
    equal(unstored.subscribe("$share/g/unstored", options=0), [0])
    unstored.publish("unstored")
    unstored.message()
    unstored.disconnect()

    returned = case.raw("returns")
    returned.subscribe("new", "retained", options=0)
    equal(returned.message().payload, b"kept")
    returned.publish("old")
    returned.publish("new")
    equal(returned.message().topic, "new")
    for client in [subscriber, publisher, *members]:
        client.close()
    with_will = case.session("w", 2, will={"WillDelayInterval": 3})
    with_will.send(b"\xe0\1\4")
    with_will.closed()

    os.kill(case.nodes[2]["pid"], signal.SIGKILL)
    minority = case.paho()
    minority.client.publish("t/1", "unconfirmed", 1)
    case.session("s", reason=0x88)
    assert minority.replies.empty() or minority.replies.get() >= 0x80


def test_after_restart_sessions_wills_and_retained_messages_remain(case: Case) -> None:
    case.vhost = "/"
    names = ["mqtt-shared-g/t/2", *(f"mqtt-subscription-{name}qos1" for name in ["s", "m0", "m1"])]
    becomes(case.queues, dict.fromkeys(names, "quorum"))
    equal(case.session("s", 0).present, True)
    client = case.paho(node=0)
    for name in ["expired", "retained", "will/w"]:
        client.subscribe(name)
    kept = client.get()
    assert (kept.topic, kept.payload) == ("retained", b"kept") and kept.properties.MessageExpiryInterval < 3600
    equal(client.payloads(1), ["w"])
