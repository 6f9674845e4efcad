#!/usr/bin/env bash
# Records data directories, backups and wire frames with the binaries of a release, 0.2.0 or later.
#
# usage: scripts/release/make_fixtures.sh VERSION [DIRECTORY]
#
# DIRECTORY (tests/upgrade/VERSION) must not exist: a release's fixtures are recorded once. A second
# run writes the same keys, users and members, but other ports, revisions and random ids.
# scripts/release/fixtures.py describes the contents.
#
#   RAFTKV_OLDER_DIR  a directory with kvnode and kvcli of the release; without it they are built
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

main() {
    if [[ ${1:-} == -h || ${1:-} == --help ]]; then
        print_help
        exit 0
    fi
    (($# == 1 || $# == 2)) || die 2 "which version? see --help"
    local output=${2:-$ROOT/tests/upgrade/$1}
    [[ ! -e $output ]] || die "$output exists and is not overwritten"
    extract_release "$1"
    build_release "$1"
    python_with_packages "$ROOT/scripts/release/fixtures.py" "$SOURCE" "$OLDER" "$output"
    du -sh "$output"
}

main "$@"
