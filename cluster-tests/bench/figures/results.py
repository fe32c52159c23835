"""Reads what bench/run.sh leaves in BROKER/CASE: ROUND.jsonl, stderr, and the file `finished` if every round ran to its end."""

import json
from pathlib import Path
from statistics import median
from typing import Any

# The numbers of one round. Keys of nested objects are joined with dots.
Round = dict[str, float]


class CaseFailed(Exception):
    """A case has no valid result."""


def medians(directory: Path) -> Round:
    """Each number's own median: the round with the middle rate need not have the middle latency or cost."""
    if not directory.is_dir():
        raise CaseFailed("not run")
    rounds = [read_round(path) for path in directory.glob("*.jsonl")]
    if not (directory / "finished").exists() or not all(rounds):
        lines = (directory / "stderr").read_text(errors="replace").strip().splitlines()
        raise CaseFailed(lines[-1] if lines else "no result")
    return {key: median(numbers[key] for numbers in rounds if key in numbers) for key in rounds[0]}


def read_round(path: Path) -> Round:
    try:
        raw = {key: value for line in path.read_text().splitlines() for key, value in json.loads(line).items()}
    except ValueError as error:
        raise CaseFailed(f"{path.name} is not JSON: {error}") from error
    for key in ("errors", "failure", "nacked", "unknown"):
        if raw.get(key):
            raise CaseFailed(f"{key}: {raw[key]}")
    numbers = flatten(raw) | derive(raw)
    if numbers.get("throughput") == 0:
        raise CaseFailed("no message passed")
    return numbers


def flatten(raw: dict[str, Any], prefix: str = "") -> Round:
    numbers: Round = {}
    for key, value in raw.items():
        if isinstance(value, dict):
            numbers |= flatten(value, f"{prefix}{key}.")
        elif isinstance(value, int | float):
            numbers[prefix + key] = value
    return numbers


def derive(raw: dict[str, Any]) -> Round:
    """Gives the loads of all protocols the same keys."""
    if "received_per_second" in raw:
        return {"throughput": raw["received_per_second"]}
    if "consumed_per_second" not in raw:
        return {}
    numbers = {"throughput": raw["consumed_per_second" if raw["consumers"] else "confirmed_per_second"]}
    if raw["confirmed_per_second"]:
        numbers["consumed_share"] = raw["consumed_per_second"] / raw["confirmed_per_second"]
    if confirm := raw["confirm_us"]:
        numbers |= {f"{name}_ms": confirm[name] / 1000 for name in ("p50", "p99", "max")}
    if nodes := raw["watched"]:
        numbers["cpu_seconds"] = sum(node["cpu_seconds"] for node in nodes)
        numbers["cores"] = numbers["cpu_seconds"] / max(raw["seconds"], 0.001)
        numbers["cpu_us_each"] = numbers["cores"] * 1e6 / max(numbers["throughput"], 1)
        numbers["resident_mb"] = max(node["resident_bytes"] for node in nodes) / 1e6
        if published := raw["confirmed_per_second"] * raw["seconds"] * raw["size"]:
            numbers["written"] = sum(node["written_bytes"] for node in nodes) / len(nodes) / published
    return numbers


class Run:
    """The results of figures.sh. Remembers why figures that were asked for are missing."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.facts = dict(line.split("=", 1) for line in (directory / "run.txt").read_text().splitlines())
        self.failures: dict[str, str] = {}
        # The cases whose first attempt failed.
        self.repeated = sorted(f"{path.parent.name}/{path.name}" for path in directory.glob("failed/*/*"))

    def get(self, broker: str, nodes: int, case: str, key: str, *, required: bool = True) -> float | None:
        name = f"{broker}{nodes}/{case}"
        try:
            value = medians(self.directory / name).get(key)
        except CaseFailed as error:
            self.failures[name] = str(error)
            return None
        if value is None and required:
            self.failures[name] = f"the result lacks {key}"
        return value
