#!/usr/bin/env bash
# rustdoc with its unstable JSON output enabled. Given to cargo itself, RUSTC_BOOTSTRAP would make
# it rebuild dependencies.
set -euo pipefail
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
