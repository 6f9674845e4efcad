#!/usr/bin/env bash
# Checks kvcli import against real servers, under generated commands and faults.
#
# usage: scripts/checks/redis_moves.sh [--installed] [--seeds N] [--sample N] [SCENARIO...]
#
#   --installed   only the redis-server on PATH; otherwise also Redis 8 and Valkey from conda-forge
#   --seeds N     the number of seeds (1). Seven put every fault into every phase
#   --sample N    the number of scenarios that each seed draws for each server (all)
#   SCENARIO      a name that a run prints, such as source_crash or source_crash:transfer
#
#   RAFTKV_SEED           the first seed (1)
#   RAFTKV_BIN_DIR        a folder with kvnode and kvcli to use, instead of building them
#   RAFTKV_CLIENT_TOOLS   a folder in which to keep what is installed, for the next run
#   RAFTKV_CLIENT_PORTS   where the search for free ports begins (7401)
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

check() { PYTHONPATH=$ROOT/scripts python3 -B "$ROOT/tests/redis/moves/run.py" "$@"; }

if [[ ${1:-} == -h || ${1:-} == --help ]]; then
    print_help
    exit 0
fi
command -v redis-server >/dev/null || die "this needs Redis: apt-get install redis-server"
find_binaries
if [[ ${1:-} == --installed ]]; then
    check "${@:2}"
else
    with_each_redis check "$@"
fi
