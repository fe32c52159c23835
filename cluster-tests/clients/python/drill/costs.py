"""A small drill, which counts bytes and no time."""

import pytest

from drill.nodes import warren
from drill.steps import MB, Drill, Sizes, wait_for

SIZES = Sizes(backlog_mb=96, queues=3, message_bytes=65_536, mb_per_second=1, missed_mb=2)
BACKLOG = SIZES.backlog_mb * MB
SETTINGS = ["memory_budget = 256MiB", "collect_statistics_interval = 1000"]
# The queues' indexes, the metadata, and what was on its way when a node stopped.
INDEXES = 4 * MB
# A segment of the log under this budget, which a node may flush at another time than its peers, and its reserve.
SEGMENT = 48 * MB


@pytest.fixture
def drill(pytestconfig, tmp_path):
    with warren(pytestconfig.option.warren, tmp_path, pytestconfig.option.port, *SETTINGS) as nodes:
        yield Drill(nodes, SIZES)


def received_bytes(node):
    """From its peers, since it started."""

    def sample():
        links = node.api("GET", f"nodes/{node.name}", status=200).get("cluster_links", [])
        return sum(link.get("stats", {}).get("recv_bytes", 0) for link in links)

    stale = sample()
    wait_for("the next sample", lambda: sample() > stale)
    return sample()


def test_catching_up_costs_what_was_missed(drill):
    drill.begin()
    assert all(node.written_bytes() >= BACKLOG for node in drill.nodes), "the file system does not count writes"

    for node in drill.nodes:
        others = [other for other in drill.nodes if other is not node]
        confirmed = drill.confirmed_bytes()
        before = {each: each.written_bytes() for each in drill.nodes}
        drill.take_down(node)
        # In a longer outage the leaders would take snapshots by themselves.
        others[0].run("queues", "force_checkpoint")
        drill.bring_back(node)

        received = received_bytes(node)
        written = {each: each.written_bytes() - before[each] for each in drill.nodes}
        missed = drill.confirmed_bytes() - confirmed
        print(f"{node.name}: missed {missed}, received {received}; the nodes wrote {list(written.values())}")
        assert 0 < received <= 1.5 * missed + INDEXES
        assert written[node] - max(written[other] for other in others) <= 1.5 * missed + SEGMENT

    lost = drill.nodes[-1]
    confirmed = drill.confirmed_bytes()
    drill.replace(lost)
    received = received_bytes(lost)
    print(f"its replacement received {received}; the peak of disk use was {drill.peak_disk_bytes}")
    assert BACKLOG <= received <= 1.5 * (BACKLOG + drill.confirmed_bytes() - confirmed) + INDEXES

    drill.end()
    assert BACKLOG <= drill.peak_disk_bytes <= 2 * drill.confirmed_bytes() + SEGMENT
