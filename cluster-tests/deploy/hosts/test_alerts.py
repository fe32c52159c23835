"""The chart's alert rules, in a Prometheus that scrapes three nodes. It runs in a network namespace of its own."""

import os
import resource
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pika
import yaml
from commands import run, until
from harness.api import send
from harness.nodes import Node, node_list

CHART = Path(__file__).resolve().parents[3] / "node/packaging/helm/warren"
BINARY = os.environ["WARREN_TEST_BINARY"]
NUMBERS = range(3)


def render(template: str) -> dict[str, Any]:
    values = "alerts.enabled=true,alerts.maxMessageAgeSeconds=1,serviceMonitor.enabled=true,image.repository=warren"
    options = ["--namespace", "shop", "--set", values]
    return yaml.safe_load(run("helm", "template", "warren", CHART, *options, "--show-only", f"templates/{template}.yaml"))


def query(expression: str) -> list[dict[str, str]]:
    """The labels of each series. There is none until Prometheus is ready."""
    try:
        reply = send(9090, "GET", f"v1/query?query={quote(expression)}", login="")
    except ConnectionRefusedError:
        return []
    return [] if reply.status == 503 else [series["metric"] for series in reply.json()["data"]["result"]]


def firing() -> set[str]:
    return {alert["alertname"] for alert in query('ALERTS{alertstate="firing",severity=~"warning|critical"}')}


class Alerts(unittest.TestCase):
    def setUp(self) -> None:
        run("ip", "link", "set", "lo", "up")
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.nodes = [Node(BINARY, f"w{n}@localhost", self.directory / f"w{n}", amqp=5672 + n, peer=25672 + n) for n in NUMBERS]
        for number, node in enumerate(self.nodes):
            node.configure(*node_list(self.nodes), f"prometheus.tcp.port = {15692 + number}")
            self.addCleanup(node.close)
            node.start()

        [group] = render("prometheusrule")["spec"]["groups"]
        for rule in group["rules"]:
            rule.pop("for", None)
        self.unseen = {rule["alert"] for rule in group["rules"]}
        (self.directory / "rules.yaml").write_text(yaml.safe_dump({"groups": [group]}))
        self.start_prometheus()

    def start_prometheus(self) -> None:
        """Scrapes the ServiceMonitor's paths, with the labels that Prometheus' operator would add."""
        labels = {"namespace": "shop", "service": render("service-nodes")["metadata"]["name"]}
        targets = [{"targets": [f"127.0.0.1:{15692 + n}"], "labels": labels | {"pod": f"warren-{n}"}} for n in NUMBERS]
        paths = [endpoint.get("path", "/metrics") for endpoint in render("servicemonitor")["spec"]["endpoints"]]
        settings = {
            "global": {"scrape_interval": "10s", "evaluation_interval": "2s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": [{"job_name": path, "metrics_path": path, "static_configs": targets} for path in paths],
        }
        (self.directory / "prometheus.yml").write_text(yaml.safe_dump(settings))

        command = ["prometheus", "--log.level=warn", "--web.listen-address=127.0.0.1:9090"]
        prometheus = self.enterContext(subprocess.Popen(command, cwd=self.directory, stdout=subprocess.DEVNULL))
        self.addCleanup(prometheus.kill)
        until("a scrape of every target", lambda: len(query("up == 1")) == len(paths) * len(targets))

    def expect(self, *names: str) -> None:
        for name in names:
            until(name, lambda name=name: name in firing())
            self.unseen.discard(name)

    def test_each_rule_is_silent_on_a_healthy_cluster_and_fires_for_its_fault(self) -> None:
        # A forecast for a day from seconds of samples means nothing.
        until("silence", lambda: firing() <= {"WarrenDiskFilling"})

        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1")) as connection:
            channel = connection.channel()
            channel.basic_publish("amq.direct", "unbound", b"")
            channel.queue_declare("poisoned", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 0})
            channel.basic_publish("", "poisoned", b"")
            channel.basic_reject(next(channel.consume("poisoned"))[0].delivery_tag)
            channel.queue_declare("unread", durable=True)
            channel.basic_publish("", "unread", b"")
        self.expect("WarrenUnroutableMessages", "WarrenDeliveryLimitDrops", "WarrenOldMessages")

        self.nodes[0].run("ctl", "set_vm_memory_high_watermark", "0")
        self.nodes[0].run("ctl", "set_disk_free_limit", "900000GB")
        self.expect("WarrenMemoryAlarm", "WarrenDiskAlarm", "WarrenDiskFilling", "WarrenHealthFinding")

        process = self.nodes[2].pid()
        limit = len(os.listdir(f"/proc/{process}/fd")) * 9 // 8
        resource.prlimit(process, resource.RLIMIT_NOFILE, (limit, limit))
        self.expect("WarrenFileDescriptorsNearLimit")

        self.nodes[2].close()
        self.expect("WarrenNodeDown", "WarrenPeerUnreachable")
        self.nodes[1].close()
        self.expect("WarrenNoMetadataLeader")
        self.assertEqual(self.unseen, set())
