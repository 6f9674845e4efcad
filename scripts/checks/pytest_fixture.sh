#!/usr/bin/env bash
# Runs the manual's pytest fixture, with pytest and redis-py from PyPI.
#
# usage: scripts/checks/pytest_fixture.sh
#
#   RAFTKV_BIN_DIR   a directory with kvnode and kvcli to use, instead of building them
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

find_binaries
WORK=$(mktemp -d)
trap 'rm -rf -- "$WORK"' EXIT
python3 -m venv "$WORK"
pip_install "$WORK" pytest redis
PATH=${KVNODE%/*}:$PATH "$WORK/bin/python" -B -m pytest -p no:cacheprovider \
    "$ROOT/examples/pytest_fixture"
