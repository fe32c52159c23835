#!/bin/bash
# Makes the kernel, initrd and disk of a Debian 13 with systemd, Docker and containerd, once: install-guest.sh FOLDER
set -euo pipefail
[ $# = 1 ] || { sed -n 2p "$0"; exit 64; }
out=$1
! cmp --silent "$0" "$out/made-by" || exit 0

echo "hosts: installing a guest into $out (some minutes, once)"
base=$("$(dirname "$0")/../containers/debian.sh")
root=$(mktemp -d)
trap 'rm -rf --one-file-system "$root"' EXIT
tar -C "$root" -xf "$base"
cp /etc/resolv.conf /etc/hosts "$root/etc"

# The second disk is an archive with the program to run. guest.sh reads its output and its status from serial ports.
cat >"$root/etc/systemd/system/job.service" <<'END'
[Unit]
After=docker.service
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate

[Service]
User=root
WorkingDirectory=/srv
ExecStart=sh -c 'stty raw -echo; tar -xf /dev/vdb && bash ./job; echo $? >/dev/ttyS2'
StandardInput=tty
TTYPath=/dev/ttyS1

[Install]
WantedBy=multi-user.target
END

unshare --pid --fork --mount-proc --root "$root" bash -e >/dev/null <<'END'
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
apt-get update
DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io \
  adduser containerd containernetworking-plugins crun dbus docker-cli docker-compose docker.io iproute2 \
  linux-image-cloud-amd64 nftables python3 systemd-sysv udev zstd </dev/null
apt-get clean
rm /usr/sbin/policy-rc.d

systemctl --quiet enable job
# Under emulation, these take most of a boot.
systemctl --quiet mask getty.target ldconfig systemd-logind systemd-udev-trigger timers.target
echo guest >/etc/hostname
echo '127.0.0.1 localhost guest' >/etc/hosts
: >/etc/resolv.conf
END

mkdir -p "$out"
mv "$root"/boot/vmlinuz-* "$out/kernel"
mv "$root"/boot/initrd.img-* "$out/initrd"
mke2fs -q -F -t ext4 -d "$root" "$out/disk" 12G
cp "$0" "$out/made-by"
