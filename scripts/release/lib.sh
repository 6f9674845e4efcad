#!/usr/bin/env bash
# Functions for the scripts that work with an earlier release. Sourced; does nothing by itself.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

TARGET=$(cd "$ROOT" && realpath -m "${CARGO_TARGET_DIR:-target}")
# Each line has the version of a release, and its commit.
PINNED=$ROOT/scripts/release/pinned.txt
export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$ROOT/scripts

# Extracts the source of a release, or of any other revision, and sets SOURCE to its directory.
extract_release() { # VERSION|REVISION
    local revision=$1 commit version pinned
    while read -r version pinned; do
        if [[ $version == "$1" ]]; then revision=$pinned; fi
    done <"$PINNED"
    commit=$(git -C "$ROOT" rev-parse --verify --quiet "$revision^{commit}") ||
        die 2 "revision $revision is not in this repository;" \
            "in a shallow clone, run git fetch --unshallow"
    SOURCE=$TARGET/older/$commit
    mkdir -p "$SOURCE"
    git -C "$ROOT" archive "$commit" | tar -x -C "$SOURCE"
}

last_release() { cut -d' ' -f1 "$PINNED" | sort -V | tail -n 1; }

# Runs a command in SOURCE. Every caller gets the same settings, so that a release compiles once.
in_release() ( # COMMAND...
    cd "$SOURCE"
    prefer_first_build
    CARGO_TARGET_DIR=$SOURCE/target CARGO_PROFILE_DEV_DEBUG=false "$@"
)

# Sets OLDER to a directory with a release's kvnode and kvcli: RAFTKV_OLDER_DIR, or a cached,
# unoptimised build.
build_release() { # VERSION|REVISION
    OLDER=${RAFTKV_OLDER_DIR:-}
    [[ -z $OLDER ]] || return 0
    extract_release "$1"
    OLDER=$SOURCE/target/debug
    say "building $1"
    # The release's package.sh runs an example, for which cargo would compile the library again.
    in_release cargo build --bins --examples >&2 ||
        die "the build of $1 failed; the compiler's messages are above"
}

# Runs Python with the packages of requirements.txt.
python_with_packages() { # ARGUMENT...
    local venv=$TARGET/release-python
    [[ -x $venv/bin/pip ]] || python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check \
        --requirement "$ROOT/scripts/release/requirements.txt"
    "$venv/bin/python" "$@"
}
