#!/bin/bash
# Runs the script FOLDER/job as root, in a copy of FOLDER on a fresh Debian 13: guest.sh FOLDER [TAP]
# The guest has no network, unless it is a machine for Kubernetes, which is connected to the tap device TAP.
set -euo pipefail
# shellcheck source=cluster-tests/tools/paths.sh
source "$(dirname "$0")/../../tools/paths.sh"
(($# == 1 || $# == 2)) || { sed -n 2,3p "$0"; exit 64; }
guest=$WARREN_TEST_ENV/hosts-guest
"$(dirname "$0")/install-guest.sh" "$guest"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tar -C "$1" -cf "$work/job.tar" .

# Westmere is the oldest processor that Warren runs on, and the cheapest to emulate.
machine=(-accel tcg -cpu Westmere)
# Inside a virtual machine KVM can fail during the boot, and QEMU then pauses for good.
if [ -w /dev/kvm ] && ! grep -qw hypervisor /proc/cpuinfo; then machine=(-accel kvm -cpu host); fi
kernel='root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off no_timer_check nosoftlockup'
kernel+=' systemd.service_watchdogs=no systemd.default_timeout_start_sec=3000 systemd.default_device_timeout_sec=3000'

if (($# == 1)); then
  machine+=(-smp 2 -nic none)
else
  machine+=(-smp 1 -nic "tap,ifname=$2,script=no,downscript=no,model=virtio-net-pci")
  # The clock counts instructions while the guest is busy, so the chart's own timeouts hold however slow the emulation is.
  [ "${machine[1]}" = kvm ] || machine+=(-icount shift=0)
  # Docker's firewall would drop the pods' packets. With fixed addresses, QEMU translates a probe's code only once.
  kernel+=' net.ifnames=0 systemd.mask=docker.service systemd.mask=containerd.service norandmaps'
fi

qemu-system-x86_64 "${machine[@]}" -m 3072 -display none -monitor none -no-reboot \
  -kernel "$guest/kernel" -initrd "$guest/initrd" -append "$kernel" \
  -drive "file=$guest/disk,format=raw,if=virtio,snapshot=on" -drive "file=$work/job.tar,format=raw,if=virtio,readonly=on" \
  -serial "file:$work/console" -serial stdio -serial "file:$work/status"

status=$(tr -dc 0-9 <"$work/status")
[ -n "$status" ] || { tail -n 40 "$work/console"; echo "hosts: the guest stopped before its job had ended"; exit 1; }
exit "$status"
