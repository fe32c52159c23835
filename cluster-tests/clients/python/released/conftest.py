"""The nodes have a network namespace of their own, and so the default ports of MQTT, STOMP and streams."""

import pytest


def pytest_addoption(parser):
    parser.addoption("--source", choices=["data", "backup"], help="whether the nodes opened data or restored a backup")
    parser.addoption("--release", help="the commit that wrote the fixture")


@pytest.fixture
def from_data(pytestconfig):
    """A backup lacks `redelivered`, deduplication keys and the types of bindings' arguments."""
    return pytestconfig.option.source == "data"
