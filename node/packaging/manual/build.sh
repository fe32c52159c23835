#!/bin/bash
# Builds the manual with mdBook, and fails on a broken link or anchor: build.sh OUTPUT_DIRECTORY
set -euo pipefail
[ $# = 1 ] || { sed -n 2p "$0"; exit 64; }
here=$(cd "$(dirname "$0")" && pwd)
out=$(realpath -m "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$here/../../.."

# Links to other sites are not followed, so the result does not depend on the network.
check_links() { lychee --offline --include-fragments --no-progress "$@"; }

for page in docs/*/*.md; do
  grep -qF "](${page#docs/})" docs/SUMMARY.md ||
    { echo "manual: docs/SUMMARY.md does not list $page" >&2; exit 1; }
done
check_links ./*.md docs/*.md docs/*/*.md cluster-tests/{.,sim,broker-sim}/README.md jepsen/README.md

# Pages link to files outside docs/, so the book gets those too, in the layout of the repository.
mkdir "$work/src"
cp "$here/book.toml" "$work"
{
  grep -ohP '\]\(\.\./\K[^)#]+' docs/*.md
  grep -ohP '\]\(\.\./\.\./\K[^)#]+' docs/*/*.md
} | sort -u | xargs cp -r --parents -t "$work/src" docs
sed -e 's|](|](docs/|' -e 's|docs/\.\./||' docs/SUMMARY.md >"$work/src/SUMMARY.md"
mdbook build --dest-dir "$out" "$work"

# mdBook copies the first page to the root, where its relative links would not work.
echo '<!DOCTYPE html><meta http-equiv="refresh" content="0; url=docs/README.html">' >"$out/index.html"
# mdBook has its own rules for anchors, so the result is checked too.
check_links --root-dir "$out" "$out"/*.html "$out"/docs/*.html "$out"/docs/*/*.html
echo "manual: $out/index.html"
