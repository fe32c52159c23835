#!/bin/bash
# The image's entry point. Warren's own commands run as the user rabbitmq; any other command runs as it is.
set -euo pipefail

case "${1:-} ${2:-}" in
  "rabbitmq-server "* | "warren server") is_server=true ;;
  rabbitmq* | "warren "*) is_server=false ;;
  *) exec "$@" ;;
esac

# Set-ups for Bitnami's image mount their volume at one of these directories, or above it.
bitnami=/bitnami/rabbitmq/mnesia
mounts=(/bitnami /bitnami/rabbitmq)
bitnami_home=/opt/bitnami/rabbitmq/.rabbitmq
is_volume() { findmnt --options rw --mountpoint "$1" >/dev/null; }
if [ ! -d "$bitnami" ] && { is_volume "$bitnami_home/mnesia" || is_volume "$bitnami_home"; }; then
  bitnami=$bitnami_home/mnesia
  mounts=("$bitnami_home")
fi

has_volume=false
for mount in "${mounts[@]}" "$bitnami"; do
  if $is_server && is_volume "$mount"; then
    has_volume=true
    mkdir -p "$bitnami" 2>/dev/null || true
  fi
done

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

# A new node that cannot see the directory would keep its data outside the volume, and lose it with the container.
usual=/var/lib/rabbitmq/mnesia
chosen=${WARREN_DATA_DIR:-${RABBITMQ_DATA_DIR:-${WARREN_MNESIA_BASE:-${RABBITMQ_MNESIA_BASE:-$usual}}}}
if $has_volume && [ ! -d "$bitnami" ] && [ "$chosen" = "$usual" ] && ! compgen -G "$usual/*@*/" >/dev/null; then
  echo "Error: user $(id -u) cannot create or reach $bitnami. Give it the volume, or set WARREN_DATA_DIR." >&2
  exit 78
fi

# Left alone, a node creates its secret in the data directory, where it would hide one that is later mounted here.
# With Bitnami's volume that is the right place, since no other outlasts the container.
secret=$HOME/.erlang.cookie
# The volume may hold only the data, whose stored URIs the next container must decrypt. The node never reads this copy.
kept=$chosen/.erlang.cookie.generated

# A supplied secret stays out of the data. The form also tells a secret that an earlier image has generated.
is_generated() { ! mountpoint --quiet "$secret" && [ ! -L "$secret" ] && grep -Eqsx '[A-Z2-7]{48}' "$secret"; }

provide_secret() (
  umask 077
  if [ ! -e "$secret" ]; then
    generated=$(if [ -s "$kept" ]; then cat "$kept"; else head -c 30 /dev/urandom | base32; fi)
    echo "$generated" >"$secret"
  fi

  # If the directory cannot be written, the node says so.
  if [ ! -s "$kept" ] && is_generated; then
    (umask 027 && mkdir -p "$chosen" && install -m 600 "$secret" "$kept" && sync "$kept") || true
  fi
)

if $is_server && [ ! -d "$bitnami" ] && [ -z "${WARREN_ERLANG_COOKIE:-}${RABBITMQ_ERLANG_COOKIE:-}" ] && [ -w "$HOME" ]; then
  provide_secret
fi

exec "$@"
