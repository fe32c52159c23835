#!/bin/bash
# Tests the alert rules in Prometheus, the package under systemd, the image under Docker and the chart under a kubelet: run.sh BINARY
#   STEPS   some of alerts, systemd, docker and kubernetes; default all
#   OLD_BIN the previous release's binary, for the upgrade under Kubernetes
#   GUEST   1 leaves this machine's Docker alone. The package and the kubelet run only in a guest, which needs root and x86-64
# It needs `setup.sh hosts`. BASE and RABBITMQADMIN are those of `make image`.
set -euo pipefail
[ $# = 1 ] || { sed -n 2,6p "$0"; exit 64; }
die() { echo "hosts: $*" >&2; exit 1; }
[[ -f $1 && -x $1 ]] || die "$1 is not a program"
[[ -z ${OLD_BIN:-} || -f $OLD_BIN && -x $OLD_BIN ]] || die "$OLD_BIN is not a program"
read -r -a steps <<<"${STEPS:-alerts systemd docker kubernetes}"
for step in "${steps[@]}"; do [[ $step =~ ^(alerts|systemd|docker|kubernetes)$ ]] || die "there is no step $step"; done

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$here/../../tools/paths.sh"
root=$here/../../..
venv=$WARREN_TEST_ENV/hosts
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
job=$work/job
mkdir "$job"
strip -o "$work/warren" "$1"
export PYTHONPATH=$here:$here/../containers:$here/../../clients/python
export PYTHONDONTWRITEBYTECODE=1 WARREN_IMAGE=localhost/warren-test-hosts
in_guest=() failed=() skipped=()
# The step docker may point BASE at an image that exists only in its own storage.
given_base=${BASE:-}

can_make_guest() { [ "$(id -u) $(uname -m)" = "0 x86_64" ]; }

step_alerts() {
  if ! hash helm prometheus; then
    skipped+=("alerts, without Helm and Prometheus")
    return
  fi
  WARREN_TEST_BINARY=$work/warren unshare --map-root-user --net --pid --fork --kill-child --mount-proc \
    "$venv/bin/python" -m unittest -v test_alerts || failed+=(alerts)
}

step_systemd() {
  if ! can_make_guest; then
    skipped+=("systemd, without root on x86-64")
    return
  fi
  # The guest has that C library, and is slow to decompress.
  GLIBC=2.41 DPKG_DEB_COMPRESSOR_TYPE=none "$root/node/packaging/dist.sh" "$work/warren" "$work/dist" >/dev/null
  mv "$work"/dist/*.deb "$job/warren.deb"
  in_guest+=(test_systemd)
}

step_docker() {
  if [ "${GUEST:-}" != 1 ] && docker info >/dev/null 2>&1; then
    ENGINE=docker IMAGE=$WARREN_IMAGE "$root/node/packaging/image.sh" "$work/warren"
    "$venv/bin/python" -m unittest -v test_docker || failed+=(docker)
    docker image rm "$WARREN_IMAGE" >/dev/null
  elif can_make_guest; then
    # shellcheck source=/dev/null
    source "$here/../containers/buildah.sh" "$work/warren" "$work"
    buildah push --quiet localhost/warren "docker-archive:$job/image.tar:$WARREN_IMAGE"
    in_guest+=(test_docker)
  else
    skipped+=("docker, without Docker or root on x86-64")
  fi
}

step_kubernetes() {
  if ! can_make_guest || ! hash coredns etcd helm kube-{apiserver,controller-manager,proxy,scheduler} kubectl kubelet nft; then
    skipped+=("kubernetes, without its programs or root on x86-64")
    return
  fi
  local directory=$work/kubernetes old=()
  mkdir -p "$directory/old"
  if [ -n "${OLD_BIN:-}" ]; then
    git -C "$root" archive "$previous_release" | tar -x -C "$directory/old"
    old=("$directory/old" "$OLD_BIN")
  else
    skipped+=("the upgrade under Kubernetes, without OLD_BIN")
  fi

  # Both download packages, which the tests' network namespace cannot.
  "$here/install-guest.sh" "$venv-guest"
  BASE=$given_base "$here/kubernetes-images.sh" "$directory/images.tar" "$work/warren" "${old[@]}"

  if ! TMPDIR=$directory WARREN_TEST_KUBERNETES=$directory WARREN_TEST_TIMEOUT=1800 \
    unshare --net --pid --fork --kill-child --mount-proc "$venv/bin/python" -m unittest -v test_kubernetes; then
    tail -n 15 "$directory"/*.log || true
    failed+=(kubernetes)
  fi
}

run_guest() {
  (cd "$root" && cp -r --parents docs/guides/containers.md cluster-tests/{deploy,clients/python/harness} node/packaging/compose "$job")
  # These packages do without their extension modules, so they also work with the guest's Python.
  tar -C "$venv"/lib/python* --exclude={__pycache__,pip,setuptools} -c site-packages | tar -C "$job" -x
  cat >"$job/job" <<END
set -e
[ ! -f image.tar ] || docker load --quiet --input image.tar
export PYTHONPATH=cluster-tests/deploy/hosts:cluster-tests/deploy/containers:cluster-tests/clients/python:site-packages
export WARREN_IMAGE=$WARREN_IMAGE WARREN_TEST_PACKAGE=warren.deb WARREN_TEST_TIMEOUT=900
python3 -m unittest -v ${in_guest[*]}
END
  echo "hosts: booting the guest"
  "$here/guest.sh" "$job" </dev/null || failed+=(guest)
}

for step in "${steps[@]}"; do
  echo "hosts: $step"
  "step_$step"
done
[ ${#in_guest[@]} = 0 ] || run_guest

for step in "${skipped[@]}"; do echo "hosts: skipped $step"; done
[ ${#failed[@]} = 0 ] || die "failed: ${failed[*]}"
[ ${#skipped[@]} = 0 ] || exit 77
