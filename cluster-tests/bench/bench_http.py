"""Times listings and scrapes of a running broker with many queues, in a virtual host that it creates and deletes.

Prints one JSON object per measurement.
"""

import argparse
import json
import statistics
import time
from urllib.parse import urlsplit

from harness.api import expect

VHOST = "bench-http"
ROUNDS = 11
# A slow request is repeated only until it has taken this long in all.
ROUNDS_MS = 2000
PATHS = {
    "page": "queues?page=1&page_size=100",
    "sorted_page": "queues?page=1&page_size=100&sort=messages&sort_reverse=true",
    "queue": f"queues/{VHOST}/q1",
    "overview": "overview",
    "all": "queues",
}


def call(method: str, url: str, body: object = None) -> bytes:
    address = urlsplit(url)
    path = f"{address.path}?{address.query}" if address.query else address.path
    return expect(address.port or 80, method, path, body, host=address.hostname, timeout=600).body


def report(name: str, **values: float) -> None:
    print(json.dumps({name: values}), flush=True)


def declare(api: str, count: int, kind: str) -> None:
    arguments = {"x-queue-type": kind, "x-queue-leader-locator": "balanced"}
    queues = [{"name": f"q{n}", "durable": True, "auto_delete": False, "arguments": arguments} for n in range(count)]
    start = time.perf_counter()
    call("POST", f"{api}/definitions/{VHOST}", {"queues": queues})
    report("import", seconds=round(time.perf_counter() - start, 2))
    for _ in range(300):
        time.sleep(2)
        if json.loads(call("GET", f"{api}/queues/{VHOST}?columns=messages")) == [{"messages": 0}] * count:
            return
    raise TimeoutError("some queues have no leader")


def measure(name: str, url: str) -> None:
    times: list[float] = []
    while len(times) < ROUNDS and sum(times) < ROUNDS_MS:
        start = time.perf_counter()
        size = len(call("GET", url))
        times.append((time.perf_counter() - start) * 1000)
    report(name, median_ms=round(statistics.median(times), 2), max_ms=round(max(times), 2), bytes=size)


def memory(name: str, api: str) -> None:
    report(name, bytes=max(node["mem_used"] for node in json.loads(call("GET", f"{api}/nodes"))))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="such as http://127.0.0.1:15672; the user is guest")
    parser.add_argument("--metrics", help="such as http://127.0.0.1:15692/metrics")
    parser.add_argument("--queues", type=int, default=10_000)
    parser.add_argument("--type", default="quorum")
    parser.add_argument("--keep", action="store_true", help="does not delete the virtual host")
    options = parser.parse_args()
    api = f"{options.url}/api"
    call("PUT", f"{api}/vhosts/{VHOST}", {})
    try:
        declare(api, options.queues, options.type)
        memory("memory_before", api)
        if options.metrics:
            measure("scrape", options.metrics)
        for name, path in PATHS.items():
            measure(name, f"{api}/{path}")
        memory("memory_after", api)
    finally:
        if not options.keep:
            call("DELETE", f"{api}/vhosts/{VHOST}")


if __name__ == "__main__":
    main()
