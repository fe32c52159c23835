"""Durable subscriptions whose clients have left, on nodes with small disks."""

from harness import wait

from .case import Case, equal

MEASURED = 90


def test_health_warns_while_they_fill_the_disk_and_nothing_is_lost(case: Case) -> None:
    def is_reported() -> bool:
        return "abandoned_subscriptions" in case.ctl("cluster_status")

    gone = case.client()
    gone.subscribe("/topic/news", "1", durable="true")
    gone.close()
    # The bodies differ, since equal ones may be stored once.
    body = "x" * (1 << 20)
    messages = case.api("GET", "nodes")[0]["disk_free"] // 3 // len(body)
    case.client().send("/topic/news", *(f"{number}{body}" for number in range(messages)))
    wait.becomes(is_reported, True, MEASURED)

    # A subscriber that is only slow has not abandoned its queue.
    case.client().subscribe("/topic/news", "1", durable="true", ack="client", prefetch_count="1")
    wait.becomes(is_reported, False, MEASURED)
    equal([queue["messages"] for queue in case.queues().values()], [messages])
