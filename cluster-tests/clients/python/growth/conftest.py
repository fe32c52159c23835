"""The small node that the rows grow on."""

import json
import resource

import pytest

from growth.node import Node


def pytest_addoption(parser):
    parser.addoption("--node", type=json.loads, help="its process id and its ports, as JSON")
    parser.addoption("--total", type=int, help="its memory in MiB")
    parser.addoption("--scale", type=int, default=1, help="multiplies the size of each row")


@pytest.fixture(scope="session")
def node(pytestconfig):
    # A flood of connections takes a few thousand sockets.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    return Node(pytestconfig.option.node)
