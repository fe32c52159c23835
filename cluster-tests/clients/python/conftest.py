"""What all pytest cases share. A test in ../../tests starts the nodes, and describes them in options."""

import json
import os
import re
import sys
import threading

import pytest
from mqtt.case import Case
from scenario import Scenario

EXIT_STATUS = pytest.StashKey[int]()


def pytest_addoption(parser):
    parser.addoption("--ports", help="AMQP ports on loopback, one per node, comma-separated")
    parser.addoption("--nodes", help="JSON: the name, process id, ports and command line of each node")
    parser.addoption("--select", help="the cases to run, in order: comma-separated MODULE or MODULE:PART_OF_A_NAME")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Unlike -k, --select keeps its order, and fails if a renamed case would no longer run."""
    if config.option.select:
        selected = []
        for entry in config.option.select.split(","):
            module, _, part = entry.partition(":")
            matching = [item for item in items if item.path.stem == module and part in item.name]
            if not matching:
                raise pytest.UsageError(f"no case matches {entry}")
            selected += matching
        items[:] = selected

    items.sort(key=lambda item: item.get_closest_marker("alone") is not None)


def pytest_sessionfinish(session, exitstatus):
    session.config.stash[EXIT_STATUS] = exitstatus


@pytest.hookimpl(trylast=True)
def pytest_unconfigure(config):
    """Threads that still wait for a node must not keep the process alive."""
    if threading.active_count() > 1 and EXIT_STATUS in config.stash:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(config.stash[EXIT_STATUS])


@pytest.fixture(scope="session")
def scenario(pytestconfig):
    shared = Scenario("pytest", pytestconfig.option)
    yield shared
    if shared.facts:
        print(json.dumps(shared.facts))
    shared.close()


@pytest.fixture
def kind():
    """The type of the queues that a case declares, or `local` for classic queues with one copy."""
    return "classic"


@pytest.fixture
def case(scenario, request, kind):
    """A virtual host of the case's own. Directories that need other clients override this."""
    with Case(scenario, re.sub(r"\W", "_", request.node.name), kind) as opened:
        yield opened
