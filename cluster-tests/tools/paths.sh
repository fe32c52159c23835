# shellcheck shell=bash disable=SC2034 # the scripts that source this file use the variables
# Where the scripts and the Makefile keep what they build and install, and which release they upgrade from.
# It is all outside the clone, so that clones share it. A variable in capitals yields to the environment.

CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$HOME/.cache/warren-target}
# The clients' libraries and the guests.
WARREN_TEST_ENV=${WARREN_TEST_ENV:-$HOME/.cache/warren-test-env}
# Linters, the test runner and other programs.
WARREN_TOOLS=${WARREN_TOOLS:-$HOME/.cache/warren-tools}
# These two have a folder for each version.
rocksdb_cache=$HOME/.cache/warren-rocksdb
peers_cache=$HOME/.cache/warren-peers

# The Python that has the clients' libraries.
python=$WARREN_TEST_ENV/python/bin/python

# The commit of the release that the upgrade tests start from.
previous_release=3db768af3
