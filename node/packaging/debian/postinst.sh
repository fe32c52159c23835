#!/bin/sh
# Never starts the node: its first boot decides its cluster and users, and an upgrade restarts one node at a time.
set -e
[ "$1" = configure ] || exit 0
getent passwd warren >/dev/null || adduser --quiet --system --group --no-create-home --home /var/lib/warren warren
if [ -z "$2" ]; then
  install -d -m 750 -o warren -g warren /var/lib/warren
  install -d -m 2750 -g warren /etc/warren /etc/warren/conf.d
  echo "Edit /etc/warren/warren.conf, then run: systemctl enable --now warren"
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload
