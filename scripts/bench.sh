#!/usr/bin/env bash
# Benchmarks raftkv against etcd and Redis. Needs Python 3.10 or later.
#
# usage: scripts/bench.sh [SUITE...] [OPTIONS]    (--help lists both)
set -euo pipefail
# The overload suite opens more connections than the usual soft limit of 1,024 files allows.
ulimit -Sn "$(ulimit -Hn)"
PYTHONPATH=$(dirname "${BASH_SOURCE[0]}")/../bench exec python3 -B -m raftkv_bench "$@"
