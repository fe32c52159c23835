"""What the chart renders. These tests need only helm."""

import base64
import json
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import yaml

CHART = Path(__file__).resolve().parents[3] / "node/packaging/helm/warren"


def render(values, chart=CHART):
    command = ["helm", "template", "shop", chart, "--values", "-"]
    done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)
    if done.returncode:
        raise ValueError(done.stderr)
    return {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in yaml.safe_load_all(done.stdout) if manifest}


@unittest.skipUnless(shutil.which("helm"), "helm is not installed")
class Chart(unittest.TestCase):
    def test_a_parent_chart_switches_two_clusters_on_and_off(self):
        with tempfile.TemporaryDirectory() as parent:
            shutil.copytree(CHART, Path(parent, "charts/warren"))
            dependencies = [{"name": "warren", "version": "*", "alias": name, "condition": f"{name}.enabled"} for name in "ab"]
            chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
            Path(parent, "Chart.yaml").write_text(json.dumps(chart))
            both = render({"global": {"any": 1}} | {name: {"enabled": True, "fullnameOverride": name} for name in "ab"}, parent)
            self.assertEqual(render({name: {"enabled": False} for name in "ab"}, parent), {})

        selector = both["Service", "a"]["spec"]["selector"].items()
        selected = [name for name in "ab" if selector <= both["StatefulSet", name]["spec"]["template"]["metadata"]["labels"].items()]
        self.assertEqual(selected, ["a"])

    def test_values_reach_their_objects(self):
        volume, mount = {"name": "extra", "emptyDir": {}}, {"name": "extra", "mountPath": "/extra"}
        objects = render(
            {
                "fullnameOverride": "mq",
                "auth": {"password": "p#$: w"},
                "podLabels": {"team": "shop"},
                "priorityClassName": "high",
                "extraVolumes": [volume],
                "extraVolumeMounts": [mount],
                "ingress": {"enabled": True, "hostname": "mq.example.com", "className": "edge", "tlsSecretName": "site"},
            }
        )
        self.assertEqual({name for _, name in objects}, {"mq", "mq-nodes"})
        self.assertEqual(base64.b64decode(objects["Secret", "mq"]["data"]["password"]), b"p#$: w")

        pod = objects["StatefulSet", "mq"]["spec"]["template"]
        self.assertEqual((pod["metadata"]["labels"]["team"], pod["spec"]["priorityClassName"]), ("shop", "high"))
        self.assertIn(volume, pod["spec"]["volumes"])
        self.assertIn(mount, pod["spec"]["containers"][0]["volumeMounts"])

        ingress = objects["Ingress", "mq"]["spec"]
        self.assertEqual(ingress["tls"], [{"hosts": ["mq.example.com"], "secretName": "site"}])
        self.assertEqual(ingress["rules"][0]["http"]["paths"][0]["backend"]["service"], {"name": "mq", "port": {"name": "http"}})

    def test_an_override_that_repeats_the_name_changes_nothing(self):
        values = {"auth": {"existingSecret": "mine"}}
        self.assertEqual(render(values | {"fullnameOverride": "shop-warren"}), render(values))

    def test_a_new_cluster_needs_a_majority_of_the_pods(self):
        for replicas, majority in [(1, 1), (3, 2), (5, 3)]:
            config = render({"replicas": replicas})["ConfigMap", "shop-warren"]["data"]["rabbitmq.conf"]
            self.assertIn(f"cluster_formation.k8s.min_pods = {majority}\n", config)

    def test_a_plain_listener_in_config_replaces_the_charts(self):
        def plain_lines(config):
            plugins = ["rabbitmq_mqtt", "rabbitmq_web_mqtt"]
            objects = render({"tls": {"secretName": "tls", "verifyClients": True}, "plugins": plugins, "config": config})
            lines = objects["ConfigMap", "shop-warren"]["data"]["rabbitmq.conf"].splitlines()
            return {line for line in lines if ".tcp." in line and not line.startswith(("management", "#"))}

        own = {"listeners.tcp.default = 5672", "mqtt.listeners.tcp.default = 1883", "web_mqtt.tcp.port = 15675"}
        self.assertEqual(plain_lines("# listeners.tcp.1 = 5672"), own)
        for line, replaced in [
            ("listeners.tcp.1 = 5672", "listeners.tcp.default = 5672"),
            ("mqtt.listeners.tcp.local = 127.0.0.1:11883", "mqtt.listeners.tcp.default = 1883"),
            ("web_mqtt.tcp.listener = 127.0.0.1:15675", "web_mqtt.tcp.port = 15675"),
        ]:
            self.assertEqual(plain_lines(f"heartbeat = 30\n{line}\n"), own - {replaced} | {line})

    def test_scaling_restarts_no_pod(self):
        one, five = (render({"replicas": count})["StatefulSet", "shop-warren"]["spec"]["template"] for count in [1, 5])
        self.assertEqual(one, five)

    def test_zones_need_no_default_that_an_older_release_lacks(self):
        objects = render({"zoneAwareness": {"enabled": True, "podLabel": None}})
        variables = objects["StatefulSet", "shop-warren"]["spec"]["template"]["spec"]["containers"][0]["env"]
        zone = next(variable for variable in variables if variable["name"] == "POD_ZONE")
        self.assertEqual(zone["valueFrom"]["fieldRef"]["fieldPath"], "metadata.labels['topology.kubernetes.io/zone']")

    def test_values_that_would_have_no_effect_are_refused(self):
        for values, reason in [
            ({"enabled": False}, "parent chart"),
            ({"auth": {"password": "a", "existingSecret": "b"}}, "no effect"),
            ({"ingress": {"enabled": True}}, "ingress.hostname"),
            ({"podLabels": {"app.kubernetes.io/name": "a"}}, "own label"),
            ({"fullnameOverride": "Not_a_name"}, "fullnameOverride"),
        ]:
            with self.assertRaisesRegex(ValueError, reason):
                render(values)
