#!/usr/bin/env bash
# rustdoc with its unstable JSON output enabled. Given to cargo itself, RUSTC_BOOTSTRAP would make
# it rebuild dependencies.
set -euo pipefail
if [[ $* == *'feature="unstable"'* ]]; then
    echo "the feature unstable is on, but its items are not part of the API; see Cargo.toml" >&2
    exit 1
fi
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
