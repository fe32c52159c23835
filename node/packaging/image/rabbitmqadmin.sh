#!/bin/bash
# Builds rabbitmqadmin from its crate, once, and installs it with its licences: rabbitmqadmin.sh PREFIX
# It does nothing with RABBITMQADMIN=no.
set -euo pipefail
# shellcheck source=cluster-tests/tools/paths.sh
source "$(dirname "$0")/../../../cluster-tests/tools/paths.sh"
[ $# = 1 ] || { sed -n 2,3p "$0"; exit 64; }
version=2.35.0
cache=$WARREN_TOOLS/rabbitmqadmin-$version

case ${RABBITMQADMIN:-yes} in
  yes) ;;
  no) exit 0 ;;
  *) echo "image: RABBITMQADMIN is yes or no, not $RABBITMQADMIN" >&2; exit 1 ;;
esac

if [ ! -f "$cache/LICENSE-MIT" ]; then
  cargo install --locked --root "$cache" "rabbitmqadmin@$version"
  sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"rabbitmqadmin-$version")
  cp "${sources[0]}"/LICENSE-{APACHE,MIT} "$cache"
fi
install -D --strip -t "$1/bin" "$cache/bin/rabbitmqadmin"
install -D -m 644 -t "$1/share/doc/rabbitmqadmin" "$cache"/LICENSE-*
