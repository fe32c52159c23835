#!/bin/bash
# Keeps the path that the manual of 0.8.0 names.
exec "$(dirname "$0")/bench/case.sh" "$@"
