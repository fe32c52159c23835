"""These cases hand files to later ones, which may run against another cluster."""

import os
from pathlib import Path

import pytest

from backup.bucket import Bucket
from backup.site import Site


def pytest_addoption(parser):
    parser.addoption("--warren", help="the binary")
    parser.addoption("--files", type=Path, help="a directory that outlasts the cluster")
    parser.addoption("--s3", help="the URL of an S3 store on loopback")
    parser.addoption("--s3-pid", type=int, help="its process id")


@pytest.fixture
def site(scenario):
    return Site(scenario)


@pytest.fixture
def bucket(site: Site, monkeypatch: pytest.MonkeyPatch) -> Bucket:
    """Points the commands at the test's store, whatever the machine's variables and configuration say."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "RCLONE_"))]:
        monkeypatch.delenv(name)
    bucket = Bucket(site)
    for name, value in bucket.variables().items():
        monkeypatch.setenv(name, value)
    return bucket
