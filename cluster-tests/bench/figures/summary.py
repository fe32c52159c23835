"""Prints a case's line in the table of bench/run.sh, given its directory. Exits with status 1 if the case failed."""

import sys
from pathlib import Path

from results import CaseFailed, Round, medians

# Key, width and decimals.
COLUMNS = [
    ("consumed_per_second", 10, 0),
    ("confirmed_per_second", 10, 0),
    ("p50_ms", 9, 2),
    ("p99_ms", 9, 2),
    ("cpu_seconds", 8, 2),
    ("syncs_per_second", 8, 0),
    ("resident_mb", 9, 0),
    ("written", 8, 2),
]


def describe(case: str, numbers: Round) -> str:
    if case == "failover":
        return f"slowest confirm {numbers['max_ms']:.0f} ms"
    if case == "ordinary-idle":
        return f"{numbers['cores']:.4f} cores"
    if "peak_bytes" in numbers:
        return f"{numbers['resident_bytes'] / 1e6:.0f} MB resident, at most {numbers['peak_bytes'] / 1e6:.0f} MB"
    if "throughput" not in numbers:
        return " ".join(f"{key}={round(value, 2)}" for key, value in numbers.items())
    numbers = {"consumed_per_second": numbers["throughput"]} | numbers
    cells = [(f"{numbers[key]:.{decimals}f}" if key in numbers else "-").rjust(width) for key, width, decimals in COLUMNS]
    if dropped := numbers.get("dropped"):
        cells.append(f"{dropped} dropped")
    return " ".join(cells)


def main(directory: Path) -> int:
    print(f"{directory.parent.name:<10} {directory.name:<20}", end=" ")
    try:
        print(describe(directory.name, medians(directory)))
    except CaseFailed as error:
        print(f"FAILED: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
