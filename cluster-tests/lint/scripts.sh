#!/bin/bash
# Lints the Python, shell and JavaScript files, except those in exempt.txt. `setup.sh lint` installs the linters.
set -euo pipefail
cd "$(dirname "$0")/../.."
source cluster-tests/tools/paths.sh
here=cluster-tests/lint

# files REGEX: the source files whose paths match, also in a tree without .git
files() {
  find . \( -name .git -o -name node_modules -o -name target -o -path ./store -o -path ./run \
    -o -path ./node/frontends/http/ui/public/vendor \) -prune -o -type f -printf '%P\n' |
    grep -E "$1" | grep -vxFf "$here/exempt.txt" || true
}

status=0
files '\.py$' | xargs -r -d '\n' "$WARREN_TOOLS/python/bin/ruff" check --quiet --no-cache || status=1
files '\.(ba)?sh$|^\.ci/run$' | xargs -r -d '\n' shellcheck --external-sources || status=1
files '\.[cm]?js$' | NODE_PATH=$WARREN_TOOLS/node/node_modules \
  xargs -r -d '\n' "$WARREN_TOOLS/node/node_modules/.bin/eslint" --config "$here/eslint.config.cjs" || status=1
"$WARREN_TOOLS/python/bin/python" "$here/pytest_modules.py" || status=1
node/frontends/http/ui/check.sh || status=1
exit "$status"
