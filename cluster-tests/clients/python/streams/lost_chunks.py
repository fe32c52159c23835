"""A chunk that is corrupt on every replica."""

from pathlib import Path

from amqp10.case import Case, becomes, equal
from harness.ctl import run_ctl
from pika.exceptions import ChannelClosedByBroker
from proton.utils import LinkDetached

from streams.frames import DELIVER, UPDATE, Client
from streams.over_amqp091 import Reader
from streams.over_amqp10 import drain
from streams.over_rstream import rows

CHECKS = ["check_if_new_quorum_queue_replicas_have_finished_initial_sync", "check_if_node_is_quorum_critical"]


def passed_checks(case: Case) -> list[str]:
    return [name for name in CHECKS if run_ctl(case.nodes[1]["ctl"], name, status=None).returncode == 0]


def corrupt(case: Case, offset: int) -> None:
    """Changes a segment, which is recognised by the virtual host's name in its message."""
    marker = case.vhost.encode()
    files = [file for node in case.nodes for file in Path(node["files"]).glob(f"*/{offset:020}.segment")]
    files = [file for file in files if marker in file.read_bytes()]
    equal(len(files), len(case.nodes))
    for file in files:
        file.write_bytes(file.read_bytes().replace(marker, bytes(len(marker))))


def test_consumers_fail_until_the_segment_is_discarded(case: Case) -> None:
    case.queue(stream_max_segment_size_bytes=1000)
    for _ in range(4):
        case.channel.basic_publish("", "q", case.vhost.ljust(1000))
    becomes(lambda: [row["committed_offset"] for row in rows(case, "stream_status", "q")], [3, 3, 3])
    equal(rows(case, "discard_lost_segments", "q"), [])
    corrupt(case, 1)
    corrupt(case, 3)
    readers = [(3, lambda: Reader(case, offset=2).channel.start_consuming()), (1, lambda: drain(case.proton(), {}))]
    for offset, read in readers:
        try:
            outcome = read()
        except (ChannelClosedByBroker, LinkDetached) as error:
            outcome = error
        assert f"offset {offset} is missing or corrupt on every replica" in str(outcome), outcome
    client = Client(case)
    client.subscribe(10)
    client.expect(DELIVER)
    client.expect(UPDATE)
    equal(passed_checks(case), [])

    lost = [{"first_offset": offset, "last_offset": offset, "lost_offset": offset} for offset in (1, 3)]
    equal([rows(case, command, "q") for command in ("list_lost_segments", "discard_lost_segments")], [lost, lost])
    becomes(lambda: [row["missing_bytes"] for row in rows(case, "stream_status", "q")], [0, 0, 0])
    assert CHECKS[0] in passed_checks(case)
    equal([message.annotations["x-stream-offset"] for message in drain(case.proton(), {})[0]], [0, 2])
    case.channel.basic_publish("", "q", "new")
    case.ctl("delete_replica", "-p", case.vhost, "q", case.nodes[1]["name"])
    equal(Reader(case, offset=0).offsets(3), [0, 2, 4])
