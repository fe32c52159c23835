"""Peer discovery by host names. The nodes run in a namespace with only loopback and its own /etc/hosts."""

import argparse
import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from harness.nodes import Node
from harness.wait import eventually
from scenario import Scenario, run

TIMEOUT = 60
ISOLATED = "WARREN_TEST_UNSHARED_PID"


class Pods(contextlib.ExitStack):
    """Nodes with the names of a StatefulSet, each with its own address and the default peer port."""

    def __init__(self, s: Scenario, *formation: str) -> None:
        super().__init__()
        self.s, self.formation = s, [f"cluster_formation.{line}" for line in formation]
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.nodes: dict[int, Node] = {}
        self.publish()
        subprocess.run(["mount", "--bind", self.directory / "hosts", "/etc/hosts"], check=True)
        self.callback(subprocess.run, ["umount", "--lazy", "/etc/hosts"], check=True)

    def publish(self, *pods: int) -> None:
        """Sets the records of the pods, and of the service `mq.test`."""
        (self.directory / "hosts").write_text("".join(f"127.0.1.{n + 1} mq-{n}.mq.test mq.test\n" for n in pods))

    def start(self, pod: int) -> None:
        node = Node(self.s.options.binary, f"rabbit@mq-{pod}.mq.test", self.directory / str(pod), amqp=self.s.ports[0], host=f"127.0.1.{pod + 1}")
        node.environment |= {"WARREN_USE_LONGNAME": "true", "RESOLV_MULTI": "on"}
        node.configure(f"management.tcp.ip = {node.host}", *self.formation)
        self.nodes[pod] = node
        self.callback(node.close)
        node.start()

    def kill(self, pod: int) -> None:
        self.nodes[pod].close()

    def lose(self, pod: int) -> None:
        self.kill(pod)
        shutil.rmtree(self.directory / str(pod))

    def ctl(self, pod: int, *words: str) -> str:
        return self.nodes[pod].run("ctl", *words)

    def voters(self) -> int:
        rows = json.loads(self.ctl(0, "metadata_store_status", "--formatter", "json"))
        return sum(row.get("Membership") == "voter" for row in rows)

    def await_log(self, pod: int, text: str, times: int = 1) -> None:
        log = self.nodes[pod].console
        self.s.check(f"pod {pod} logs {text!r}", eventually(lambda: log().count(text) >= times, TIMEOUT), log())

    def await_cluster(self, *pods: int) -> None:
        def members() -> list[str]:
            return sorted(json.loads(self.ctl(pods[0], "cluster_status", "--formatter", "json"))["disk_nodes"])

        for pod in pods:
            self.ctl(pod, "await_startup", "-t", str(TIMEOUT))
        expected = [f"rabbit@mq-{pod}.mq.test" for pod in pods]
        self.s.check(f"pods {pods} are one cluster", eventually(lambda: members() == expected, TIMEOUT), members())


def stale_record(s: Scenario) -> None:
    with Pods(s, "peer_discovery_backend = dns", "dns.hostname = mq.test", "target_cluster_size_hint = 2") as pods:
        pods.publish(0, 1, 2)
        for pod in [1, 2]:
            pods.start(pod)
            pods.await_log(pod, "rabbit@mq-0.mq.test")
        pods.publish(1, 2)
        pods.await_cluster(1, 2)


def stateful_set(s: Scenario) -> None:
    with Pods(s, "peer_discovery_backend = k8s", "target_cluster_size_hint = 3") as pods:
        pods.publish(1, 2)
        for pod in [1, 2]:
            pods.start(pod)
        pods.await_log(2, "waiting for the other")
        pods.publish(0, 1, 2)
        pods.start(0)
        pods.await_cluster(0, 1, 2)
        pods.ctl(0, "add_vhost", "kept")
        pods.lose(0)
        pods.start(0)
        pods.await_cluster(0, 1, 2)
        s.check("the first pod rejoins with a new volume", "kept" in pods.ctl(0, "list_vhosts"))


def lone_pod_waits_by_default(s: Scenario) -> None:
    for lines in [["peer_discovery_backend = k8s"], ["peer_discovery_backend = dns", "dns.hostname = mq.test"]]:
        with Pods(s, *lines) as pods:
            pods.publish(0)
            pods.start(0)
            pods.await_log(0, "waiting for the other", times=2)
            pods.publish(0, 1)
            pods.start(1)
            pods.await_cluster(0, 1)


def first_pod_starts_alone(s: Scenario) -> None:
    with Pods(s, "peer_discovery_backend = k8s", "k8s.min_pods = 2", "target_cluster_size_hint = 4") as pods:
        pods.publish(0, 1, 2, 3)
        for pod in [0, 1]:
            pods.start(pod)
        pods.await_cluster(0, 1)
        pods.start(2)
        pods.await_cluster(0, 1, 2)
        s.check("all pods vote", eventually(lambda: pods.voters() == 3, TIMEOUT))
        pods.ctl(1, "add_vhost", "kept")

        for pod in [1, 2]:
            pods.kill(pod)
        pods.lose(0)
        # A pod that is added meanwhile has no data either, and must not pass for a sign of a new cluster.
        pods.start(3)
        pods.await_log(3, "waiting for the other")
        pods.start(0)
        pods.await_log(0, "waiting for the other", times=2)
        pods.ctl(0, "await_online_quorum_plus_one", "--stopping", "-t", str(TIMEOUT))

        for pod in [1, 2]:
            pods.start(pod)
        pods.await_cluster(0, 1, 2, 3)
        s.check("the first pod has waited for its cluster", "kept" in pods.ctl(0, "list_vhosts"))


def body(s: Scenario) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    stale_record(s)
    stateful_set(s)
    lone_pod_waits_by_default(s)
    first_pod_starts_alone(s)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--binary", required=True, help="the warren executable")


if os.environ.get(ISOLATED) != str(os.getpid()):
    os.execvpe("unshare", ["unshare", "-Urnm", *sys.orig_argv], {**os.environ, ISOLATED: str(os.getpid())})
run("operations/discovery.py", body, arguments)
