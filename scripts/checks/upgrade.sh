#!/usr/bin/env bash
# Upgrades the nodes of an older version one by one under load, and takes it back in between.
#
# usage: scripts/checks/upgrade.sh REVISION [SECONDS] [SEED]
#
# REVISION is a release from 0.7.0 on, or a later commit. Three kvnode processes of it serve
# native clients of both versions, and Redis clients. Then each is replaced by one of this version,
# two of them go back and come again, and between the steps nodes are killed, frozen, and late so
# that they get a snapshot of the other version. In the end the older version must refuse the
# folders if the cluster version was raised, and run on them otherwise. All nodes must hold the same
# state, and what the clients saw must be linearizable.
#
# SECONDS (30) is how long the steps take together, besides the time that the nodes need. SEED
# decides about the order; without it one is made up. The report goes to standard output. Exit code
# 0 only if everything held.
#
#   RAFTKV_OLDER_DIR  a folder with kvnode and kvcli of the older version; without it they are built
#   RAFTKV_BIN_DIR    a folder with this version's programs; without it they are built
#   RAFTKV_SOAK_DIR   the folder for the run; it must be new or empty
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"

main() {
    if [[ ${1:-} == -h || ${1:-} == --help ]]; then
        print_help
        exit 0
    fi
    (($# >= 1 && $# <= 3)) || die 2 "a revision, and two numbers at the most; see --help"
    local seconds=${2:-30} seed=${3:-$((RANDOM * 30000 + RANDOM))} folder programs
    need_number SECONDS "$seconds" 5 3600
    need_number SEED "$seed" 0 999999999
    build_release "$1"
    programs=$(soak_programs)
    folder=${RAFTKV_SOAK_DIR:-$(mktemp -d "${TMPDIR:-/tmp}/raftkv-upgrade.XXXXXX")}
    say "upgrade from $1: $seconds s with seed $seed in $folder"
    # It ends what it started, also when it is interrupted. The real disk: the older version has no
    # other.
    exec "$programs/kvsoak" --node kvnode --older "$OLDER" \
        --seconds "$seconds" --seed "$seed" --dir "$folder"
}

main "$@"
