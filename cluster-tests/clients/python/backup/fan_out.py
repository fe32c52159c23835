"""A large message in many queues, whose body each node stores once."""

from contextlib import suppress
from pathlib import Path

from backup.site import Site

PREFIX = "agent-"
QUEUES = {f"{PREFIX}{kind}-{number}": kind for kind in ("classic", "quorum") for number in range(12)}
MARK, REPEATS = b"<shared by many>", 1000
# The log and the local store each have the body. It may be in an old and a new file of either.
MOST_COPIES = 6


def fill(site: Site) -> None:
    site.channel.exchange_declare("agents", "fanout", durable=True)
    for queue, kind in QUEUES.items():
        site.channel.queue_bind(site.declare(queue, kind), "agents")
    site.publish("", [MARK * REPEATS], "agents")


def check(site: Site) -> None:
    for queue in QUEUES:
        assert site.depth(queue) == 1, queue
    for node in site.nodes:
        marks = 0
        for path in filter(Path.is_file, Path(node["data"]).rglob("*")):
            # The node deletes files meanwhile.
            with suppress(FileNotFoundError):
                marks += path.read_bytes().count(MARK)
        assert marks <= MOST_COPIES * REPEATS, f"{node['name']} stores the body {marks / REPEATS:.0f} times"
    for queue in QUEUES:
        assert site.channel.basic_get(queue, auto_ack=True)[2] == MARK * REPEATS, queue
