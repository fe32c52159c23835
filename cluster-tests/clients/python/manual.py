"""Runs the manual's samples on a new local cluster, and compares what they print with what their pages show.

The pages run in the order of the table of contents, so a sample may use the queues of an earlier page.
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from scenario import Scenario, run

ROOT = Path(__file__).resolve().parents[3]
# The other parts need more than a local cluster.
PARTS = ["Start", "Write programs", "Protocols"]
# A program with its output, or a session of commands with theirs.
SAMPLE = re.compile(r"```python\n(?P<program>[^`]*)```\n\n```text\n(?P<output>[^`]*)```|```console\n(?P<session>[^`]*)```")
# The ports that the pages give for the first node, by the prefix of the listener's key. The other nodes count up.
FIRST_PORTS = {"": 5672, "mqtt.": 1883, "stomp.": 61613, "stream.": 5552}
TIMEOUT_SECONDS = 120


def pages(part: str) -> list[Path]:
    entries = (ROOT / "docs/SUMMARY.md").read_text().split(f"\n# {part}\n")[1].split("\n# ")[0]
    return [ROOT / "docs" / link for link in re.findall(r"\]\((.*)\)", entries)]


def actual_ports(directory: Path) -> dict[str, str]:
    """Maps each port in the pages to the port that the cluster in `directory` has chosen instead."""
    ports = {}
    for index in range(3):
        configuration = directory / f"w{index + 1}.conf"
        for prefix, first in FIRST_PORTS.items():
            [port] = re.findall(rf"^{prefix}listeners\.tcp.*:(\d+)$", configuration.read_text(), re.MULTILINE)
            ports[str(first + index)] = port
    return ports


def samples(text: str, warren: str) -> Iterator[tuple[list[str], str]]:
    """Yields the command line of each sample in a page, and the output that the page shows for it."""
    for sample in SAMPLE.finditer(text):
        if sample["program"]:
            yield [sys.executable, "-c", sample["program"]], sample["output"]
            continue

        for step in re.split(r"^\$ ", sample["session"], flags=re.MULTILINE)[1:]:
            line, _, output = step.partition("\n")
            program, *words = shlex.split(line)
            yield [warren if program == "warren" else program, *words], output


def body(scenario: Scenario) -> None:
    directory = scenario.options.dir
    ports = actual_ports(directory)
    environment = os.environ | {"WARREN_DATA_DIR": str(directory / "data"), "WARREN_NODENAME": "w1@localhost"}

    for page in [ROOT / "README.md", *(page for part in PARTS for page in pages(part))]:
        text = re.sub(r"\d+", lambda number: ports.get(number[0], number[0]), page.read_text())
        for number, (command, shown) in enumerate(samples(text, scenario.options.warren), 1):
            result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
            scenario.check(f"sample {number} of {page.name} succeeds", result.returncode == 0, result.stderr)
            # Pages align columns with spaces, where commands print tabs.
            scenario.equal(f"the output of sample {number} of {page.name}", result.stdout.split(), shown.split())

    scenario.check("the pages have samples", bool(scenario.passed))


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--warren", required=True, help="the binary")
    parser.add_argument("--dir", required=True, type=Path, help="the directory of the local cluster")


if __name__ == "__main__":
    run("manual", body, arguments)
