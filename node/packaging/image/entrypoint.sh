#!/bin/bash
# The image's entry point. Warren's own commands run as the user rabbitmq; any other command runs as it is.
set -euo pipefail

case "${1:-} ${2:-}" in
  "rabbitmq-server "* | "warren server") is_server=true ;;
  rabbitmq* | "warren "*) is_server=false ;;
  *) exec "$@" ;;
esac

if [ "$(id -u)" = 0 ]; then
  if $is_server; then
    # A file that is mounted read-only keeps its owner. If the node cannot use it, the node says so.
    find /var/lib/rabbitmq ! -user rabbitmq -exec chown --no-dereference rabbitmq {} + || true
  fi
  exec setpriv --reuid rabbitmq --regid rabbitmq --init-groups "$0" "$@"
fi

# Left alone, a node creates its secret in the data directory, where it would hide one that is later mounted here.
secret=$HOME/.erlang.cookie
if $is_server && [ -z "${WARREN_ERLANG_COOKIE:-}${RABBITMQ_ERLANG_COOKIE:-}" ] && [ ! -e "$secret" ] && [ -w "$HOME" ]; then
  (umask 077 && head -c 30 /dev/urandom | base32 >"$secret")
fi

exec "$@"
