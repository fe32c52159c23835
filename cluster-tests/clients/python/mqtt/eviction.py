"""Long-absent sessions, on a node that protects a session for one second."""

from mqtt.case import Case, becomes, equal

EVICTED = "warren_mqtt_sessions_evicted_total"


def leave(case: Case, client_id: str, topic: str = "t") -> None:
    raw = case.session(client_id, version=4)
    raw.subscribe(topic)
    raw.disconnect()


def test_those_away_longest_give_up_their_part_of_the_queue_limit(case: Case) -> None:
    before = case.metric(EVICTED)
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-queues": 6}')
    connected = case.session("connected", version=4)
    connected.subscribe("t")
    for client_id in "abc":
        leave(case, client_id)
    becomes(lambda: "take 100 % of their share of max-queues" in case.ctl("cluster_status"), True)
    for client_id in "de":
        leave(case, client_id)
    case.paho().publish("t", "kept")

    becomes(lambda: sorted(case.queues()), [f"mqtt-subscription-{name}qos1" for name in ["connected", "c", "d", "e"]])
    becomes(lambda: case.metric(EVICTED) - before, 2)
    assert "has evicted long-absent MQTT sessions" in case.ctl("cluster_status")
    returned = case.session("c", version=4)
    equal((returned.present, returned.message().payload, case.session("a", version=4).present), (True, b"kept", False))


def test_they_make_room_when_present_clients_need_more_than_half_of_the_queue_limit(case: Case) -> None:
    case.ctl("set_vhost_limits", "-p", case.vhost, '{"max-queues": 6}')
    for client_id in "abc":
        leave(case, client_id)
    for number in range(4):
        becomes(lambda: len(case.queues()) < 6, True)
        case.session(f"present{number}", version=4).subscribe("t")
    names = ["c", *(f"present{number}" for number in range(4))]
    becomes(lambda: sorted(case.queues()), [f"mqtt-subscription-{name}qos1" for name in names])


def test_an_abandoned_backlog_goes_when_it_exceeds_its_share_of_the_disk(case: Case) -> None:
    body = bytes(1 << 20)
    messages = case.metric("rabbitmq_disk_space_available_bytes") // 2 // len(body)
    leave(case, "quiet", "other")
    leave(case, "own")
    for client_id in ["member1", "member2"]:
        leave(case, client_id, "$share/abandoned/t")
    leave(case, "absent", "$share/attended/t")
    case.session("present", ReceiveMaximum=1).subscribe("$share/attended/t")

    # The three queues share each body.
    publisher = case.paho()
    for number in range(messages):
        publisher.publish("t", b"%d" % number + body)
    becomes(lambda: sorted(case.queues()), ["mqtt-shared-attended/t", "mqtt-subscription-quietqos1"])
    equal([case.session(name, version=4).present for name in ["quiet", "absent", "own"]], [True, True, False])
