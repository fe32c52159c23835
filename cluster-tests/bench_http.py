"""Times listings and scrapes of a running broker with many queues, in a virtual host that it creates and deletes."""

import argparse
import base64
import json
import statistics
import time
from urllib.request import Request, urlopen

VHOST = "bench-http"
ROUNDS = 11
PATHS = [
    "queues?page=1&page_size=100",
    "queues?page=1&page_size=100&sort=messages&sort_reverse=true",
    f"queues/{VHOST}/q1",
    "overview",
    "queues",
]


def call(method: str, url: str, body: object = None) -> bytes:
    headers = {"authorization": b"Basic " + base64.b64encode(b"guest:guest"), "content-type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    with urlopen(Request(url, data, headers, method=method), timeout=600) as response:
        return response.read()


def declare(api: str, count: int, kind: str) -> None:
    arguments = {"x-queue-type": kind, "x-queue-leader-locator": "balanced"}
    queues = [{"name": f"q{n}", "durable": True, "auto_delete": False, "arguments": arguments} for n in range(count)]
    call("POST", f"{api}/definitions/{VHOST}", {"queues": queues})
    for _ in range(300):
        time.sleep(2)
        if json.loads(call("GET", f"{api}/queues/{VHOST}?columns=messages")) == [{"messages": 0}] * count:
            return
    raise TimeoutError("some queues have no leader")


def measure(url: str) -> None:
    times = []
    for _ in range(ROUNDS):
        start = time.perf_counter()
        size = len(call("GET", url))
        times.append((time.perf_counter() - start) * 1000)
    print(f"median {statistics.median(times):8.1f} ms  max {max(times):8.1f} ms  {size:9} bytes  {url}", flush=True)


def memory(api: str) -> None:
    print("MB by node:", [node["mem_used"] // 10**6 for node in json.loads(call("GET", f"{api}/nodes"))])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="such as http://127.0.0.1:15672; the user is guest")
    parser.add_argument("--metrics", help="such as http://127.0.0.1:15692/metrics")
    parser.add_argument("--queues", type=int, default=10_000)
    parser.add_argument("--type", default="quorum")
    options = parser.parse_args()
    api = f"{options.url}/api"
    call("PUT", f"{api}/vhosts/{VHOST}", {})
    try:
        declare(api, options.queues, options.type)
        memory(api)
        for url in filter(None, [options.metrics, *(f"{api}/{path}" for path in PATHS)]):
            measure(url)
        memory(api)
    finally:
        call("DELETE", f"{api}/vhosts/{VHOST}")


if __name__ == "__main__":
    main()
