"""Runs the `test_` functions of modules in stomp_cases/, each in a virtual host of its own."""

import argparse
import importlib
import traceback

from scenario import Scenario, run
from stomp_cases.case import Case


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--modules", required=True, help="comma-separated; MODULE or MODULE:PART_OF_A_TEST_NAME")
    parser.add_argument("--nodes", required=True, help="JSON: the ports, name, pid and command of each node")


def body(scenario: Scenario) -> None:
    failed = []
    for module, _, part in (selection.partition(":") for selection in scenario.options.modules.split(",")):
        cases = vars(importlib.import_module(f"stomp_cases.{module}"))
        for name in (name for name in cases if name.startswith("test_") and part in name):
            try:
                with Case(scenario, name) as case:
                    cases[name](case)
                scenario.passed.append(name)
            except Exception:  # noqa: BLE001 - one failure must not hide the others
                traceback.print_exc()
                failed.append(name)
    scenario.check("all tests pass", scenario.passed and not failed, failed)


if __name__ == "__main__":
    run("stomp_suite", body, arguments)
