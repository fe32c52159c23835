#!/bin/sh
# Even a purge keeps /var/lib/warren and its owner: it may hold the last replica of a message.
set -e
[ ! -d /run/systemd/system ] || systemctl daemon-reload
