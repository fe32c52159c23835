#!/bin/bash
# Builds localhost/warren, and points the caller's buildah at it: source buildah.sh BINARY SCRATCH_FOLDER

# The images stay out of the machine's own storage. Neither setting needs cgroups or overlay mounts.
export BUILDAH_ISOLATION=chroot CONTAINERS_STORAGE_CONF=$2/storage.conf
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s"\nrunroot = "%s"\n' "$2/images" "$2/run" >"$CONTAINERS_STORAGE_CONF"
containers=$(dirname "${BASH_SOURCE[0]}")

if [ -z "${BASE:-}" ]; then
  export BASE=localhost/base
  archive=$("$containers/debian.sh")
  container=$(buildah from scratch)
  buildah add --quiet "$container" "$archive" /
  buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$container"
  buildah commit --quiet --rm "$container" "$BASE" >/dev/null
fi

make -s -C "$containers/../../.." image ENGINE=buildah IMAGE=localhost/warren BINARY="$(realpath "$1")" >"$2/build.log" 2>&1 ||
  { cat "$2/build.log"; exit 1; }
