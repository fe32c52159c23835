"""Node 2 is drained, stopped and started between the cases, which therefore use the default vhost."""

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
