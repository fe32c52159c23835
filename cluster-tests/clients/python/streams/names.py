"""A stream whose clients keep drawing new names."""

import json
import struct

from amqp10.case import Case, becomes, equal

from streams.frames import RESPONSE, Client, text

STORE_OFFSET, QUERY_OFFSET = 10, 11
OK = 1


def store(client: Client, name: str, offset: int) -> None:
    client.send(STORE_OFFSET, text(name) + text("q") + struct.pack(">Q", offset))


def stored(client: Client, name: str) -> int | None:
    client.send(QUERY_OFFSET, bytes(4) + text(name) + text("q"))
    _, code, offset = struct.unpack(">IHQ", client.expect(QUERY_OFFSET | RESPONSE))
    return offset if code == OK else None


def findings(case: Case) -> list[tuple[str, str]]:
    found = json.loads(case.ctl("cluster_status", "--formatter", "json"))["findings"]
    return [(item["problem"], item["severity"]) for item in found if "names" in item["problem"]]


def test_an_offset_outlasts_any_number_of_newer_names(case: Case) -> None:
    case.queue()
    client = Client(case)
    store(client, "billing", 41)
    becomes(lambda: stored(client, "billing"), 41)
    equal(findings(case), [])

    for number in range(16_500):
        store(client, f"visitor-{number}", number)
    becomes(lambda: stored(client, "visitor-16499"), 16_499)
    equal([stored(client, "billing"), stored(client, "visitor-0")], [41, 0])
    becomes(lambda: findings(case), [("many_stream_names", "info")])

    # These exceed the room for names. The last command shows when the stream has seen them all.
    for number in range(40_000):
        store(client, f"{number:0250}", number)
    store(client, "billing", 42)
    becomes(lambda: stored(client, "billing"), 42)
    equal([stored(client, "visitor-1"), stored(client, f"{39_999:0250}")], [1, None])
    becomes(lambda: findings(case), [("too_many_stream_names", "warning")])
    assert "visitor-1" in case.ctl("list_stream_tracking", "-p", case.vhost, "q")
