#!/usr/bin/env bash
# Validates the Compose file and the Kubernetes manifests against their schemas. Then runs their
# commands and probes with real processes in private namespaces. Needs root, ip and docker-compose,
# but no container engine.
#
# usage: RAFTKV_BIN_DIR=target/debug scripts/checks/check_containers.sh
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"
cd "$ROOT"
PROGRAMS=$(realpath "${RAFTKV_BIN_DIR:?name the directory of kvnode and kvcli}")

docker-compose --file packaging/docker/compose.yaml config --quiet
python_with_packages -m kubernetes_validate --strict \
    packaging/kubernetes/{raftkv,backups,maintenance}.yaml
RAFTKV_BIN_DIR=$PROGRAMS unshare --net --mount --pid --fork --kill-child --mount-proc \
    "$TARGET/release-python/bin/python" -B tests/containers.py --verbose
