"""Streams in the HTTP API."""

import json
import urllib.request

from amqp10.case import Case, equal

from streams.frames import CONFIRM, DELIVER, Client


def api(case: Case, path: str, body: dict | None = None) -> object:
    url = f"http://127.0.0.1:{case.nodes[2]['http']}/api/{path.format(case.vhost)}"
    headers = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q=", "Content-Type": "application/json"}
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers, method="PUT" if body else "GET")
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
        return json.loads(response.read() or "null")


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
