#!/usr/bin/env bash
# Checks the README's ways to a running store: scripts/run.sh, and cargo install from the packaged
# crate and from a git URL. All use the profile quick, so the dependencies are built once.
#
# usage: scripts/check_install.sh
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/release/lib.sh"
cd "$ROOT"
WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-install.XXXXXX")
trap 'rm -rf -- "$WORK"' EXIT

serves() { # NAME
    local answers
    answers=$(printf 'put k v\nget k\n' | scripts/run.sh --data "$WORK/$1/data" --ports 7301)
    [[ $answers == $'ok\nv' ]] || die "$1: a put and a get gave '$answers'"
    say "$1: ok"
}

installs() { # NAME SOURCE...
    cargo install --quiet --locked --profile quick --target-dir "$TARGET" --root "$WORK/$1" "${@:2}"
    RAFTKV_BIN_DIR=$WORK/$1/bin serves "$1"
}

RAFTKV_BIN_DIR='' serves source

cargo package --quiet --locked --allow-dirty --no-verify --target-dir "$WORK"
tar -xzmf "$WORK"/package/raftkv-*.crate -C "$WORK"
installs crate --path "$WORK"/raftkv-*

# A repository of its own, because this one may be shallow or have uncommitted changes.
git init --quiet --bare "$WORK/raftkv.git"
copy=(git --git-dir "$WORK/raftkv.git" --work-tree "$ROOT" -c user.name=test -c user.email=test)
"${copy[@]}" add --all
"${copy[@]}" commit --quiet --no-gpg-sign --message 'Working tree'
installs git --git "file://$WORK/raftkv.git" raftkv
