"""Fails if a module in clients/python has pytest cases that no cluster test runs.

Each test names its modules, so pytest never discovers a forgotten one. The names pass through each file's own
functions on their way to `Pytest::new`. A module therefore counts as run if a Rust file that runs its package has a
string that selects it.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
CASES = ROOT / "clients/python"

CASE = re.compile(r"^\s*(?:async )?def test_", re.MULTILINE)
COMMENT = re.compile(r"^\s*//.*", re.MULTILINE)
PACKAGE = re.compile(r'(?:Pytest::new\(\s*|pass_package\([^";{]*)"([\w./]+)"')
# As in `Pytest::new`: a comma-separated list of MODULE or MODULE:PART_OF_A_NAME.
SELECTION = re.compile(r'"(\w+(?:[,:][^"\s]+)?)"')
# The function `suite` of another Rust module runs the package of that module's name.
BORROWED_PACKAGE = re.compile(r"(\w+)::suite\(")


def selected_modules(test_file: Path) -> Iterator[Path]:
    source = COMMENT.sub("", test_file.read_text(encoding="utf-8"))
    for package in {*PACKAGE.findall(source), *BORROWED_PACKAGE.findall(source)}:
        for selection in SELECTION.findall(source):
            modules = [CASES / package / f"{entry.partition(':')[0]}.py" for entry in selection.split(",")]
            if all(module.is_file() for module in modules):
                yield from modules


def main() -> int:
    with_cases = {module for module in CASES.rglob("*.py") if CASE.search(module.read_text(encoding="utf-8"))}
    selected = {module for test_file in (ROOT / "tests").rglob("*.rs") for module in selected_modules(test_file)}

    forgotten = sorted(with_cases - selected)
    for module in forgotten:
        print(f"{module.relative_to(ROOT.parent)}: no test in cluster-tests/tests runs its cases", file=sys.stderr)
    return 1 if forgotten else 0


if __name__ == "__main__":
    sys.exit(main())
