"""A release of the chart in a namespace of its own, as an operator and a client see it."""

import base64
import json
import secrets
from pathlib import Path
from typing import Any

import pika
from commands import TIMEOUT, run
from kubernetes_cluster import Manifest, attempt, poll, query
from traffic import QUEUE

CHART = Path(__file__).resolve().parents[3] / "node/packaging/helm/warren"
# Five pods must fit on the guest. Probes, hooks, limits and security contexts are the chart's defaults.
VALUES = "image.repository=localhost/warren,resources.requests.cpu=100m,resources.requests.memory=256Mi"


def is_ready(pod: Manifest) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Release:
    def __init__(self) -> None:
        """Creates only the namespace, which enforces the `restricted` security standard."""
        self.namespace = f"shop-{secrets.token_hex(3)}"
        self.kubectl("create", "namespace", self.namespace)
        self.kubectl("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")

    def kubectl(self, *arguments: str) -> str:
        return run("kubectl", "--namespace", self.namespace, *arguments)

    def helm(self, *arguments: str | Path) -> None:
        run("helm", "--namespace", self.namespace, *arguments)

    def get(self, *arguments: str) -> Manifest:
        return json.loads(query("kubectl", "--namespace", self.namespace, "get", *arguments, "--output=json"))

    def exec(self, ordinal: int, *command: str) -> str:
        return self.kubectl("exec", f"warren-{ordinal}", "--", "timeout", str(TIMEOUT), *command)

    def listing(self, *command: str) -> Any:
        """The output of a listing in the first pod."""
        return json.loads(query("kubectl", "--namespace", self.namespace, "exec", "warren-0", "--", *command, "--formatter=json"))

    def install(self, chart: Path = CHART, tag: str = "latest") -> None:
        self.helm("install", "warren", chart, f"--set={VALUES},image.tag={tag}")
        self.await_rollout()

    def upgrade(self, values: str) -> None:
        self.helm("upgrade", "warren", CHART, "--reuse-values", f"--set={values}")
        self.await_rollout()

    def uninstall(self) -> None:
        self.helm("uninstall", "warren")
        poll("the end of all pods", lambda: not self.pods())

    def discard(self) -> None:
        """Frees the guest for another release, without waiting for the hooks of a cluster that may be broken."""
        self.kubectl("delete", "statefulsets,pods", "--all", "--now")

    def evict(self, ordinal: int) -> str:
        """Makes the request that `kubectl drain` makes. Returns the reason of a refusal, or an empty string."""
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"warren-{ordinal}"}}
        path = f"/api/v1/namespaces/{self.namespace}/pods/warren-{ordinal}/eviction"
        return attempt("kubectl", "create", "--raw", path, "--filename=-", stdin=json.dumps(eviction)).stderr

    def pods(self) -> list[Manifest]:
        return self.get("pods")["items"]

    def pod_ids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods()}

    def await_rollout(self) -> None:
        """Waits until exactly the wanted pods exist, and all are ready and of the newest revision."""

        def is_complete() -> bool:
            stateful_set, *pods = self.get("statefulsets,pods")["items"]
            status = stateful_set["status"]
            if status.get("observedGeneration") != stateful_set["metadata"]["generation"]:
                return False
            revisions = [pod["metadata"]["labels"]["controller-revision-hash"] for pod in pods]
            return revisions == [status["updateRevision"]] * stateful_set["spec"]["replicas"] and all(map(is_ready, pods))

        poll("the rollout", is_complete)

    def node(self, ordinal: int) -> str:
        return f"rabbit@warren-{ordinal}.warren-nodes.{self.namespace}"

    def disabled_flags(self) -> set[str]:
        return {flag["name"] for flag in self.listing("rabbitmqctl", "list_feature_flags") if flag["state"] != "enabled"}

    def members(self) -> list[str]:
        return sorted(self.listing("rabbitmqctl", "cluster_status")["disk_nodes"])

    def voters(self, queue: str = QUEUE) -> set[str]:
        rows = self.listing("rabbitmq-queues", "quorum_status", queue)
        return {row["Node Name"] for row in rows if row.get("Membership") == "voter"}

    def service(self) -> pika.ConnectionParameters:
        """The Service's address, with the administrator's password from the Secret."""
        address = self.get("service/warren")["spec"]["clusterIP"]
        password = base64.b64decode(self.get("secret/warren")["data"]["password"]).decode()
        return pika.ConnectionParameters(address, credentials=pika.PlainCredentials("admin", password), heartbeat=0, stack_timeout=TIMEOUT)

    def describe(self) -> str:
        logs = ["logs", "--selector=app.kubernetes.io/name=warren", "--prefix", "--tail=30", "--ignore-errors"]
        return "".join(attempt("kubectl", "--namespace", self.namespace, *words).stdout for words in [["events"], ["get", "pods"], logs])
