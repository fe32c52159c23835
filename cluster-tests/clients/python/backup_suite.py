"""Runs functions of the modules in backup/, in order."""

import argparse
import importlib
import json
from pathlib import Path

from backup.site import Site
from scenario import Scenario, run


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--steps", required=True, help="comma-separated MODULE.FUNCTION")
    parser.add_argument("--nodes", required=True, type=json.loads, help="JSON: the name, ports and files of each node")
    parser.add_argument("--warren", required=True, help="the binary")
    parser.add_argument("--files", required=True, type=Path, help="a directory that outlasts the cluster")


def body(scenario: Scenario) -> None:
    for step in scenario.options.steps.split(","):
        module, function = step.split(".")
        getattr(importlib.import_module(f"backup.{module}"), function)(Site(scenario))
        scenario.passed.append(step)


if __name__ == "__main__":
    run("backup_suite", body, arguments)
