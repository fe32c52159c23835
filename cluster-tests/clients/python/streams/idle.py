"""What streams cost while nobody uses them."""

import os
import sys
import time
from pathlib import Path

from amqp10.case import Case

STREAMS, SECONDS = 1000, 15


def usage(case: Case) -> list[tuple[float, int]]:
    """Each node's processor seconds and resident bytes."""
    stats = [Path(f"/proc/{node['pid']}/stat").read_text().rpartition(")")[2].split() for node in case.nodes]
    ticks, page = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE")
    return [((int(stat[11]) + int(stat[12])) / ticks, int(stat[21]) * page) for stat in stats]


def test_idle_streams(case: Case) -> None:
    empty = usage(case)
    for number in range(STREAMS):
        case.queue(f"s{number}", messages=1)
    time.sleep(SECONDS)
    settled = usage(case)
    time.sleep(SECONDS)
    for (_, base), (before, _), (after, resident) in zip(empty, settled, usage(case), strict=True):
        share, each = (after - before) / SECONDS, (resident - base) // STREAMS
        print(f"{share:.1%} of a core, {each} bytes per stream", file=sys.stderr)
        assert share < 0.05
        assert each < 1_000_000
