"""Messages out of a stopped node's directory, and out of its quarantine."""

import json
import zlib
from pathlib import Path

from scenario import get_within

from backup.site import KINDS, REFUSED, UNAVAILABLE, WAIT, Line, Site, parse, same


def test_queues_are_filled(site: Site) -> None:
    for kind in KINDS:
        queue = site.declare(f"saved-{kind}", kind)
        # A second queue shares the large body. The salvaged head must still have that body's id.
        site.publish(queue, ["consumed", "first", "large" * 200_000], headers={"CC": [site.declare(f"sharing-{kind}", kind)]})
        site.run("queues", "force_checkpoint")
        site.publish(queue, [f"doomed-{kind}"])
        site.publish(queue, ["last"])
        if kind != "stream":
            site.channel.basic_ack(get_within(site.channel, queue, WAIT)[0].delivery_tag)
            assert get_within(site.channel, queue, WAIT)
        (site.files / queue).write_text(json.dumps(site.export(queue)))
    site.run("messages", "salvage", site.nodes[0]["data"], status=UNAVAILABLE, says="running node")


def payloads(lines: list[Line]) -> list[str]:
    return [line["payload"][:5] for line in lines]


def test_a_stopped_node_is_salvaged(site: Site) -> None:
    data = Path(site.nodes[0]["data"])

    def checksums() -> dict[Path, int]:
        return {path: zlib.crc32(path.read_bytes()) for path in data.rglob("*") if path.is_file()}

    def salvage(kind: str, *words: str, status: int = 0, says: str = "") -> list[Line]:
        return parse(site.run("messages", "salvage", data, "--queue", f"saved-{kind}", *words, status=status, says=says))

    before = checksums()
    for kind in KINDS:
        same(salvage(kind), json.loads((site.files / f"saved-{kind}").read_text()), "state", "delivery_count")
        found, kept = payloads(salvage(kind, "--all")), ["first", "large", "doome", "last"]
        # The classic store may have compacted its segment since the acknowledgement.
        assert found == ["consu", *kept] or (kind == "classic" and found == kept), (kind, found)
    assert checksums() == before
    site.run("messages", "salvage", site.files, status=REFUSED, says="no message files")

    for kind, pattern in [("quorum", "queues/*.log"), ("stream", "*.segment"), ("classic", "*.seg")]:
        mark = f"doomed-{kind}".encode()
        originals = {path: content for path in data.rglob(pattern) if mark in (content := path.read_bytes())}
        assert originals, kind
        for path, content in originals.items():
            path.write_bytes(content.replace(mark, mark.upper()))
        found = payloads(salvage(kind, status=1, says="corrupt"))
        # RocksDB gives up the rest of a corrupt block of its write-ahead log.
        assert {"first", "large"} <= set(found) <= {"consu", "first", "large", "last"} and (kind == "quorum" or "last" in found), found
        if kind != "classic":
            for path, content in originals.items():
                path.write_bytes(content)


def test_a_quarantine_file_is_salvaged(site: Site) -> None:
    """The node quarantines the classic segment once it reads the corrupt record."""
    assert [get_within(site.channel, "saved-classic", WAIT)[2][:5] for _ in range(3)] == [b"first", b"large", b"last"]
    file = site.rows("list_quarantined")[-1]["file"]
    lines = parse(site.run("messages", "salvage", file, "--queue", "saved-classic", status=1, says="corrupt"))
    assert payloads(lines)[-1] == "last"
    same([line for line in parse(site.http("GET", "quarantine/export")) if line["queue"] == "saved-classic"], lines)
