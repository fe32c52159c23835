"""These cases hand files to later ones, which may run against another cluster."""

from pathlib import Path

import pytest

from backup.site import Site


def pytest_addoption(parser):
    parser.addoption("--warren", help="the binary")
    parser.addoption("--files", type=Path, help="a directory that outlasts the cluster")


@pytest.fixture
def site(scenario):
    return Site(scenario)
