"""Runs `warren ctl` and the other command line tools."""

import subprocess
import sys
from collections.abc import Mapping, Sequence

from harness import Failed


def run_ctl(
    command: Sequence[object],
    *words: object,
    tool: str = "ctl",
    status: int | None = 0,
    says: str = "",
    given: str = "",
    show: bool = False,
    environment: Mapping[str, str] | None = None,
    timeout: float | None = None,
) -> subprocess.CompletedProcess[str]:
    """Runs `command`, which reaches a node, with further words. `tool` replaces the word `ctl` in the command.

    The exit status must be `status` unless that is None, and standard error must contain `says`. Standard input is
    `given`. With `show` the output is not captured, but appears on standard error while the command runs.
    """
    line = [str(word) for word in (*(tool if word == "ctl" else word for word in command), *words)]
    output = sys.stderr if show else subprocess.PIPE
    done = subprocess.run(line, input=given, stdout=output, stderr=output, env=environment, timeout=timeout, text=True, check=False)

    if status not in (None, done.returncode) or says not in (done.stderr or ""):
        printed = "" if show else f": {done.stdout[-3000:]!r} {done.stderr!r}"
        raise Failed(f"{line} ended with status {done.returncode}{printed}")
    return done
