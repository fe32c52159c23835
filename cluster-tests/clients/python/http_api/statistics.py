"""Two nodes in the detailed rates mode, and a third without rates or statistics in lists. All sample every second."""

from urllib.parse import quote

from .case import Case, becomes, equal, has


def ends(items: list[dict], end: str, field: str, counter: str) -> list[tuple]:
    return sorted((item[end].get(field, ""), item["stats"][counter]) for item in items)


def test_traffic_is_broken_down_by_both_of_its_ends(case: Case) -> None:
    first, second = [node["name"] for node in case.nodes[:2]]
    case.queue("q")
    for node in range(2):
        channel = case.channel(node)
        channel.confirm_delivery()
        channel.queue_bind("q", "amq.direct")
        for exchange, key in [("", "q"), ("amq.direct", "q"), ("amq.direct", "q"), ("amq.direct", "nowhere")]:
            channel.basic_publish(exchange, key, b"m")
    channel.basic_get("q", auto_ack=True)
    becomes(lambda: ends(case.get("queues/$/q")["deliveries"], "channel_details", "node", "get_no_ack"), [(second, 1)])
    equal(ends(case.get("queues/$/q")["incoming"], "exchange", "name", "publish"), [("", 2), ("amq.direct", 4)])
    exchange = case.get("exchanges/$/amq.direct")
    has(exchange["message_stats"], publish_in=6, publish_out=4, confirm=6)
    equal(ends(exchange["incoming"], "channel_details", "node", "confirm"), [(first, 3), (second, 3)])
    equal(ends(exchange["outgoing"], "queue", "name", "publish"), [("q", 4)])
    equal(ends(case.get("exchanges/$/amq.default")["outgoing"], "queue", "name", "publish"), [("q", 2)])

    name = case.get("queues/$/q")["deliveries"][0]["channel_details"]["name"]
    shown = case.get(f"channels/{quote(name)}")
    equal(ends(shown["publishes"], "exchange", "name", "publish"), [("", 1), ("amq.direct", 3)])
    equal(ends(shown["deliveries"], "queue", "name", "deliver_get"), [("q", 1)])

    def has_rate() -> bool:
        channel.basic_publish("amq.direct", "q", b"m")
        return case.get("exchanges/$/amq.direct")["outgoing"][0]["stats"]["publish_details"]["rate"] > 0

    becomes(has_rate, True)
    channel.close()
    becomes(lambda: case.get("queues/$/q")["deliveries"], [])


def test_a_node_counts_what_it_writes_and_replicates(case: Case) -> None:
    first, second, third = [node["name"] for node in case.nodes]

    def counters() -> list[int]:
        leader, follower = case.get(f"nodes/{first}"), case.get(f"nodes/{second}")
        sent, received = leader["cluster_links"][0]["stats"], follower["cluster_links"][0]["stats"]
        return [leader["io_write_bytes"], follower["io_write_bytes"], sent["send_bytes"], received["recv_bytes"]]

    case.queue("q", "quorum")
    becomes(lambda: [link["name"] for link in case.get(f"nodes/{first}")["cluster_links"]], [second, third])
    before, size = counters(), 2_000_000
    case.publish("q", "m" * size)
    becomes(lambda: [new - old >= size for old, new in zip(before, counters(), strict=True)], [True] * 4)
    node = case.get(f"nodes/{first}")
    assert all(node[field] > 0 for field in ["io_sync_count", "io_sync_avg_time", "fd_used", "context_switches"]), node
    assert all(node[field] for field in ["contexts", "exchange_types", "auth_mechanisms"]), node
    assert node["cluster_links"][0]["sock_port"] in [listener["port"] for listener in node["listeners"]], node
    history = f"nodes/{first}?node_stats_age=60&node_stats_incr=5"
    becomes(lambda: any(point["sample"] for point in case.get(history)["io_sync_avg_time_details"]["samples"]), True)


def test_lists_have_owners_and_the_detailed_one_has_consumers(case: Case) -> None:
    channel = case.channel(1)
    channel.queue_declare("own", exclusive=True)
    channel.basic_qos(prefetch_count=7, global_qos=True)
    channel.basic_consume("own", print, consumer_tag="tag")
    retry = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 10, "x-delayed-retry-max": 20}
    case.queue("q", arguments={"x-queue-type": "quorum", **retry})
    case.publish("q", timestamp=77)
    becomes(lambda: case.get("vhosts/$/channels")[0]["global_prefetch_count"], 7)
    equal([case.get("queues/$")[0]["owner_pid_details"]["name"]], case.names("vhosts/$/connections"))
    own, quorum = [queue for queue in case.get("queues/detailed") if queue["vhost"] == case.vhost]
    assert "garbage_collection" not in own, own
    equal([consumer["consumer_tag"] for consumer in own["consumer_details"]], ["tag"])
    has(quorum, consumer_details=[], head_message_timestamp=77, delayed_retry={"type": "all", "min": 10, "max": 20})
    assert quorum["memory"] > 0 and quorum["message_bytes_ram"] == 0, quorum


def test_a_node_can_leave_statistics_out(case: Case) -> None:
    plain = case.on(2)
    plain.queue("q")
    plain.publish("q")
    has(plain.get("overview"), rates_mode="none", disable_stats=True, enable_queue_totals=True)
    has(plain.get("queues/$")[0], messages=1, messages_details=None, memory=None)
    has(plain.get("queues/$/q"), messages=1, message_stats=None)
    plain.expect(400, "GET consumers")
