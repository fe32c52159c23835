#!/bin/bash
# Type-checks the web UI, and verifies that public/vendor has exactly the files in vendor.txt, as package-lock.json pins them.
#   check.sh [--update-vendor]
# `cluster-tests/tools/setup.sh linters` installs the packages.
set -euo pipefail
# shellcheck source=cluster-tests/tools/paths.sh
source "$(dirname "$0")/../../../../cluster-tests/tools/paths.sh"
cd "$(dirname "$0")"
installed=$WARREN_TOOLS/ui

die() { echo "web UI: $*" >&2; exit 1; }

cmp -s package-lock.json "$installed/package-lock.json" || die "packages are out of date: run cluster-tests/tools/setup.sh linters"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

while read -r file; do install -D -m 644 "$installed/node_modules/$file" "$work/vendor/$file"; done <vendor.txt
if [ "${1:-}" = --update-vendor ]; then
  rm -rf public/vendor
  cp -r "$work/vendor" public/vendor
fi
diff -rq "$work/vendor" public/vendor || die "public/vendor differs from the lock file: run $0 --update-vendor"

# tsc looks for packages beside the source, and they are installed outside the clone.
cp -r --parents tsconfig.json types public/js "$work"
ln -s "$installed/node_modules" "$work/node_modules"
cd "$work"
node_modules/.bin/tsc
