#!/bin/bash
# Runs the workspace's tests as cluster-tests/tests.txt says; the last thing it prints is the test runner's own summary.
#   run-tests.sh [ARGS...]           the fast and the slow tier
#   run-tests.sh --fast [ARGS...]    the fast tier
#   run-tests.sh --slow [ARGS...]    the slow tier
#   run-tests.sh --full [ARGS...]    those two and the nightly tier
#   run-tests.sh --quick [ARGS...]   unit and property tests only
# ARGS go to nextest. Select tests by name: a filterset would be added to this script's own.
# The tests run on the build of `make build`, or with WARREN_TEST_PROFILE=trial on that of `make run`.
#
# A Rust test cannot report itself as skipped, so a test fails where the host lacks what it needs. This script finds out
# what the host lacks and tells the runner to skip those tests. In CI, a missing program is an error.
set -euo pipefail
cd "$(dirname "$0")/../.."
here=cluster-tests/tools
# shellcheck source=cluster-tests/tools/paths.sh
source "$here/paths.sh"
profile=${WARREN_TEST_PROFILE:-dev}

die() { echo "$*" >&2; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }

is_root() { [ "$(id -u)" = 0 ]; }
# Root in a container often lacks CAP_SYS_ADMIN, which is bit 21.
may_mount() { is_root && ((0x$(sed -n 's/^CapEff:\s*//p' /proc/self/status) >> 21 & 1)); }
# Containers and Ubuntu forbid them by default.
has_user_namespaces() { "$@" unshare -Urnm ip link set lo up; }

# has NEED: whether the host meets a need of the table
has() {
  case $1 in
    @root) is_root ;;
    @loop) may_mount && [ -e /dev/loop-control ] ;;
    @netns) may_mount && unshare -n ip link set lo up ;;
    @tap) has @netns && [ -e /dev/net/tun ] ;;
    @userns) has_user_namespaces env ;;
    @nobody) is_root && has_user_namespaces setpriv --reuid 65534 --regid 65534 --clear-groups ;;
    @*) die "tests.txt: there is no need $1" 2>&3 ;;
    chromium) have "${CHROMIUM:-chromium}" || have chromium-browser || have google-chrome ;;
    node) have node && [ -f "$WARREN_TEST_ENV/node/.installed" ] ;;
    python) [ -f "$WARREN_TEST_ENV/python/.installed" ] ;;
    rsyslogd) "$WARREN_TEST_ENV/rsyslog/usr/sbin/rsyslogd" -v || have rsyslogd ;;
    # The set-up installs these only for root, and their tests are skipped for other users anyway.
    ip | mkfs.*) ! is_root || have "$1" ;;
    *) have "$1" ;;
  esac 3>&2 >/dev/null 2>&1
}

# settings_of WEIGHT: prints nextest's settings for a weight of the table. A higher priority starts earlier.
settings_of() {
  case $1 in
    alone) printf '%s\n' "priority = 100" "threads-required = 'num-test-threads'" "test-group = '@global'" ;;
    compute) printf '%s\n' "priority = 60" "threads-required = 1" "test-group = 'compute'" \
      "slow-timeout = { period = '600s', terminate-after = 5 }" ;;
    whole) printf '%s\n' "priority = 50" "threads-required = 8" ;;
    endless) settings_of busy && echo "slow-timeout = { period = '120s', terminate-after = 30 }" ;;
    busy) printf '%s\n' "priority = 20" "threads-required = 2" ;;
    waits) printf '%s\n' "priority = 10" "threads-required = 1" ;;
    light) printf '%s\n' "priority = 0" "threads-required = 1" ;;
    *) die "tests.txt: there is no weight $1" ;;
  esac
}

tiers='fast slow'
targets=--tests
case ${1:-} in
  --fast | --slow) tiers=${1#--}; shift ;;
  --full) tiers+=' nightly'; shift ;;
  # `make check` installs no browser, so it may skip tests in CI too.
  --quick) targets=--lib; shift ;;
esac

options=$("$here/packages.sh" "$profile")
read -r -a build <<<"--locked --cargo-profile $profile $options $targets"
complete=0
[ "$profile $targets" != 'dev --tests' ] || complete=1
tests=$(cargo nextest list "${build[@]}" --run-ignored all --message-format oneline --color never)
rows=$(awk -v complete="$complete" -f "$here/table.awk" - cluster-tests/tests.txt <<<"$tests")

# A test without a row is in the fast tier.
if [[ $tiers = fast* ]]; then selected='all()'; else selected='none()'; fi
overrides=''
computing='none()'
declare -A needed_by
while read -r column value filterset; do
  case $column in
    tier)
      [[ $value =~ ^(fast|slow|nightly)$ ]] || die "tests.txt: there is no tier $value"
      if [[ $tiers = *$value* ]]; then selected+=" | $filterset"; else selected="($selected) - $filterset"; fi ;;
    weight)
      # In nextest the first override wins, and in the table the last row.
      settings=$(settings_of "$value")
      printf -v overrides "[[profile.table.overrides]]\nfilter = '%s'\n%s\n\n%s" "$filterset" "$settings" "$overrides"
      [ "$value" != compute ] || computing+=" | $filterset" ;;
    need) needed_by[$value]+=" | $filterset" ;;
  esac
done <<<"$rows"

for need in "${!needed_by[@]}"; do
  has "$need" && continue
  patterns=$(grep -o '#[^)]*' <<<"${needed_by[$need]}" | tr -d '#' | paste -sd ' ')
  [[ -z ${CI:-} || $need = @* || $targets = --lib ]] || die "missing: $need, and CI must not skip its tests: $patterns"
  echo "skipped without $need (see cluster-tests/tests.txt): $patterns" >&2
  selected="($selected) - (none()${needed_by[$need]})"
done

config=target/nextest/table.toml
mkdir -p "${config%/*}"
cat .config/nextest.toml - >"$config" <<END

$overrides
[[profile.table.scripts]]
filter = '$computing'
run-wrapper = 'idle-priority'
END

# Unoptimised nodes need more processor time, so fewer tests run at once.
[ "$profile" = dev ] || export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-6}
exec cargo nextest run "${build[@]}" --config-file "$config" --profile table --filterset "$selected" "$@"
