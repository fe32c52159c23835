"""The commands for groups of single active consumers. The last test kills a node."""

import json
import os
import signal
import struct

from amqp10.case import Case, becomes, equal

from streams.frames import Client, text

STORE_OFFSET, CONSUMER_UPDATE = 10, 26
GROUP = ["--stream", "q", "--reference", "app"]


def rows(case: Case, *arguments: str) -> list[dict]:
    return json.loads(case.ctl(*arguments, "-p", case.vhost, "--formatter", "json", node=0))


def states(case: Case) -> list[str]:
    return sorted(row["state"] for row in rows(case, "list_stream_group_consumers", *GROUP))


def test_a_stored_offset_is_reset(case: Case) -> None:
    case.queue()
    Client(case).send(STORE_OFFSET, text("app") + text("q") + struct.pack(">Q", 5))
    becomes(lambda: [row["tracking_value"] for row in rows(case, "list_stream_tracking", "q")], [5])
    case.ctl("reset_offset", "-p", case.vhost, *GROUP)
    equal(rows(case, "list_stream_tracking", "q"), [{"type": "offset", "name": "app", "tracking_value": 0}])


def test_a_group_need_not_wait_for_a_lost_node(case: Case) -> None:
    case.queue()
    active, waiting, alone = Client(case, node=2), Client(case), Client(case)
    equal([active.join("app"), waiting.join("app"), alone.subscribe(1)], [1, 1, 1])
    active.expect(CONSUMER_UPDATE)
    expected = {"stream": "q", "reference": "app", "partition_index": -1, "consumers": 2}
    equal(rows(case, "list_stream_consumer_groups"), [expected])
    equal(states(case), ["active (connected)", "waiting (connected)"])
    other_active, other_waiting = Client(case, node=2), Client(case)
    equal([other_active.join("other"), other_waiting.join("other")], [1, 1])
    other_active.expect(CONSUMER_UPDATE)

    # A silent node's consumer keeps its turn, unless an operator takes it away.
    os.kill(case.nodes[2]["pid"], signal.SIGSTOP)
    becomes(lambda: len(rows(case, "cluster_status")["running_nodes"]), 2)
    equal(states(case), ["waiting (connected)"])
    equal(case.ctl("activate_stream_consumer", "-p", case.vhost, *GROUP, node=0), "OK\n")
    equal(waiting.expect(CONSUMER_UPDATE)[-1], 1)

    os.kill(case.nodes[2]["pid"], signal.SIGKILL)
    equal(other_waiting.expect(CONSUMER_UPDATE)[-1], 1)
