"""Runs the `test_` functions of modules in mqtt/, each in a virtual host of its own."""

import argparse
import importlib
import traceback

from mqtt.case import Case
from scenario import Scenario, run


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--modules", required=True, help="comma-separated; MODULE or MODULE:PART_OF_A_TEST_NAME")
    parser.add_argument("--nodes", required=True, help="JSON: the ports, pid and ctl command of each node")
    parser.add_argument("--package", default="mqtt", help="the directory of the modules")


def body(scenario: Scenario) -> None:
    failed = []
    for selection in scenario.options.modules.split(","):
        module, _, part = selection.partition(":")
        for name, test in vars(importlib.import_module(f"{scenario.options.package}.{module}")).copy().items():
            if name.startswith("test_") and part in name:
                try:
                    with Case(scenario, name, "classic") as case:
                        test(case)
                    scenario.passed.append(name)
                except Exception:  # noqa: BLE001 - one failure must not hide the others
                    traceback.print_exc()
                    failed.append(name)
    scenario.check("all tests pass", scenario.passed and not failed, failed)


if __name__ == "__main__":
    run("mqtt_suite", body, arguments)
