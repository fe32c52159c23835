"""Runs the `test_` functions of modules in amqp10/, each in a virtual host of its own."""

import importlib
import traceback

from amqp10.case import Case
from scenario import run


def arguments(parser):
    parser.add_argument("--modules", required=True, help="comma-separated; MODULE or MODULE:PART_OF_A_TEST_NAME")
    parser.add_argument("--nodes", required=True, help="JSON: the name, pid and ctl command of each node")
    parser.add_argument("--package", default="amqp10", help="the directory of the modules")


def body(scenario):
    failed = []
    for selection in scenario.options.modules.split(","):
        module, _, part = selection.partition(":")
        for name, test in vars(importlib.import_module(f"{scenario.options.package}.{module}")).copy().items():
            if not name.startswith("test_") or part not in name:
                continue
            for kind in getattr(test, "kinds", ["classic"]):
                try:
                    with Case(scenario, f"{name}-{kind}", kind) as case:
                        test(case)
                    scenario.passed.append(name)
                except Exception:  # noqa: BLE001 - one failure must not hide the others
                    traceback.print_exc()
                    failed.append(f"{name} ({kind})")
    scenario.check("all tests pass", scenario.passed and not failed, failed)


if __name__ == "__main__":
    run("amqp10_suite", body, arguments)
