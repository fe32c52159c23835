#!/bin/bash
# Fails if a public crate has an incompatible change since the last release, or since REVISION: semver.sh [REVISION]
set -euo pipefail
cd "$(dirname "$0")/../.."
source cluster-tests/tools/paths.sh
# 0.7.0 has no tag. A tag on HEAD is the release that is being checked, not its predecessor.
baseline=${1:-$(git describe --tags --abbrev=0 --match 'v[0-9]*' HEAD^ 2>/dev/null || echo "$previous_release")}

# Cargo would let 0.6 break the users of 0.5, so the kind of release is stated.
cargo semver-checks --baseline-rev "$baseline" --release-type minor --default-features \
  --package warren-proto --package warren-metastore --package warren-queues
