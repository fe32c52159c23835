#!/bin/bash
# Prints the path of an archive of Debian 13 without what its slim image lacks too. The first call makes it, as root.
set -euo pipefail
# shellcheck source=cluster-tests/tools/paths.sh
source "$(dirname "$0")/../../tools/paths.sh"
archive=$WARREN_TEST_ENV/containers-base.tar

if [ ! -f "$archive" ]; then
  root=$(mktemp -d)
  trap 'rm -rf --one-file-system "$root"' EXIT
  chmod 755 "$root"
  unshare --mount debootstrap --variant=minbase trixie "$root" >/dev/null
  rm -rf "$root"/usr/share/{doc,info,locale,man}/* "$root"/var/{cache/apt,lib/apt/lists}/*
  tar -C "$root" -cf "$archive.partial" .
  mv "$archive.partial" "$archive"
fi
echo "$archive"
