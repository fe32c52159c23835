#!/bin/bash
# Stands in for ssh, sudo, systemctl and apt, by the name that it is called under. A host is a directory in $HOSTS.
set -euo pipefail

# Any thread counts: the main one is a zombie first, while the others may still hold the locks of the databases.
is_running() {
  [ -e service.pid ] && grep -qs '^State:\s*[^Z[:space:]]' "/proc/$(< service.pid)"/task/*/status
}

start() {
  warren server < /dev/null >> journal 2>&1 &
  echo $! > service.pid
  # Without the socket, a command would dial the default peer port, which is not the test's.
  until [ -e "$WARREN_DATA_DIR/$WARREN_NODENAME/admin.sock" ]; do
    is_running
    sleep 0.05
  done
}

stop() {
  if is_running; then kill "$(< service.pid)" || true; fi
  while is_running; do sleep 0.05; done
  rm -f service.pid
}

case "${0##*/} $*" in
  ssh\ *)
    cd "$HOSTS/$1"
    export HOME=$PWD PATH=$PWD/usr/bin:$PATH WARREN_NODENAME=$1@localhost WARREN_DATA_DIR=$PWD/var/lib/warren
    export WARREN_CONFIG_FILE=$PWD/etc/warren/warren.conf WARREN_CONFIG_FILES=$PWD/etc/warren/conf.d
    exec sh -c "${*:2}"
    ;;
  "sudo install -o warren "*) exec install "${@:4}" ;;
  sudo\ *) exec "$@" ;;
  # The test's package holds the path of a binary.
  "apt install -y "*) ln -sf "$(< "$3")" usr/bin/warren ;;
  "systemctl enable --now --no-block warren") start ;;
  "systemctl enable --now warren" | "systemctl start warren" | "systemctl restart warren")
    stop
    start
    warren ctl -q await_startup
    ;;
  "systemctl disable --now warren" | "systemctl stop warren") stop ;;
  *)
    echo "no stand-in for: $0 $*" >&2
    exit 1
    ;;
esac
