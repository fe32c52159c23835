"""Three pods through what a cluster meets on Kubernetes, with the operator's files and with the chart's."""

import json
import re
import shutil
import ssl
import subprocess
import unittest
from pathlib import Path

import pika
import yaml
from commands import TIMEOUT, run, until
from pods import StatefulSet
from sandbox import PACKAGING, Site
from traffic import QUEUE, Traffic

needs_helm = unittest.skipUnless(shutil.which("helm"), "helm is not installed")
ALL = [0, 1, 2]


def render(*values):
    text = run("helm", "template", "warren", PACKAGING / "helm/warren", "--namespace", "shop", *(f"--set={value}" for value in values))
    return [manifest for manifest in yaml.safe_load_all(text) if manifest]


def secret(name, data):
    return {"kind": "Secret", "metadata": {"name": name}, "stringData": data}


def clients(pods, user, password, **options):
    credentials = pika.PlainCredentials(user, password)
    return lambda: [
        pika.ConnectionParameters(container.address, credentials=credentials, heartbeat=5, **options)
        for container in list(pods.containers.values())
    ]


def start_all(pods):
    # The first pod, which alone may form a cluster, comes last.
    for ordinal in reversed(ALL):
        pods.start(ordinal)
    pods.await_ready(*ALL)
    pods.containers[0].exec("rabbitmqctl", "await_online_nodes", "3")


def has_three_voters(container):
    rows = json.loads(container.exec("rabbitmq-queues", "quorum_status", QUEUE, "--formatter", "json"))
    return [row.get("Membership") for row in rows] == ["voter"] * 3


class Pods(unittest.TestCase):
    def live_through_faults(self, pods, user, password):
        start_all(pods)
        traffic = Traffic(clients(pods, user, password))
        pods.site.callback(traffic.stop)
        traffic.await_progress()

        # A rolling restart.
        for ordinal in reversed(ALL):
            pods.delete(ordinal)
            pods.start(ordinal)
            pods.await_ready(ordinal)
            traffic.await_progress()

        # A restart while another is down.
        pods.crash(2)
        traffic.await_progress()
        pods.crash(1)
        pods.start(1)
        pods.await_ready(1)
        traffic.await_progress()
        self.assertEqual(pods.containers[1].exec("rabbitmqctl", "eval", "rabbit_nodes:reached_target_cluster_size()."), "true\n")

        # The hook holds back a pod whose end would cost the majority.
        hook = pods.containers[0].start_exec(*pods.pre_stop())
        with self.assertRaises(subprocess.TimeoutExpired):
            hook.wait(3)
        pods.start(2)
        output, _ = hook.communicate(timeout=TIMEOUT)
        self.assertEqual(hook.returncode, 0, output)
        self.assertFalse(pods.probe(0, "readiness"))
        self.assertTrue(pods.probe(0, "liveness"))

        # The first pod loses its volume, and must not form a cluster of its own.
        pods.await_ready(2)
        pods.lose_volume(0)
        pods.start(0)
        pods.await_ready(0)
        until("a new replica on the first pod", lambda: has_three_voters(pods.containers[0]))
        pods.delete(1)
        traffic.await_progress()

        # All stop at once, and come back.
        for ordinal in [0, 2]:
            pods.crash(ordinal)
        start_all(pods)
        traffic.await_progress()
        self.assertEqual(traffic.lost(), set())
        print(f"{len(traffic.confirmed)} confirmed messages were kept", end=" ... ", flush=True)

    def test_the_operators_pods_keep_confirmed_messages(self):
        with Site() as site:
            pods = StatefulSet(site, "shop", list(yaml.safe_load_all(Path(__file__).with_name("operator.yaml").read_text())))
            self.live_through_faults(pods, "default_user_x1", "a-generated_password")
            # The operator runs these after a rollout.
            pods.containers[0].exec("rabbitmqctl", "enable_feature_flag", "all")
            pods.containers[0].exec("rabbitmq-queues", "rebalance", "all")
            pods.containers[0].exec("rabbitmq-plugins", "set", "rabbitmq_peer_discovery_k8s", "rabbitmq_management", "rabbitmq_top")

    @needs_helm
    def test_the_charts_pods_keep_confirmed_messages(self):
        with Site() as site:
            pods = StatefulSet(site, "shop", render("serviceMonitor.enabled=true", "alerts.enabled=true"))
            self.live_through_faults(pods, "admin", pods.data("Secret", "warren")["password"].decode())
            rules = yaml.dump(pods.objects["PrometheusRule", "warren"]["spec"])
            page = pods.containers[0].exec("curl", "-fsS", "localhost:15692/metrics", "localhost:15692/metrics/health")
            names = set(re.findall(r"\b(?:rabbitmq|warren)_\w+", rules))
            self.assertTrue(names)
            self.assertEqual(names - set(re.findall(r"^\w+", page, re.MULTILINE)), set())

    @needs_helm
    def test_the_chart_with_tls_everywhere_and_definitions(self):
        with Site() as site:
            certificate, key = site.directory / "tls.crt", site.directory / "tls.key"
            authority, authority_key = site.directory / "ca.crt", site.directory / "ca.key"
            request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
            run(*request, "-subj", "/CN=authority", "-addext", "keyUsage=keyCertSign", "-out", authority, "-keyout", authority_key)
            request += ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=DNS:*.warren-nodes.shop"]
            run(*request, "-subj", "/CN=warren", "-out", certificate, "-keyout", key, "-CA", authority, "-CAkey", authority_key)
            definitions = {
                "vhosts": [{"name": "/"}],
                "users": [{"name": "shop", "password": "secret", "tags": []}],
                "permissions": [{"user": "shop", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
                "queues": [{"vhost": "/", "name": QUEUE, "durable": True, "arguments": {"x-queue-type": "quorum"}}],
            }
            manifests = render(
                "tls.secretName=tls,tls.peerSecretName=tls,tls.only=true,tls.verifyClients=true",
                "definitions.secretName=definitions,plugins={rabbitmq_web_amqp,rabbitmq_web_mqtt,rabbitmq_web_stomp,rabbitmq_stream}",
            )
            manifests.append(secret("tls", {path.name: path.read_text() for path in [certificate, key, authority]}))
            manifests.append(secret("definitions", {"definitions.json": json.dumps(definitions)}))
            pods = StatefulSet(site, "shop", manifests)
            start_all(pods)
            first = pods.containers[0]
            self.assertTrue(has_three_voters(first))
            self.assertRegex(first.log(), r"started TLS \(SSL\) listener on \S+:5671")
            listening = {int(port) for port in re.findall(r"port: (\d+)", first.exec("rabbitmq-diagnostics", "listeners"))}
            self.assertEqual(listening, {port["containerPort"] for port in pods.main["ports"]})
            self.assertEqual(listening, {5551, 5671, 8883, 15671, 15673, 15676, 15677, 15692, 25672, 61614})

            context = ssl.create_default_context(cafile=authority)
            nodes = clients(pods, "shop", "secret", port=5671, ssl_options=pika.SSLOptions(context, first.spec.hostname))
            with self.assertRaises((pika.exceptions.AMQPError, OSError)):
                pika.BlockingConnection(nodes()[0])
            context.load_cert_chain(certificate, key)
            traffic = Traffic(nodes)
            traffic.await_progress()
            self.assertEqual(traffic.lost(), set())

    @needs_helm
    def test_the_pods_zones_become_the_tag_that_spreads_replicas(self):
        with Site() as site:
            pods = StatefulSet(site, "shop", render("zoneAwareness.enabled=true", "auth.password=chosen"))
            pods.start(0)
            self.assertNotEqual(pods.containers[0].wait(), 0)
            self.assertIn("needs the pod label", pods.containers[0].log())

            pods.zones = dict(enumerate("abc"))
            start_all(pods)
            traffic = Traffic(clients(pods, "admin", "chosen"))
            traffic.await_progress()
            traffic.stop()
            rows = json.loads(pods.containers[0].exec("rabbitmq-queues", "quorum_status", QUEUE, "--formatter", "json"))
            self.assertEqual([row["AZ"] for row in rows], ["a", "b", "c"])

    @needs_helm
    def test_the_chart_refuses_values_that_would_not_do_what_they_say(self):
        for value, reason in [("replicas=2", "replicas"), ("replica=3", "replica"), ("tls.only=true", "need tls.secretName")]:
            with self.assertRaisesRegex(AssertionError, f"(?s)Error: .*{reason}"):
                render(value)
