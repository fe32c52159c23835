"""The image under Docker: the manual's Compose file, that of three nodes, and Testcontainers."""

import json
import os
import re
import secrets
import tempfile
import unittest
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pika
import yaml
from commands import TIMEOUT, run
from testcontainers.community.rabbitmq import RabbitMqContainer
from testcontainers.core.config import testcontainers_config
from traffic import Traffic, loopback

ROOT = Path(__file__).resolve().parents[3]
IMAGE = os.environ["WARREN_IMAGE"]
UP = ["up", "--no-build", "--wait", "--wait-timeout", str(TIMEOUT)]
Compose = Callable[..., str]


@contextmanager
def project(text: str, directory: Path) -> Iterator[Compose]:
    """Runs a Compose file under a new name and on free ports of loopback, so that it touches no other project."""
    document = yaml.safe_load(text.replace("image: warren:latest", f"image: {IMAGE}"))
    for service in document["services"].values():
        service["ports"] = [f"127.0.0.1::{port.split(':')[-1]}" for port in service["ports"]]
        # Docker's limits are too short for an emulated machine.
        service["stop_grace_period"] = f"{TIMEOUT}s"
        service["healthcheck"] = {"timeout": f"{TIMEOUT}s", "start_period": f"{TIMEOUT}s"}

    with tempfile.NamedTemporaryFile("w") as file:
        yaml.safe_dump(document, file)
        options = ["--file", file.name, "--project-directory", directory, "--project-name", f"warren-{secrets.token_hex(4)}"]
        compose = partial(run, "env", f"WARREN_ERLANG_COOKIE={secrets.token_hex(24)}", "docker", "compose", *options)
        try:
            compose(*UP)
            yield compose
        except Exception:
            print(compose("logs", "--tail", "40"))
            raise
        finally:
            compose("down", "--volumes")


def address(compose: Compose, service: str) -> pika.ConnectionParameters:
    _, port = compose("port", service, "5672").split(":")
    return loopback(int(port))


class Docker(unittest.TestCase):
    def check_down_and_up(self, compose: Compose, first: str, then: str) -> None:
        """Publishes through the service `first`, and expects the messages at `then`."""
        nodes = [address(compose, first)]
        traffic = Traffic(lambda: nodes)
        traffic.await_progress()
        traffic.stop()

        compose("stop")
        statuses = run("docker", "inspect", "--format", "{{.State.ExitCode}}", *compose("ps", "--all", "--quiet").split())
        self.assertEqual(set(statuses.split()), {"0"})
        compose("down")

        compose(*UP)
        nodes[0] = address(compose, then)
        self.assertEqual(traffic.lost(), set())

    def test_the_manuals_compose_file_keeps_its_messages(self) -> None:
        [text] = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/guides/containers.md").read_text(), re.DOTALL)
        with project(text, ROOT) as compose:
            self.check_down_and_up(compose, "rabbitmq", "rabbitmq")

    def test_three_nodes_keep_their_cluster_and_its_messages(self) -> None:
        directory = ROOT / "node/packaging/compose"
        with project((directory / "compose.yaml").read_text(), directory) as compose:
            self.check_down_and_up(compose, "warren1", "warren3")
            status = json.loads(compose("exec", "-T", "warren2", "rabbitmqctl", "cluster_status", "--formatter", "json"))
            self.assertEqual(sorted(status["disk_nodes"]), [f"rabbit@warren{number}" for number in [1, 2, 3]])

    def test_testcontainers_starts_it_as_rabbitmq(self) -> None:
        # The reaper is an image to pull, and the guest has no network.
        testcontainers_config.ryuk_disabled = True
        testcontainers_config.max_tries = TIMEOUT

        with RabbitMqContainer(IMAGE, username="shop", password=secrets.token_hex(8), vhost="orders") as broker:
            traffic = Traffic(lambda: [broker.get_connection_params()])
            traffic.await_progress()
            self.assertEqual(traffic.lost(), set())
