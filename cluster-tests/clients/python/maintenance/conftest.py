"""The cases start their own nodes on fixed ports, so they need a network namespace of their own."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from maintenance.cluster import Cluster, Vhost

# The lines of the logs that are shown after a failure.
NOTABLE = re.compile(r"\[(warning|error)\]|panicked|restarting|node drained|startup complete")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--warren", type=Path, help="the binary")


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(request.config.option.warren, tmp_path_factory.mktemp("nodes")) as started:
        started.grow_to(3)
        yield started
        if request.session.testsfailed:
            for node in started.nodes:
                print(node.name, *(line for line in node.log() if NOTABLE.search(line)), sep="\n")


@pytest.fixture
def vhost(cluster: Cluster) -> Iterator[Vhost]:
    created = Vhost(cluster)
    yield created
    created.delete()
