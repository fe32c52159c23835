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

# python_sources: the Python that is not a test. Among the clients, that is the harness and the benchmarks' programs.
python_sources() {
  files '\.py$' | grep -vE '^cluster-tests/(clients|deploy)/'
  files '^cluster-tests/clients/python/(harness/.*|drill/.*|memory/idle_connections)\.py$' | grep -vE '/(conftest|costs)\.py$'
}

status=0
files '\.py$' | xargs -r -d '\n' "$WARREN_TOOLS/python/bin/ruff" check --quiet --no-cache || status=1
python_sources | xargs -r -d '\n' "$WARREN_TOOLS/python/bin/mypy" --config-file "$here/mypy.ini" --no-error-summary || status=1
files '\.(ba)?sh$|^\.ci/run$' | xargs -r -d '\n' shellcheck --external-sources || status=1
files '\.[cm]?js$' | NODE_PATH=$WARREN_TOOLS/node/node_modules \
  xargs -r -d '\n' "$WARREN_TOOLS/node/node_modules/.bin/eslint" --config "$here/eslint.config.cjs" || status=1
"$WARREN_TOOLS/python/bin/python" "$here/pytest_modules.py" || status=1
node/frontends/http/ui/check.sh || status=1
exit "$status"
