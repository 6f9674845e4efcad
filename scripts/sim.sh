#!/usr/bin/env bash
# Runs the simulator: whole clusters in virtual time, one for each seed.
#
# usage: scripts/sim.sh [--seeds N] [--start SEED] [--threads T]
#        scripts/sim.sh --seed SEED    one seed, with its trace
#        scripts/sim.sh --overload     large values on slow links and disks, until the store is full
#        scripts/sim.sh --etcd         etcd's requests and watches, under the same faults
#        scripts/sim.sh --distances    how long writes and elections take between continents
#
# Exit code 0 only if every seed held; the last line is a summary. See docs/internals/simulator.md.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
cargo build --profile verify --package raftkv-verify --bin kvsim
exec "${CARGO_TARGET_DIR:-target}/verify/kvsim" "$@"
