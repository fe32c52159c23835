#!/bin/bash
# Runs three nodes on modelled cloud disks and links: run.sh bench|power_cuts ARGUMENT...; each takes --help.
# It needs root and `make setup-clients`. Without root it prints a notice and exits with status 77; `run.sh check` does only that.
set -euo pipefail
[[ ${1:-} =~ ^(bench|power_cuts|check)$ ]] || { sed -n 2,3p "$0" >&2; exit 64; }
PATH=$PATH:/usr/sbin:/sbin

skip() { echo "cloud: skipped, because the modelled disks and links need $1" >&2; exit 77; }

((EUID == 0)) || skip root
for device in /dev/fuse /dev/loop-control /dev/net/tun; do
  [[ -c $device && -w $device ]] || skip "$device"
done
for program in cc fstrim ip losetup mkfs.ext4; do
  command -v "$program" >/dev/null || skip "$program"
done
unshare --net --mount true 2>/dev/null || skip "network and mount namespaces"
[ "$1" != check ] || exit 0

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=cluster-tests/tools/paths.sh
source "$here/../../tools/paths.sh"
# The namespaces keep the routes, ports and mounts from the host.
PYTHONPATH=$here/../../clients/python exec unshare --net --mount "$python" -B "$here/$1.py" "${@:2}"
