#!/bin/bash
# Builds the image around a binary and tests it without a container engine: run.sh BINARY [UNITTEST_ARGUMENTS...]
# It needs root and `setup.sh containers`. Tests that need helm, or etcd, kubectl and kube-apiserver, are skipped without them.
# BASE names a base image to pull instead of making one with debootstrap. RABBITMQADMIN=no saves building that tool.
set -euo pipefail
[ $# -ge 1 ] || { sed -n 2,4p "$0"; exit 64; }
[ "$(id -u)" = 0 ] || { echo "containers: skipped without root"; exit 77; }
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$here/../../tools/paths.sh"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# shellcheck source=/dev/null
source "$here/buildah.sh" "$1" "$work"
buildah bud --pull-never --format docker --file "$here/derived.Containerfile" "$here" >"$work/build.log" 2>&1 ||
  { cat "$work/build.log"; exit 1; }
buildah push --quiet localhost/warren "oci:$work/oci:warren"
echo "containers: the image has $(du -sm "$work/oci" | cut -f 1) MiB, compressed"
umoci unpack --image "$work/oci:warren" "$work/image"
buildah inspect --type image localhost/warren >"$work/image/inspect.json"

# Nothing that the tests start or mount outlives these namespaces, and nothing in them reaches the machine's network.
cd "$here"
WARREN_TEST_IMAGE=$work/image PYTHONPATH=$here/../../clients/python PYTHONDONTWRITEBYTECODE=1 \
  unshare --net --pid --fork --kill-child --mount-proc "$WARREN_TEST_ENV/containers/bin/python" -m unittest -v "${@:2}"
