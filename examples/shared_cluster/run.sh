#!/usr/bin/env bash
# Runs Kubernetes, a job queue, a cache and a user with expensive requests on one cluster of three
# nodes, while its leaders are killed.
#
# usage: examples/shared_cluster/run.sh [OBJECTS]
#
# OBJECTS is the number of ConfigMaps to create, list, watch and delete (500). README.md says what
# is needed and what is checked.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib.sh"

if [[ ${1:-} == -h || ${1:-} == --help ]]; then
    print_help
    exit 0
fi
(($# <= 1)) || die 2 "this takes one number; see --help"
need_number OBJECTS "${1:-500}" 100 1000000
RAFTKV_CLIENT_OBJECTS=${1:-500} exec "$ROOT/scripts/etcd_clients.sh" shared_cluster
