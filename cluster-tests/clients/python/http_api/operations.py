"""Health checks, replicas, maintenance and lost nodes. The last case kills nodes."""

import os
import signal

from freezing import freeze

from .case import Case, becomes, equal, has


def test_alarms(case: Case) -> None:
    for check in [
        "alarms",
        "virtual-hosts",
        "protocol-listener/amqp,http",
        f"port-listener/{case.port}",
        "metadata-store/initialized/with-data",
        "quorum-queues-without-elected-leaders/all-vhosts/",
    ]:
        has(case.get(f"health/checks/{check}"), status="ok")
    has(case.expect(503, "GET health/checks/protocol-listener/amqp,stomp"), status="failed", missing=["stomp"])
    case.ctl(1, "set_disk_free_limit", "1000000GB")
    becomes(lambda: case.send("GET", "health/checks/alarms").status, 503)
    has(case.expect(503, "GET health/checks/alarms")["alarms"][0], node=case.nodes[1]["name"], resource="disk")
    case.get("health/checks/local-alarms")
    case.publish("q", status=503)
    case.ctl(1, "set_disk_free_limit", "1MB")
    becomes(lambda: case.send("GET", "health/checks/alarms").status, 200)


def test_a_drained_node_still_answers(case: Case) -> None:
    for method, status in [("POST", 503), ("DELETE", 200)]:
        case.expect(204, f"{method} nodes/{case.nodes[1]['name']}/maintenance")
        for check in ["is-in-service", "ready-to-serve-clients"]:
            case.on(1).expect(status, f"GET health/checks/{check}", authorization="")


def test_replicas(case: Case) -> None:
    case.queue("q", "quorum")
    path, third = "queues/quorum/$/q", case.nodes[2]["name"]
    grow = {"vhost_pattern": ".", "queue_pattern": ".", "strategy": "all"}
    for status, request, voters in [
        (204, f"DELETE {path}/replicas/delete", 2),
        (204, f"POST {path}/replicas/add", 3),
        (202, f"DELETE queues/quorum/replicas/on/{third}/shrink", 2),
        (204, f"POST queues/quorum/replicas/on/{third}/grow", 3),
    ]:
        case.expect(status, request, {"node": third, **grow})
        becomes(lambda: [member.get("Membership") for member in case.get(f"{path}/status")], ["voter"] * voters)
    case.expect(204, f"POST {path}/leader", {"node": third})
    becomes(lambda: case.get("queues/$/q")["leader"], third)
    case.expect(204, "DELETE queues/$/q")


def test_lost_nodes(case: Case) -> None:
    third = case.nodes[2]
    case.queue("lost", "single", node=third["name"])
    case.queue("moved", node=third["name"])
    case.queue("q", "quorum")
    case.publish("q")
    becomes(lambda: [node["safe_to_stop"] for node in case.get("cluster")["nodes"]], [True] * 3)
    # A frozen node closes no socket, so the first request finds it by its timeout.
    freeze(third["pid"])
    for path in ["queues", "nodes", "connections", "overview"]:
        reply = case.send("GET", path)
        equal(reply.status, 200)
        assert third["name"] in reply.headers["x-warren-missing-nodes"]
    os.kill(third["pid"], signal.SIGKILL)
    becomes(lambda: [node["running"] for node in case.get("nodes")], [True, True, False])
    becomes(
        lambda: [(queue["state"], queue.get("messages")) for queue in case.get("queues/$")],
        [("down", None), ("running", 0), ("running", 1)],
    )
    equal(case.get(f"nodes/{third['name']}/memory"), {"memory": "not_available"})
    has(case.get("cluster")["nodes"][0], safe_to_stop=False, critical_count=3)
    becomes(lambda: [group["health"] for group in case.get("cluster/groups")], ["degraded"] * 3)
    equal(len(case.expect(503, "GET health/checks/node-is-quorum-critical")["queues"]), 3)
    os.kill(case.nodes[1]["pid"], signal.SIGKILL)
    becomes(lambda: case.get("queues/$/q")["state"], "minority")
    case.expect(503, "PUT exchanges/$/x")
    equal(case.names("users"), ["guest"])
