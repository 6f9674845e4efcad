#!/usr/bin/env bash
# Sends jobs through BullMQ while leaders are killed and partitioned, and counts the lost ones.
#
# usage: examples/job_queue/run.sh [--jobs N] [--faults N] [--delay MS] [raftkv] [redis]
#
#   --jobs N     how many jobs to add (10000)
#   --faults N   how many faults to inject, alternately a kill and a partition (10)
#   --delay MS   how long each job stays in the queue before it is due (0)
#
# Without a name, it runs both raftkv and Redis with Sentinel. It fails if raftkv loses an
# acknowledged job. RAFTKV_BIN_DIR names a directory with kvnode and kvcli, instead of building.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

jobs=10000 faults=10 delay=0 stores=()
while (($# > 0)); do
    case $1 in
    --jobs) need_value "$1" $# && jobs=$2 && shift 2 ;;
    --faults) need_value "$1" $# && faults=$2 && shift 2 ;;
    --delay) need_value "$1" $# && delay=$2 && shift 2 ;;
    raftkv | redis) stores+=("$1") && shift ;;
    -h | --help) print_help && exit 0 ;;
    *) die 2 "unknown argument $1; see --help" ;;
    esac
done
need_number --delay "$delay" 0 60000
need_number --faults "$faults" 1 100
need_number --jobs "$jobs" $((10#$faults * 10)) 1000000
((${#stores[@]} > 0)) || stores=(raftkv redis)

need() { # PROGRAM PACKAGE
    command -v "$1" >/dev/null || die "this needs $1: apt-get install $2"
}
need npm npm
need ip iproute2
if [[ ${stores[*]} == *redis* ]]; then need redis-server redis-server; fi
if [[ ${stores[*]} == *raftkv* ]]; then find_binaries; fi

# The private network and all processes in it disappear when the program ends.
isolated=(unshare --map-root-user --net --pid --mount-proc --kill-child)
"${isolated[@]}" true || die "this needs user namespaces, or root"

work=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-jobs.XXXXXX")
trap 'rm -rf -- "$work"' EXIT
cp "$ROOT/examples/job_queue/package.json" "$work"
npm install --loglevel=error --no-audit --no-fund --prefer-offline --omit=dev --omit=optional \
    --prefix "$work" >&2

export RAFTKV_MEMORY_LIMIT=${RAFTKV_MEMORY_LIMIT:-33%}
export RAFTKV_REDIS_OUTAGE_ERRORS=${RAFTKV_REDIS_OUTAGE_ERRORS:-standalone}
for store in "${stores[@]}"; do
    data=$(mktemp -d "$work/$store.XXXXXX")
    NODE_PATH=$work/node_modules KVNODE=${KVNODE:-} "${isolated[@]}" \
        node "$ROOT/examples/job_queue/main.js" "$store" "$jobs" "$faults" "$delay" "$data" || {
        code=$?
        tail -n 10 "$data"/*/*.log >&2
        exit "$code"
    }
done
