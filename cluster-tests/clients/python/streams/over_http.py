"""Streams in the HTTP API."""


from amqp10.case import Case, equal
from harness.api import expect

from streams.frames import CONFIRM, DELIVER, Client


def api(case: Case, path: str, body: dict | None = None) -> object:
    return expect(case.nodes[2]["http"], "PUT" if body else "GET", path.format(case.vhost), body).json()


def test_listings(case: Case) -> None:
    case.queue(messages=3)
    client = Client(case)
    client.declare(0)
    client.publish()
    client.expect(CONFIRM)
    client.subscribe(1)
    client.expect(DELIVER)
    (connection,), (subscription,) = api(case, "stream/connections/{}"), api(case, "stream/consumers/{}")
    equal((subscription["connection_details"]["name"], subscription["offset_lag"]), (connection["name"], 3))
    equal([row["confirmed"] for row in api(case, "stream/publishers/{}/q")], [1])
    equal(api(case, "stream/{}/q/tracking"), {"offsets": {}, "writers": {}})
    equal([row["payload"] for row in api(case, "queues/{}/q/peek?count=2&offset=2")], ["2", "m"])


def test_super_streams(case: Case) -> None:
    api(case, "stream/super-streams/{}/s", {"partitions": 2, "arguments": {"x-max-age": "1h"}})
    equal([(row["name"], row["type"]) for row in api(case, "queues/{}")], [("s-0", "stream"), ("s-1", "stream")])
