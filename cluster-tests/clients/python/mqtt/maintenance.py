"""Node 2 is drained, stopped and started between the cases, which therefore use the default vhost."""

import os
import signal

from freezing import freeze

from mqtt.case import Case, becomes, equal


def test_before_the_stop_a_drain_disconnects_clients(case: Case) -> None:
    case.vhost = "/"
    observer, raw = case.session("observer", 0), case.session("c", 2, will={"WillDelayInterval": 2}, will_qos=2)
    observer.subscribe("will/c", options=2)
    observer.disconnect()
    case.ctl("drain", node=2)
    raw.closed(0x8B)


def test_during_the_stop_a_delayed_will_is_published(case: Case) -> None:
    case.vhost = "/"
    becomes(lambda: case.depth("mqtt-subscription-observerqos1") > 0, True)


def test_after_the_stop_it_is_not_repeated(case: Case) -> None:
    case.vhost = "/"
    # A CONNECT first does whatever is due in its session.
    equal(case.session("c", 2).present, True)
    observer = case.paho("observer", 2, persistent=True)
    observer.publish("will/c", "end", 2)
    equal(observer.payloads(2), ["c", "end"])


def test_after_the_stop_a_frozen_node_learns_of_a_takeover(case: Case) -> None:
    old, pid = case.raw("c", node=2), case.nodes[2]["pid"]
    freeze(pid)
    try:
        # This waits until the node counts as down, so that the next claim is not sent to it.
        case.raw(node=0)
        new = case.raw("c", node=0)
    finally:
        os.kill(pid, signal.SIGCONT)
    old.closed(0x8E)
    new.ping()
