"""The values of metrics that name a queue, an exchange or a channel, and those of the disk."""

import re

from amqp10.case import Case, all_kinds, becomes, equal
from pika import BasicProperties

from .metrics import scrape, totals


def series(case: Case, family: str, name: str, label: str = "queue", node: int = 0) -> dict[str, float]:
    """One metric in the case's virtual host, by the value of one label."""
    page = scrape(case, f"/detailed?family={family}&vhost={case.vhost}", node)
    pattern = re.compile(rf'(?:rabbitmq_detailed|warren)_{name}\{{.*\b{label}="([^"]*)"')
    return {match[1]: value for sample, value in page.items() if (match := pattern.match(sample))}


def test_confirms_and_routes_count_for_their_exchange(case: Case) -> None:
    """There are more exchanges than a channel caches, and each is used again after it was evicted."""
    names = [f"x{number}" for number in range(70)]
    case.queue()
    for name in names:
        case.channel.exchange_declare(name, "fanout")
    for name in names[::23]:
        case.channel.queue_bind("q", name)
    for name in names * 2:
        case.channel.basic_publish(name, "", b"m")
    for family, metric, exchanges in [
        ("exchange_metrics", "exchange_messages_confirmed_total", names),
        ("channel_exchange_metrics", "channel_messages_confirmed_total", names),
        ("queue_exchange_metrics", "queue_exchange_messages_published_total", names[::23]),
        ("channel_queue_exchange_metrics", "queue_messages_published_total", names[::23]),
    ]:
        equal(series(case, family, metric, "exchange"), dict.fromkeys(exchanges, 2))
    case.channel.basic_get("q", auto_ack=True)
    becomes(lambda: series(case, "channel_queue_metrics", "channel_get_total"), {"q": 1})
    case.channel.exchange_delete("x69")
    assert not any('"x69"' in sample for sample in scrape(case, "/per-object"))


@all_kinds
def test_the_head_timestamp_follows_the_head(case: Case) -> None:
    case.queue()
    for timestamp in [11, 22, None]:
        case.channel.basic_publish("", "q", b"m", BasicProperties(timestamp=timestamp))
    for expected in [{"q": 11}, {"q": 22}, {}]:
        becomes(lambda: series(case, "queue_metrics", "queue_head_message_timestamp"), expected)
        case.channel.basic_get("q", auto_ack=True)


def test_every_store_adds_to_the_disk_counters(case: Case) -> None:
    size, names = 100_000, ["io_write_bytes_total", "io_write_time_seconds_total"]
    case.keep_one_copy("^single$")
    # Each replica of a stream writes to the log and to a segment.
    for kind, copies in [("single", 1), ("classic", 3), ("quorum", 3), ("stream", 6)]:
        case.queue(kind, queue_type="classic" if kind == "single" else kind)
        written, seconds = totals(case, names)
        case.channel.basic_publish("", kind, bytes(size), BasicProperties(delivery_mode=2))
        becomes(lambda least=written + copies * size: totals(case, names)[0] >= least, True)
        assert totals(case, names)[1] > seconds
    equal(series(case, "queue_metrics", "queue_disk_writes_total"), {"single": 1})


def test_each_quorum_queue_has_raft_metrics(case: Case) -> None:
    names = [
        'warren_raft_commit_seconds_count{database="queues"}',
        'warren_log_sync_seconds_sum{database="queues"}',
        'rabbitmq_raft_elections{ra_system="quorum_queues"}',
    ]
    before = scrape(case)
    case.queue(messages=3, queue_type="quorum")
    after = scrape(case)
    equal([name for name in names if after[name] <= before[name]], [])
    equal(list(series(case, "ra_metrics", "raft_commit_latency_seconds")), ["q"])
    assert series(case, "ra_metrics", "raft_num_segments")["q"] >= 1
    becomes(lambda: series(case, "ra_metrics", "raft_live_bytes", node=1), {"q": 3})
    case.channel.basic_publish("", "q", b"", BasicProperties(headers={"padding": "x" * 50_000}))
    becomes(lambda: series(case, "ra_metrics", "raft_log_bytes", node=1)["q"] > 50_000, True)

    def awake_after_scraping() -> float:
        scrape(case, "/per-object")
        return scrape(case)['warren_raft_groups_awake{database="queues"}']

    becomes(awake_after_scraping, 0)
