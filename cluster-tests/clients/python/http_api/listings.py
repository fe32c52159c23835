"""Paging, sorting and statistics."""

import gzip
import json
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from urllib.parse import quote

from .case import Case, becomes, equal, has


def test_pages_filters_and_columns(case: Case) -> None:
    has(case.get("queues/$?page=1"), items=[], page_count=0)
    long = "a" * 250 + "b"
    for node, name in enumerate([long, "Orders-1", "orders-2"]):
        case.queue(name, node=case.nodes[node]["name"])
    case.publish("Orders-1")
    items = [{"name": "orders-2", "messages": 0}, {"name": long, "messages": 0}]
    counts = {"filtered_count": 3, "item_count": 2, "page": 1, "page_count": 2, "page_size": 2, "total_count": 3}
    equal(
        case.get("queues/$?page=1&page_size=2&columns=name,messages&sort=name&sort_reverse=true"),
        {**counts, "items": items},
    )
    for key in ["messages", "message_stats.publish"]:
        equal(case.names(f"queues/$?page=3&page_size=1&sort={key}"), ["Orders-1"])
    equal(case.names("queues/$?sort=node"), [long, "Orders-1", "orders-2"])
    has(case.expect(400, "GET queues/$?page=9"), error="page_out_of_range")
    equal(case.names("queues/$?page=1&name=."), [])
    for pattern, found in [("^orders-(?!2)[0-9]+$", ["Orders-1"]), ("(a+)+$", []), (r"(a+)+\1(?=c)", [])]:
        equal(case.names(f"queues/$?page=1&use_regex=true&name={quote(pattern)}"), found)
    equal(case.get("queues/$/Orders-1?columns=message_stats.publish"), {"message_stats": {"publish": 1}})
    assert "messages" not in case.get("queues/$?disable_stats=true")[0]
    has(case.get("queues/$?disable_stats=true&enable_queue_totals=true")[0], messages=1)
    equal(len(json.loads(gzip.decompress(case.send("GET", "queues/$", accept_encoding="gzip").body))), 3)


def test_counts_add_up_over_nodes(case: Case) -> None:
    started = time.time() - 60  # A late sample has the time at which it was due.
    case.queue("q", "quorum")
    for node in range(3):
        channel = case.channel(node)
        channel.queue_declare("q", passive=True)
        channel.confirm_delivery()
        for key in ["q", "q", "q", "nowhere"]:
            channel.basic_publish("", key, b"m")
    becomes(lambda: case.get("vhosts/$")["message_stats"]["confirm"], 12)
    has(case.get("queues/$/q"), messages=9, messages_ready=9, message_bytes=9)
    channel.basic_reject(channel.basic_get("q")[0].delivery_tag)
    channel.basic_get("q", auto_ack=True)
    channel.basic_qos(prefetch_count=1)
    channel.basic_ack(next(channel.consume("q"))[0].delivery_tag)
    becomes(lambda: case.get("queues/$/q")["message_stats"]["deliver"], 2)
    has(case.get("queues/$/q")["message_stats"], publish=9, get=1, get_no_ack=1, redeliver=1, ack=1, deliver_get=4)
    has(case.get("exchanges/$/amq.default")["message_stats"], publish_in=12, publish_out=9)
    equal([row["message_stats"]["publish"] for row in case.get("vhosts/$/channels")], [4, 4, 4])
    overview = case.user("m", "management").get("overview")
    has(overview["message_stats"], publish=12, confirm=12, drop_unroutable=3)
    has(overview["queue_totals"], messages=7, messages_unacknowledged=1)
    has(overview["object_totals"], queues=1, consumers=1, exchanges=len(case.get("exchanges/$")))
    case.queue("unused", "classic")
    case.queue("unused-single", "single")

    def history() -> list[int]:
        queue = case.get("queues/$/q?lengths_age=600&lengths_incr=5&msg_rates_age=600&msg_rates_incr=5")
        details = [queue["messages_details"], queue["message_stats"]["publish_details"]]
        return [series["samples"][at]["sample"] for series in details for at in (0, 120)]

    becomes(history, [7, 0, 9, 0])
    for queue in ["q", "unused", "unused-single"]:
        becomes(lambda queue=queue: "idle_since" in case.get(f"queues/$/{queue}"), True)
        assert started <= datetime.fromisoformat(case.get(f"queues/$/{queue}")["idle_since"]).timestamp() <= time.time()
    case.expect(204, "DELETE reset")
    equal(history()[2:], [9, 9])
    becomes(lambda: case.publish("q") and case.get("vhosts/$")["message_stats"]["publish_details"]["rate"] > 0, True)


def test_name_filters_take_pcre(case: Case) -> None:
    for name in ["tasks-a.1", "tasksé"]:
        case.queue(quote(name))
    for pattern, name in [(r"^tasks[\w-.]+$", "tasks-a.1"), (r"^\w+$", "tasksé")]:
        equal(case.names(f"queues/$?page=1&use_regex=true&name={quote(pattern)}"), [name])


def test_listing_wakes_no_group(case: Case) -> None:
    case.queue("sleeper", "quorum")

    def asleep() -> list[bool]:
        return [
            row["hibernating"] for node in range(3) for row in case.on(node).get("raft") if row["vhost"] == case.vhost
        ]

    def asleep_after_listing() -> list[bool]:
        for path in ["queues", "queues/$/sleeper", "queues/$/sleeper/peek", "overview", "consumers", "cluster"]:
            case.on(1).get(path)
        return asleep()

    becomes(asleep_after_listing, [True] * 3)
    equal(
        len(
            {
                row["digest"]
                for node in range(3)
                for row in case.on(node).get("raft?digest=true")
                if row["vhost"] == case.vhost
            }
        ),
        1,
    )


def test_capacity_and_the_first_timestamp(case: Case) -> None:
    for kind in ["single", "classic", "quorum"]:
        path, channel = f"queues/$/{kind}", case.channel()
        case.queue(kind, kind)
        becomes(lambda path=path: case.get(path).get("consumer_capacity"), 0)
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume(kind, print)
        becomes(lambda path=path: case.get(path)["consumer_capacity"], 1)
        for timestamp in [5, 6, 7]:
            case.publish(kind, timestamp=timestamp)
        becomes(lambda path=path: case.on(1).get(path)["head_message_timestamp"], 6)
        assert case.get(path)["consumer_utilisation"] < 1

    for query in ["", "?columns=name,head_message_timestamp", "?sort=head_message_timestamp"]:
        path = f"queues/${query}"
        becomes(lambda path=path: [queue.get("head_message_timestamp") for queue in case.on(1).get(path)], [6] * 3)
    becomes(lambda: case.ctl(1, "list_queues", "-s", "-p", case.vhost, "head_message_timestamp").split(), ["6"] * 3)


def test_raft_shows_the_log_and_the_members(case: Case) -> None:
    def group() -> dict:
        return next(row for row in case.get("raft") if row["vhost"] == case.vhost)

    case.queue("q", "quorum")
    case.publish("q", "m" * 10_000)
    becomes(lambda: group()["log_bytes"] // 10_000, 1)
    becomes(lambda: sorted(member["state"] for member in group()["members"]), ["follower", "follower", "leader"])


def test_lists_have_no_nulls_which_rabbitmqadmin_cannot_print(case: Case) -> None:
    for kind in ["single", "classic", "quorum", "stream"]:
        case.queue(kind, kind)
    items = case.get("queues/$") + case.get("exchanges/$")
    equal([(item["name"], key) for item in items for key, value in item.items() if value is None], [])
    equal(case.get("queues/$/classic")["policy"], None)
    equal(case.get("queues/$?columns=policy")[0], {"policy": None})


def test_large_listings_at_once_are_all_served(case: Case) -> None:
    queues = [{"name": f"q{n}", "durable": True, "auto_delete": False, "arguments": {}} for n in range(200)]
    case.expect(204, "POST definitions/$", {"queues": queues})
    with ThreadPoolExecutor(12) as pool:
        equal([len(names) for names in pool.map(case.names, ["queues/$"] * 12)], [200] * 12)

    def charged() -> list[int]:
        budget = json.loads(case.ctl(0, "memory_breakdown", "--formatter", "json"))["budget"]
        return [budget[name]["used"] for name in ("listings", "replies")]

    becomes(charged, [0, 0])
    case.expect(204, "DELETE vhosts/$")
