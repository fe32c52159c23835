#!/bin/bash
# Packs a binary and the warren-jepsen beside it, stripped, as a tarball, a .deb and an RPM: dist.sh BINARY OUTPUT_DIRECTORY
set -euo pipefail
[ $# = 2 ] || { sed -n 2p "$0"; exit 64; }
umask 022
here=$(cd "$(dirname "$0")" && pwd)
root=$here/../..
out=$2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
strip -o "$work/warren" "$1"
harness=$(dirname "$1")/warren-jepsen
if [ -e "$harness" ]; then strip -o "$work/warren-jepsen" "$harness"; else echo "dist: there is no $harness to pack" >&2; fi
(cd "$work" && "$here/check-libraries.sh" warren*)
mkdir -p "$out"
version=$("$1" --version | cut -d ' ' -f 2)
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || date +%s)}

# documents PREFIX
documents() {
  mkdir -p "$1/share/doc/warren"
  cp -r --no-preserve=mode "$root"/{README.md,CHANGELOG.md,LICENSE,docs} "$1/share/doc/warren"
}

tarball() {
  local name
  name=warren-$version-linux-$(uname -m)
  "$here/install.sh" "$work/warren" "$work/$name"
  documents "$work/$name"
  install -D -m 644 -t "$work/$name/share/warren" "$here"/warren.{service,conf,default}
  tar -C "$work" --sort=name --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" -czf "$out/$name.tar.gz" "$name"
}

# The packages whose libraries the binary needs. dpkg-shlibdeps insists on a source tree. With -l, the system's
# libraries come first, since a GCC from elsewhere brings a libgcc that belongs to no package.
libraries() (
  cd "$work"
  install -D /dev/null debian/control
  dpkg-shlibdeps -l"/lib/$(dpkg-architecture -qDEB_HOST_MULTIARCH)" -O deb/usr/bin/warren* | sed 's/^shlibs:Depends=//'
)

# system_tree TREE UNIT_DIRECTORY: what both kinds of package hold
system_tree() {
  local tree=$1
  # RabbitMQ's names stay outside the PATH, so that both brokers can be installed during a migration.
  "$here/install.sh" "$work/warren" "$tree/usr" "$tree/usr/lib/warren/bin"
  documents "$tree/usr"
  install -D -m 644 -t "$tree$2" "$here/warren.service"
  install -D -m 644 -t "$tree/etc/warren" "$here/warren.conf"
  install -D -m 640 "$here/warren.default" "$tree/etc/default/warren"
  install -d "$tree/etc/warren/conf.d"
}

rpm_package() {
  system_tree "$work/rpm" /usr/lib/systemd/system
  rpmbuild --quiet -bb --define "_topdir $work/rpmbuild" --define "tree $work/rpm" \
    --define "warren_version ${version//-/\~}" "$here/warren.spec"
  cp "$work"/rpmbuild/RPMS/*/*.rpm "$out/warren-$version-1.$(uname -m).rpm"
}

debian_package() {
  local tree=$work/deb depends
  system_tree "$tree" /lib/systemd/system
  mv "$tree"/usr/share/zsh/{site-functions,vendor-completions}
  ln -s LICENSE "$tree/usr/share/doc/warren/copyright"
  for script in postinst prerm postrm; do install -D -m 755 "$here/debian/$script.sh" "$tree/DEBIAN/$script"; done
  printf '%s\n' /etc/warren/warren.conf /etc/default/warren >"$tree/DEBIAN/conffiles"
  depends=$(libraries)
  cat >"$tree/DEBIAN/control" <<END
Package: warren
Version: $version
Architecture: $(dpkg --print-architecture)
Maintainer: ${MAINTAINER:-The Warren project}
Installed-Size: $(du -sk --apparent-size "$tree" | cut -f 1)
Depends: adduser, $depends
Suggests: e2fsprogs, iproute2, iptables
Section: net
Priority: optional
Description: clustered message broker for RabbitMQ's clients
 Warren replicates queues with Raft, reads rabbitmq.conf and has the commands
 of rabbitmqctl.
END
  dpkg-deb --root-owner-group --build "$tree" "$out" >/dev/null
}

tarball
if command -v dpkg-shlibdeps >/dev/null; then debian_package; else echo "dist: no .deb without dpkg-dev" >&2; fi
if command -v rpmbuild >/dev/null; then rpm_package; else echo "dist: no RPM without rpmbuild" >&2; fi
cd "$out"
sha256sum warren[-_]"$version"[-_]* >SHA256SUMS
du -h "$PWD"/warren[-_]"$version"[-_]*
