#!/bin/bash
# Builds the container image around a binary: image.sh BINARY
#   IMAGE           its name; default warren:VERSION, and also warren:latest
#   BASE            a Debian or Ubuntu image whose C library is at least as new as this machine's
#   RABBITMQADMIN   yes (default) builds it from its crate, no leaves it out
#   ENGINE          docker, podman or buildah; default the first that works
set -euo pipefail
[ $# = 1 ] || { sed -n 2,6p "$0"; exit 64; }
umask 022
here=$(cd "$(dirname "$0")" && pwd)
admin_version=2.35.0
die() { echo "image: $*" >&2; exit 1; }

find_engine() {
  for engine in docker podman buildah; do
    if "$engine" info >/dev/null 2>&1; then echo "$engine" && return; fi
  done
  die "none of docker, podman and buildah works on this machine"
}

# It is under the MIT or the Apache licence, whose texts go with it.
add_rabbitmqadmin() {
  local prefix=${WARREN_TOOLS:-$HOME/.cache/warren-tools}/rabbitmqadmin-$admin_version
  if [ ! -f "$prefix/LICENSE-MIT" ]; then
    cargo install --locked --root "$prefix" "rabbitmqadmin@$admin_version"
    local sources=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"rabbitmqadmin-$admin_version")
    cp "${sources[0]}"/LICENSE-{APACHE,MIT} "$prefix"
  fi
  strip -o "$root/usr/local/bin/rabbitmqadmin" "$prefix/bin/rabbitmqadmin"
  install -D -m 644 -t "$root/usr/local/share/doc/rabbitmqadmin" "$prefix"/LICENSE-*
}

[[ -f $1 && -x $1 ]] || die "$1 is not a program"
version=$("$1" --version | cut -d ' ' -f 2)
engine=${ENGINE:-$(find_engine)}
options=(--build-arg "VERSION=$version")
[ -z "${BASE:-}" ] || options+=(--build-arg "BASE=$BASE")
for name in ${IMAGE:-warren:$version warren:latest}; do options+=(--tag "$name"); done
# The OCI format, which is the default of Podman and buildah, has no health check.
case $engine in
  docker) build=(docker build) ;;
  podman) build=(podman build --format docker) ;;
  buildah) build=(buildah bud --format docker) ;;
  *) die "ENGINE is docker, podman or buildah, not $engine" ;;
esac

context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
root=$context/root
strip -o "$context/warren" "$1"
"$here/install.sh" "$context/warren" "$root/usr/local"
rm "$context/warren"
install -D -m 644 -t "$root/usr/local/share/doc/warren" "$here/../../LICENSE"
install -m 755 "$here/image/entrypoint.sh" "$root/usr/local/bin/docker-entrypoint.sh"
install -D -m 644 -t "$root/etc/rabbitmq/conf.d" "$here/image/10-defaults.conf"
install -m 644 -t "$root/etc/rabbitmq" "$here/image/enabled_plugins"
case ${RABBITMQADMIN:-yes} in
  yes) add_rabbitmqadmin ;;
  no) ;;
  *) die "RABBITMQADMIN is yes or no, not $RABBITMQADMIN" ;;
esac

"${build[@]}" "${options[@]}" --file "$here/Containerfile" "$context"
