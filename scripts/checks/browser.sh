#!/usr/bin/env bash
# Looks at the page of a cluster in a headless Chromium, under load: while the node that has served
# it, which leads, is killed, and when it is back. Then, through a forwarded port, it folds and
# edits keys, first anonymously and then as three users. Last, the quorum is lost. Takes pictures
# of it.
#
# usage: scripts/checks/browser.sh [FOLDER]
#
# FOLDER gets the pictures; without one they are removed again. Needs node and chromium:
# apt-get install nodejs chromium. It is no part of scripts/test.sh, because Chromium is large.
#
#   RAFTKV_BROWSER_SECONDS  how long the page is open before the first picture (5)
#   RAFTKV_BIN_DIR          a folder with kvnode and kvcli to use, instead of building them
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

export RAFTKV_BROWSER_SECONDS=${RAFTKV_BROWSER_SECONDS:-5}
WORK=
LOAD=

cluster() { "$ROOT/scripts/cluster.sh" --quiet --data "$WORK/cluster" "$@"; }

# shellcheck disable=SC2317 # Called by the trap.
clean_up() {
    local code=$?
    trap - EXIT
    if [[ -n $LOAD ]]; then kill "$LOAD" 2>/dev/null || true; fi
    cluster stop >&2 || true
    rm -rf -- "$WORK"
    exit "$code"
}

# An administrator, and three users whose passwords browser.js knows.
add_users() {
    local add=("$KVCLI" --cluster "$1" user add)
    "$KVCLI" --cluster "$1" put fruit/apple green >/dev/null
    "$KVCLI" --cluster "$1" put fruit/cherry 'dark red' >/dev/null
    "$KVCLI" --cluster "$1" put fruit/melon ripe --ttl 72h >/dev/null
    RAFTKV_NEW_PASSWORD="root's" "${add[@]}" root --admin >/dev/null
    export RAFTKV_USER=root RAFTKV_PASSWORD="root's"
    RAFTKV_NEW_PASSWORD="ann's" "${add[@]}" ann --write fruit/ >/dev/null
    RAFTKV_NEW_PASSWORD="eve's" "${add[@]}" eve --read fruit/ >/dev/null
    RAFTKV_NEW_PASSWORD="bob's" "${add[@]}" bob --db 1 --read cart: --write user: >/dev/null
}

main() {
    local addresses leader line ended=
    if [[ ${1:-} == -h || ${1:-} == --help ]]; then
        print_help
        exit 0
    fi
    need_number RAFTKV_BROWSER_SECONDS "$RAFTKV_BROWSER_SECONDS" 1 3600
    command -v chromium >/dev/null || die "this needs chromium: apt-get install chromium"
    command -v node >/dev/null || die "this needs node: apt-get install nodejs"
    find_binaries
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-browser.XXXXXX")
    trap clean_up EXIT
    mkdir -p "${1:-$WORK/pictures}"
    cluster --ports "$(free_ports 7401 3)" start 3
    addresses=$(cluster addresses)
    "$KVCLI" --cluster "$addresses" bench --clients 8 --mix put=2,get=1 --rate 800 \
        --seconds "$((RAFTKV_BROWSER_SECONDS + 60))" >/dev/null 2>&1 &
    LOAD=$!
    leader=$(find_leader "$addresses")
    leader=${leader% *}
    while read -r line; do
        say "$line"
        case $line in
        watching) "$KVCLI" --cluster "$addresses" snapshot >/dev/null ;;
        kill) cluster kill "$leader" ;;
        restart) cluster restart "$leader" ;;
        users) add_users "$addresses" ;;
        change) "$KVCLI" --cluster "$addresses" put fruit/apple yellow >/dev/null ;;
        minority)
            cluster kill $((leader % 3 + 1))
            cluster kill $(((leader + 1) % 3 + 1))
            ;;
        done) ended=1 ;;
        esac
    done < <(node "$ROOT/tests/http/browser.js" \
        "http://$(cut -d, -f"$leader" <<<"$addresses")/" "${1:-$WORK/pictures}" \
        "http://$(cut -d, -f"$((leader % 3 + 1))" <<<"$addresses")/")
    [[ -n $ended ]] || die "the page is not as it should be"
    say "the page is as it should be"
}

main "$@"
