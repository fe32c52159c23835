"""Runs the `test_` functions of modules in forwarding/, each in virtual hosts of its own.

Those marked `alone` run last and in order; the others run concurrently if the peer is a Warren.
"""

import argparse
import importlib
import json
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from forwarding.site import Site
from scenario import Scenario, run


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--modules", required=True, help="comma-separated; MODULE or MODULE:PART_OF_A_TEST_NAME")
    parser.add_argument("--home", required=True, type=json.loads, help="the nodes of the cluster under test")
    parser.add_argument("--peer", required=True, type=json.loads, help="the nodes of another cluster")


def body(scenario: Scenario) -> None:
    def attempt(test: Callable[[Site, Site], None]) -> None:
        vhost = test.__name__
        try:
            with Site(scenario.options.home, vhost) as home, Site(scenario.options.peer, vhost) as peer:
                test(home, peer)
            scenario.passed.append(vhost)
        except Exception:  # noqa: BLE001 - one failure must not hide the others
            traceback.print_exc()

    tests = []
    for selection in scenario.options.modules.split(","):
        module, _, part = selection.partition(":")
        members = vars(importlib.import_module(f"forwarding.{module}")).items()
        tests += [test for name, test in members if name.startswith("test_") and part in name]
    # RabbitMQ answers 500 now and then if upstreams of one name are set concurrently, even in different virtual hosts.
    with ThreadPoolExecutor(4 if "warren" in scenario.options.peer[0] else 1) as pool:
        list(pool.map(attempt, [test for test in tests if not hasattr(test, "alone")]))
    for test in tests:
        if hasattr(test, "alone"):
            attempt(test)
    failed = [test.__name__ for test in tests if test.__name__ not in scenario.passed]
    scenario.check("all tests pass", tests and not failed, failed)


if __name__ == "__main__":
    run("forwarding_suite", body, arguments)
