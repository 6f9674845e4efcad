#!/usr/bin/env bash
# Uses every HTTP route and the web UI through nginx, Apache and Caddy, configured as in
# docs/clients/http.md: at / and below, with and without compression, with and without users.
#
# usage: scripts/checks/proxies.sh
#
# Needs Node.js 26, and: apt-get install nginx apache2 caddy chromium
#
#   RAFTKV_SEED     the seed of the generated keys (1)
#   RAFTKV_BIN_DIR  a folder with kvnode and kvcli to use, instead of building them
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

export RAFTKV_SEED=${RAFTKV_SEED:-1} RAFTKV_HTTP_HOST=kv.example.test PATH=$PATH:/usr/sbin
WORK=

cluster() { "$ROOT/scripts/cluster.sh" --quiet --data "$WORK/cluster" "$@"; }

# shellcheck disable=SC2317 # Called by the trap.
clean_up() {
    local code=$?
    trap - EXIT
    cluster stop >&2 || true
    rm -rf -- "$WORK"
    exit "$code"
}

main() {
    local program base
    if [[ ${1:-} == -h || ${1:-} == --help ]]; then
        print_help
        exit 0
    fi
    need_number RAFTKV_SEED "$RAFTKV_SEED" 0 99999999999
    for program in nginx apache2 caddy chromium; do
        command -v "$program" >/dev/null || die "this needs $program: apt-get install $program"
    done
    command -v node >/dev/null || die "this needs Node.js 26"
    find_binaries
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-proxies.XXXXXX")
    trap clean_up EXIT
    base=$(free_ports 7451 3)
    cluster --ports "$base" start 3
    [[ $(HOME=$WORK node "$ROOT/tests/http/proxies.js" "http://127.0.0.1:$base/" "$WORK" \
        "$KVCLI") == "done" ]] || die "HTTP fails behind a proxy, with RAFTKV_SEED=$RAFTKV_SEED"
    say "HTTP works behind nginx, Apache and Caddy"
}

main "$@"
