"""Gives Warren each configuration key and environment variable that an installed RabbitMQ has."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.ctl import run_ctl

HERE = Path(__file__).resolve().parent
MANUAL = HERE.parents[3] / "docs/reference/configuration.md"


@dataclass
class Refusal:
    """A setting that RabbitMQ takes and Warren does not, with Warren's words."""

    name: str
    value: str
    text: str

    def __str__(self) -> str:
        return f"{self.name} = {self.value}: {self.text}"


class Checker:
    def __init__(self, warren: Path, rabbitmq: Path, scratch: Path) -> None:
        self.warren, self.scratch = warren, scratch
        self.empty = scratch / "empty"
        self.empty.touch()
        environment = {"PATH": f"{rabbitmq}/bin:{os.environ['PATH']}", "ERL_LIBS": f"{rabbitmq}/lib/rabbitmq/plugins"}
        command = ["escript", HERE / "schema.escript", self.empty, scratch]
        listed = subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout
        self.settings = [json.loads(line) for line in listed.splitlines()]

    def refusals(self) -> Iterator[Refusal]:
        for setting in self.settings:
            refusal = self._variable(setting["variable"]) if "variable" in setting else self._key(**setting)
            if refusal:
                yield refusal

    def _check(self, line: str, variables: dict[str, str]) -> tuple[bool, str]:
        file = self.scratch / "checked.conf"
        file.write_text(line + "\n")
        done = run_ctl([self.warren, "ctl"], "check_config", file, status=None, environment=variables)
        return done.returncode == 0, " ".join(done.stderr.replace(str(file), "").split())

    def _key(self, key: str, values: list[str], free_text: bool) -> Refusal | None:
        """One of the values must pass. A key for text need only be known: the schema does not say which make sense."""
        for value in values:
            passed, text = self._check(f"{key} = {value}", {})
            # Neither broker opens a TLS listener without a certificate, but RabbitMQ's schema does not check that.
            if passed or "certfile is not set" in text or (free_text and "unknown key" not in text and "cannot enforce" not in text):
                return None
        return Refusal(key, value, text)

    def _variable(self, name: str) -> Refusal | None:
        """A variable is in the manual, or Warren names it as having no effect."""
        bare = name.removeprefix("RABBITMQ_")
        if re.search(f"`\\$?(WARREN_|RABBITMQ_)?{bare}`", MANUAL.read_text()):
            return None
        _, text = self._check("", {name: str(self.empty)})
        return None if bare in text else Refusal(name, str(self.empty), "it is ignored without a warning")
