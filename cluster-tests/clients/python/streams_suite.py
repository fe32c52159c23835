"""Runs the `test_` functions of modules in streams/, each in a virtual host of its own."""

import asyncio
import importlib
import traceback

from amqp10.case import Case
from amqp10_suite import arguments
from scenario import Scenario, run


def body(scenario: Scenario) -> None:
    failed = []
    for selection in scenario.options.modules.split(","):
        module, _, part = selection.partition(":")
        for name, test in vars(importlib.import_module(f"streams.{module}")).items():
            if not name.startswith("test_") or part not in name:
                continue
            try:
                with Case(scenario, name, "stream") as case:
                    if coroutine := test(case):
                        asyncio.run(asyncio.wait_for(coroutine, 90))
                scenario.passed.append(name)
            except Exception:  # noqa: BLE001 - one failure must not hide the others
                traceback.print_exc()
                failed.append(name)
    scenario.check("all tests pass", scenario.passed and not failed, failed)


if __name__ == "__main__":
    run("streams_suite", body, arguments)
