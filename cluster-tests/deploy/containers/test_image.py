"""One container, as `docker run` and Testcontainers use it, and the Compose file."""

import json
import os
import re
import unittest

import pika
import yaml
from commands import until
from sandbox import CONFIG, PACKAGING, RABBITMQ, Container, Site, Spec
from traffic import Traffic

HOME = "/var/lib/rabbitmq"


def volume(site, name, owner):
    directory = site.directory / name
    directory.mkdir(exist_ok=True)
    os.chown(directory, owner, owner)
    return directory, False


class Image(unittest.TestCase):
    def test_it_runs_as_999_on_a_read_only_root_and_keeps_its_data_in_the_volume(self):
        with Site() as site:
            spec = Spec("mq", {"RABBITMQ_DEFAULT_PASS": "guest"}, {HOME: volume(site, "data", RABBITMQ)}, user=RABBITMQ)
            node = Container(site, spec)
            until("the last line of a start", lambda: "Server startup complete" in node.log())
            self.assertRegex(node.log(), r"started TCP listener on \S+:5672")
            self.assertNotIn("warning", node.log().lower())
            self.assertFalse(node.passes("touch", "/etc/rabbitmq/written"))
            self.assertIn("rabbitmq_build_info", node.exec("curl", "-fsS", "localhost:15692/metrics"))
            traffic = Traffic(lambda: [pika.ConnectionParameters(site.addresses["mq"])])
            traffic.await_progress()
            traffic.stop()
            node.stop()
            self.assertEqual(sorted(path.name for path in (site.directory / "data").iterdir()), [".erlang.cookie", "mnesia"])
            Container(site, spec).await_healthy()
            self.assertEqual(traffic.lost(), set())

    def test_guest_is_told_which_variable_admits_it_from_other_hosts(self):
        with Site() as site:
            Container(site, Spec("mq", mounts={HOME: volume(site, "data", RABBITMQ)})).await_healthy()
            with self.assertRaisesRegex(pika.exceptions.ProbableAuthenticationError, "RABBITMQ_DEFAULT_PASS"):
                pika.BlockingConnection(pika.ConnectionParameters(site.addresses["mq"]))

    def test_the_entry_point_takes_over_the_volume_and_drops_root(self):
        with Site() as site:
            variables = {"RABBITMQ_DEFAULT_USER": "shop", "RABBITMQ_DEFAULT_PASS": "secret"}
            node = Container(site, Spec("mq", variables, {HOME: volume(site, "data", 0)}, read_only=False))
            node.await_healthy()
            self.assertRegex(node.exec("cat", "/proc/1/status"), r"Uid:(\t999){4}\nGid:(\t999){4}\n(.*\n)*CapEff:\t0+\n")
            node.exec("rabbitmqctl", "authenticate_user", "shop", "secret")
            for tool in ["diagnostics", "plugins", "queues", "streams", "upgrade"]:
                node.exec(f"rabbitmq-{tool}", "help")
            node.exec("docker-entrypoint.sh", "rabbitmq-plugins", "enable", "rabbitmq_mqtt", "rabbitmq_top")
            node.exec("rabbitmq-diagnostics", "check_port_listener", "1883")
            self.assertIn("rabbitmq_mqtt", node.exec("cat", "/etc/rabbitmq/enabled_plugins"))
            node.exec("bash", "-c", '[ ! -e /etc/warren ] && [ -z "$RABBITMQ_DATA_DIR" ] && [ -s /etc/ssl/certs/ca-certificates.crt ]')
            self.assertEqual(list(CONFIG["Volumes"]), [HOME])

    def test_a_new_node_keeps_its_data_in_bitnamis_volume_or_does_not_start(self):
        with Site() as site:
            variables = {"RABBITMQ_USERNAME": "shop", "RABBITMQ_PASSWORD": "secret"}
            mounts = {"/bitnami": volume(site, "data", 0)}
            self.assertEqual(Container(site, Spec("mq", variables, mounts, user=1001, read_only=False)).wait(), 78)

            node = Container(site, Spec("mq", variables, mounts, read_only=False))
            node.await_healthy()
            self.assertEqual(node.exec("rabbitmqctl", "-s", "list_users"), "shop\t[administrator]\n")
            self.assertTrue((site.directory / "data/rabbitmq/mnesia/rabbit@localhost").is_dir())

    def test_a_generated_secret_stays_with_the_data_and_a_supplied_one_wins(self):
        with Site() as site:
            data = {f"{HOME}/mnesia": volume(site, "data", 0)}
            supplied = site.directory / "secret"
            supplied.touch(0o600)
            supplied.write_text("a supplied secret")

            hashes = []
            for mounts in [data, data | {f"{HOME}/.erlang.cookie": (supplied, False)}, data]:
                node = Container(site, Spec("mq", mounts=mounts, read_only=False))
                node.await_healthy()
                hashes.append(node.exec("rabbitmqctl", "-q", "erlang_cookie_hash"))
                node.stop()
            self.assertNotEqual(hashes[0], hashes[1])
            self.assertEqual(hashes[0], hashes[2])

    def test_a_volume_at_the_path_of_bitnamis_chart_gets_the_data(self):
        with Site() as site:
            mounts = {"/opt/bitnami/rabbitmq/.rabbitmq/mnesia": volume(site, "data", 0)}
            Container(site, Spec("mq", mounts=mounts, read_only=False)).await_healthy()
            self.assertTrue((site.directory / "data/rabbit@localhost/node.json").is_file())

    @unittest.skipIf(os.environ.get("RABBITMQADMIN") == "no", "the image was built without it")
    def test_rabbitmqadmin_declares_a_queue(self):
        with Site() as site:
            node = Container(site, Spec("mq", mounts={HOME: volume(site, "data", RABBITMQ)}))
            node.await_healthy()
            node.exec("rabbitmqadmin", "declare", "queue", "--name", "orders", "--type", "quorum")
            self.assertEqual(node.exec("rabbitmqctl", "-s", "list_queues", "name", "type"), "orders\tquorum\n")
            node.exec("sh", "-c", "curl -fsS localhost:15672/cli/rabbitmqadmin | cmp - /usr/local/bin/rabbitmqadmin")

    def test_the_services_of_the_compose_file_form_a_cluster(self):
        directory = PACKAGING / "compose"
        services = yaml.safe_load((directory / "compose.yaml").read_text())["services"].values()
        services = [service for service in services if "profiles" not in service]
        charted = set(re.findall(r"\b(?:rabbitmq|warren)_\w+", (directory / "grafana/dashboards/warren.json").read_text()))
        with Site() as site:
            specs = []
            for service in services:
                mounts = {}
                for source, target, *_ in (mount.split(":") for mount in service["volumes"]):
                    mounts[target] = (directory / source, True) if source.startswith(".") else volume(site, source, RABBITMQ)
                self.assertEqual(list(service["environment"]), ["RABBITMQ_ERLANG_COOKIE", "RABBITMQ_DEFAULT_PASS"])
                specs.append(Spec(service["hostname"], service["environment"] | {"RABBITMQ_ERLANG_COOKIE": "s" * 32}, mounts))
            for _ in ["up", "down and up"]:
                nodes = [Container(site, spec) for spec in specs]
                for node in nodes:
                    node.await_healthy()
                nodes[0].exec("rabbitmqctl", "await_online_nodes", "3")
                status = json.loads(nodes[2].exec("rabbitmqctl", "cluster_status", "--formatter", "json"))
                self.assertEqual(sorted(status["disk_nodes"]), [f"rabbit@warren{number}" for number in [1, 2, 3]])
                traffic = Traffic(lambda: [pika.ConnectionParameters(site.addresses["warren1"])])
                traffic.await_progress()
                traffic.stop()
                pages = "".join(node.exec("curl", "-fsS", "localhost:15692/metrics") for node in nodes)
                self.assertEqual(charted - set(re.findall(r"^\w+", pages, re.MULTILINE)), set())
                for node in nodes:
                    node.stop()
