#!/bin/bash
# Prints the seconds of the slowest tests in nextest's last report, and the sum of all: test-times.sh [COUNT]
set -euo pipefail
cd "$(dirname "$0")/../.."
report=target/nextest/table/junit.xml
[ -f "$report" ] || { echo "there is no $report: run make test first" >&2; exit 66; }

sed -nE 's/.*<testcase name="([^"]*)" classname="([^"]*)".* time="([0-9.]*)".*/\3 \2 \1/p' "$report" | sort -rn |
  awk -v count="${1:-30}" '
    NR <= count { printf "%7.1f  %s %s\n", $1, $2, $3 }
    { sum += $1 }
    END { printf "%7.1f  all %d tests\n", sum, NR }'
