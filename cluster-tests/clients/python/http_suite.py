"""Runs the `test_` functions of modules in http_api/, each in a virtual host of its own."""

import importlib
import traceback
from argparse import ArgumentParser

from http_api.case import Case
from scenario import Scenario, run


def arguments(parser: ArgumentParser) -> None:
    parser.add_argument("--modules", required=True, help="comma-separated")
    parser.add_argument("--nodes", required=True, help="JSON: the name, pid, HTTP port and command of each node")
    parser.add_argument("--other-port", type=int, help="an HTTPS listener, or another cluster")
    parser.add_argument("--ca-file")


def body(scenario: Scenario) -> None:
    failed = []
    for module in scenario.options.modules.split(","):
        for name, test in vars(importlib.import_module(f"http_api.{module}")).items():
            if not name.startswith("test_"):
                continue
            try:
                test(Case(scenario, name, "/broker" if module == "settings" else ""))
                scenario.passed.append(name)
            except Exception:  # noqa: BLE001 - one failure must not hide the others
                traceback.print_exc()
                failed.append(name)
            scenario.close()
    scenario.check("all tests pass", scenario.passed and not failed, failed)


if __name__ == "__main__":
    run("http_suite", body, arguments)
