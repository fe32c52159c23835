#!/bin/bash
# Runs the workspace's tests; the last thing it prints is the test runner's own summary.
#   run-tests.sh [ARGS...]           all tests; `make build` must have built the binaries that the cluster tests start
#   run-tests.sh --quick [ARGS...]   unit and property tests only
#   run-tests.sh --fast [ARGS...]    those, the tests of single crates, and the tests in fast-tests.txt
#   run-tests.sh --slow [ARGS...]    all that --fast leaves out
# ARGS go to nextest. Select tests by name: a filterset would be added to this script's own.
#
# A Rust test cannot report itself as skipped, so a test fails where the host lacks what it needs. This script finds out
# what the host lacks and tells the runner to skip those tests. In CI, a missing program is an error.
set -euo pipefail
cd "$(dirname "$0")/../.."
env_dir=${WARREN_TEST_ENV:-$HOME/.cache/warren-test-env}

have() { command -v "$1" >/dev/null 2>&1; }

is_root() { [ "$(id -u)" = 0 ]; }
# Root in a container often lacks CAP_SYS_ADMIN, which is bit 21.
may_mount() { is_root && ((0x$(sed -n 's/^CapEff:\s*//p' /proc/self/status) >> 21 & 1)); }
has_loop_devices() { may_mount && [ -e /dev/loop-control ]; }
has_network_namespaces() { may_mount && unshare -n ip link set lo up; }
has_tap_devices() { has_network_namespaces && [ -e /dev/net/tun ]; }
has_loop_devices_and_namespaces() { has_loop_devices && has_network_namespaces; }
# Containers and Ubuntu forbid them by default.
has_user_namespaces() { "$@" unshare -Urnm ip link set lo up; }
nobody_has_user_namespaces() { is_root && has_user_namespaces setpriv --reuid 65534 --regid 65534 --clear-groups; }

has_program() {
  case $1 in
    chromium) have "${CHROMIUM:-chromium}" || have chromium-browser || have google-chrome ;;
    node-clients) have node && [ -f "$env_dir/node/.installed" ] ;;
    python-clients) [ -f "$env_dir/python/.installed" ] ;;
    rsyslogd) "$env_dir/rsyslog/usr/sbin/rsyslogd" -v || have rsyslogd ;;
    *) have "$1" ;;
  esac
}

# Prints the filterset of the slow tier. A new test in one of its binaries is slow until fast-tests.txt names it.
slow_tests() {
  local binaries='(kind(test) & package(/^warren-(cluster-tests|jepsen|broker-sim|sim|raft)$/))'
  local names name
  mapfile -t names < <(grep '^[^#]' cluster-tests/fast-tests.txt)

  # A test that was renamed would otherwise change its tier unnoticed.
  for name in "${names[@]}"; do
    grep -rqF "fn ${name##*::}(" {cluster-tests{,/sim,/broker-sim},jepsen,node/raft}/tests ||
      { echo "fast-tests.txt names a test that does not exist: $name" >&2; exit 1; }
  done

  local IFS='|'
  echo "$binaries & not test(/^(${names[*]})\$/)"
}

tier=all
case ${1:-} in
  --quick | --fast | --slow) tier=${1#--}; shift ;;
esac

# Evaluated for every tier, so that CI checks the names too.
slow=$(slow_tests)
case $tier in
  fast) selected="not ($slow)" ;;
  slow) selected=$slow ;;
  *) selected='all()' ;;
esac
skipped='none()'

# skip WHAT NAME...: skips the tests whose names begin with a NAME
skip() {
  echo "skipped without $1: ${*:2}" >&2
  local IFS='|'
  skipped+=" | test(/^(${*:2})/)"
}

# needs PROBE WHAT NAME...: for what the kernel and the user's rights allow
needs() { "$1" >/dev/null 2>&1 || skip "${@:2}"; }

# needs_program PROGRAM NAME...: for what `make setup` installs
needs_program() {
  has_program "$1" >/dev/null 2>&1 && return 0
  [ -z "${CI:-}" ] || { echo "missing: $1, and CI must not skip its tests: ${*:2}" >&2; exit 1; }
  skip "$@"
}

# needed_by_modules PROGRAM REGEX: the same for each module of the cluster tests whose source matches
needed_by_modules() {
  local modules
  mapfile -t modules < <(cd cluster-tests/tests && grep -rlE "$2" | sed 's|/mod\.rs$|.rs|; s|\.rs$|/|; s|/|::|g' | sort)
  # Unit tests have modules of the same names.
  local others=$skipped
  skipped='none()'
  needs_program "$1" "${modules[@]}"
  skipped="$others | (binary(clusters) & ($skipped))"
}

run() { exec cargo nextest run --locked --workspace --features warren/tested --filterset "($selected) & not ($skipped)" "$@"; }

needs_program openssl socket_tests:: tls::certificate:: tls::chain_tests:: tls::normalize:: config::protective_tests:: real_faults::
if [ "$tier" = quick ]; then
  # `make test` installs one, and `make check` does not.
  CI='' needs_program chromium report::tests::a_browser_
  run --lib --bins "$@"
fi

needed_by_modules python-clients 'Program::(python|paste)|Pytest::|pass_package|suite\('
needed_by_modules node-clients 'Program::node'
needed_by_modules openssl 'Pki::|openssl '
needs_program chromium report::tests::a_browser_ management::web_ui:: protocols::web_amqp::a_browser_ \
  protocols::stomp::a_browser_ network::sign_in::
needs_program consul clustering::registries::five_nodes_form_one_cluster_through_consul clustering::registries::consul_
needs_program etcd clustering::registries::five_nodes_form_one_cluster_through_etcd clustering::registries::etcd_
needs_program etcdctl clustering::registries::five_nodes_form_one_cluster_through_etcd clustering::registries::etcd_
needs_program mosquitto_pub protocols::mqtt::clients_work_on_any_node
needs_program python3 host_tap::
needs_program rsyslogd management::audit::logs_reach_syslog
needs_program slapd network::ldap::
needs_program ss clustering::relocation::a_cluster_ clustering::relocation::a_thousand_
needs_program xz upgrades::released_data::
needs_program iptables-restore host_netns:: host_tap:: real_faults:: operators::a_run_takes_ operators::the_standard_test_ without_root::
if is_root; then
  needs_program ip host_netns::
  needs_program mkfs.ext4 faults::real_disks:: host_disks:: host_netns::hosts_ real_faults::
  needs_program mkfs.xfs host_disks::xfs_
fi

needs has_loop_devices "root and loop devices" faults::real_disks:: host_disks::ext4_ host_disks::xfs_ host_disks::a_frozen_disk_
needs has_network_namespaces "root and network namespaces" host_netns::exactly_ host_netns::two_nodes_ host_netns::loss_ \
  operators::a_run_takes_ operators::the_standard_test_
needs is_root root operations::operators::root_leaves_
needs has_tap_devices "root and TAP devices" host_tap::
needs has_loop_devices_and_namespaces "root, loop devices and network namespaces" real_faults:: host_netns::hosts_
needs has_user_namespaces "user namespaces" upgrades::released_data:: operations::deployment::discovery_follows_
needs nobody_has_user_namespaces "root, and user namespaces for other users" without_root::

# .config/nextest.toml keeps the cluster tests from crowding each other
run "$@"
