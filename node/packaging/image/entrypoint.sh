#!/bin/bash
# The image's entry point. Warren's own commands run as the user rabbitmq; any other command runs as it is.
set -euo pipefail

case "${1:-} ${2:-}" in
  "rabbitmq-server "* | "warren server") is_server=true ;;
  rabbitmq* | "warren "*) is_server=false ;;
  *) exec "$@" ;;
esac

# Compose files for Bitnami's image mount their volume at this directory, or above it.
bitnami=/bitnami/rabbitmq/mnesia
if $is_server && { mountpoint -q /bitnami || mountpoint -q /bitnami/rabbitmq; }; then
  mkdir -p "$bitnami" || true
fi

if [ "$(id -u)" = 0 ]; then
  if $is_server; then
    # A file that is mounted read-only keeps its owner. If the node cannot use it, the node says so.
    find /var/lib/rabbitmq ! -user rabbitmq -exec chown --no-dereference rabbitmq {} + || true
    # A volume with a node's directory keeps its owner. If that node is RabbitMQ's, its own image still needs it.
    if [ -d "$bitnami" ] && ! compgen -G "$bitnami/*@*/" >/dev/null; then
      chown rabbitmq "$bitnami" || true
    fi
  fi
  exec setpriv --reuid rabbitmq --regid rabbitmq --init-groups "$0" "$@"
fi

# Left alone, a node creates its secret in the data directory, where it would hide one that is later mounted here.
# With Bitnami's volume that is the right place, since no other outlasts the container.
secret=$HOME/.erlang.cookie
if $is_server && [ ! -d "$bitnami" ] && [ -z "${WARREN_ERLANG_COOKIE:-}${RABBITMQ_ERLANG_COOKIE:-}" ] && [ ! -e "$secret" ] && [ -w "$HOME" ]; then
  (umask 077 && head -c 30 /dev/urandom | base32 >"$secret")
fi

exec "$@"
