"""Clusters of the previous release that skipped the preparation for a rolling upgrade."""

import hashlib
import json
import signal
import socket
from pathlib import Path
from typing import Any

import pika
from harness.ctl import run_ctl
from harness.nodes import start_all
from maintenance.cluster import HOME, TIMEOUT, Node, Vhost, wait_for

from upgrade.site import NODES, Site

WITHOUT_FLAG = "feature_flags.forced_on_init = -warren_0.10.0"
REMEDY = "enable_feature_flag warren_0.10.0"
LIMIT = "quorum_queue.machine_version_limit"
# The oldest machine version with which a queue serves in this release.
OLDEST_VERSION = 9
# The exit status of a node that needs an operator.
EX_CONFIG = 78
QUEUE = "kept"
BODY = b"confirmed"


def start(site: Site, settings: list[str], arguments: dict[str, str] | None = None) -> Vhost:
    """Forms the cluster, with one confirmed message in a quorum queue."""
    site.extra_settings = dict.fromkeys(range(NODES), settings)
    site.grow_to(NODES)
    vhost = Vhost(site)
    vhost.declare(QUEUE, "quorum", arguments=arguments)
    with vhost.connect(HOME) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", QUEUE, BODY, pika.BasicProperties(delivery_mode=2))
    return vhost


def assert_only_message(vhost: Vhost, queue: str) -> None:
    with vhost.connect(HOME) as connection:
        channel = connection.channel()
        wait_for(f"a message in {queue}", lambda: channel.queue_declare(queue, passive=True).method.message_count)
        assert [channel.basic_get(queue, auto_ack=True)[2] for _ in range(2)] == [BODY, None]


def rows(node: Node, tool: str, *words: str) -> list[dict[str, Any]]:
    return list(json.loads(node.run(tool, *words, "--formatter", "json")))


def await_raised_version(node: Node, replicas: int) -> None:
    def count() -> int:
        versions = rows(node, "queues", "versions", "--queue-pattern", f"^{QUEUE}$")
        return sum((row["effective"] or 0) >= OLDEST_VERSION for row in versions)

    wait_for(f"{replicas} replicas at version {OLDEST_VERSION} or later", lambda: count() == replicas)


def check(node: Node, release: Path, says: str = "") -> bool:
    """Whether `server --check` of `release` passes beside the running node. Its errors must contain `says`."""
    command = [release, *node.server[1:], "--check"]
    return run_ctl(command, status=None, says=says, environment=node.environment, timeout=TIMEOUT).returncode == 0


def assert_refused(site: Site, old: Path, new: Path, reason: str) -> None:
    """The check must fail on every node, and a rolling restart must pass its reason on and restart no node."""
    assert not any(check(node, new, reason) for node in site.nodes)

    # The operator's command is of the new release too, since a package replaces the one file.
    site.install(new)
    node = site.nodes[1]
    ended = run_ctl(node.command("upgrade"), "rolling_restart", status=None, says=reason, environment=node.environment, timeout=TIMEOUT)
    assert ended.returncode != 0
    assert [len(node.boots()) for node in site.nodes] == [1] * NODES
    site.install(old)


def digests(node: Node) -> dict[Path, str]:
    """Those of the node's stored files. Its lock only names the process that ran last."""
    files = (path for path in (node.data / node.name).rglob("*") if path.is_file() and path.name != "node.lock")
    return {path: hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def a_missing_flag_is_refused(site: Site, old: Path, new: Path) -> None:
    vhost = start(site, [WITHOUT_FLAG])
    assert_refused(site, old, new, REMEDY)

    # A supervisor makes no check before it starts the node.
    node = site.nodes[2]
    node.stop(signal.SIGTERM)
    before = digests(node)
    printed = len(node.console())
    site.install(new)
    node.start()
    assert node.started().wait(TIMEOUT) == EX_CONFIG, node.console()[printed:]
    assert REMEDY in node.console()[printed:]
    assert before and digests(node) == before

    site.install(old)
    site.start(node)
    node.run("ctl", *REMEDY.split())
    site.restart(new)
    assert_only_message(vhost, QUEUE)


def a_low_limit_is_refused(site: Site, old: Path, new: Path) -> None:
    vhost = start(site, [f"{LIMIT} = {OLDEST_VERSION - 1}"])
    assert_refused(site, old, new, LIMIT)

    site.extra_settings.clear()
    for node in site.nodes:
        site.configure(node)
    site.restart(old)
    await_raised_version(site.nodes[HOME], NODES)
    assert all(check(node, new) for node in site.nodes)
    assert_only_message(vhost, QUEUE)


def warnings(node: Node, release: Path) -> list[str]:
    checked = run_ctl([release, *node.server[1:], "--check"], environment=node.environment, timeout=TIMEOUT)
    return list(json.loads(checked.stdout).get("warnings", []))


def a_lone_node_is_checked_only_for_its_ports_and_defaults(site: Site, _old: Path, new: Path) -> None:
    # A node without peers needs no flag.
    site.extra_settings[HOME] = [WITHOUT_FLAG]
    site.grow_to(1)
    node = site.nodes[HOME]
    [of_metrics] = warnings(node, new)
    assert "prometheus.authentication.enabled = false" in of_metrics

    # The running node listens on all addresses. Without an address, its next boot would take that of AMQP.
    node.stop(signal.SIGTERM)
    site.extra_settings[HOME] = [f"mqtt.listeners.tcp.1 = 0.0.0.0:{node.mqtt}"]
    site.configure(node)
    site.start(node)
    site.extra_settings[HOME] = [f"mqtt.listeners.tcp.1 = {node.mqtt}"]
    site.configure(node)
    [warning] = set(warnings(node, new)) - {of_metrics}
    assert f"port {node.mqtt}" in warning
    with socket.create_connection(("127.0.0.2", node.mqtt)):
        assert not check(node, new, "would cut off clients")


def a_stopped_majority_needs_no_preparation(site: Site, _old: Path, new: Path) -> None:
    # The queue has a waiting dead letter when its version rises.
    route = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target"}
    at_least_once = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
    vhost = start(site, [WITHOUT_FLAG, f"{LIMIT} = {OLDEST_VERSION - 1}"], route | at_least_once)
    with vhost.connect(HOME) as connection:
        channel = connection.channel()
        channel.basic_reject(channel.basic_get(QUEUE)[0].delivery_tag, requeue=False)

    def waiting() -> list[int]:
        return [row["messages_dlx"] for row in rows(site.nodes[HOME], "ctl", "list_queues", "-p", vhost.name, "name", "messages_dlx")]

    wait_for("the dead letter to wait for its target", lambda: waiting() == [1])
    for node in site.nodes:
        node.stop(signal.SIGKILL)

    site.install(new)
    majority = site.nodes[:2]
    start_all(majority)
    await_raised_version(majority[HOME], len(majority))
    vhost.declare("target", "quorum")
    wait_for("the dead letter to leave", lambda: waiting() == [0, 0])
    assert_only_message(vhost, "target")

    site.start(site.nodes[2])
    await_raised_version(site.nodes[HOME], NODES)


STORIES = [
    a_missing_flag_is_refused,
    a_low_limit_is_refused,
    a_lone_node_is_checked_only_for_its_ports_and_defaults,
    a_stopped_majority_needs_no_preparation,
]
