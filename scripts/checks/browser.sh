#!/usr/bin/env bash
# Looks at the page of a cluster in a headless Chromium, under load: while the node that has served
# it, which leads, is killed, and when it is back. Then, through a forwarded port, it folds and
# edits keys, also behind a reverse proxy, first anonymously and then as several users. Then nodes
# freeze, the quorum is lost, and nodes are removed. Last, it edits a key with mutual TLS, at a
# node's main port and at an admin port. Takes pictures of it.
#
# usage: scripts/checks/browser.sh [FOLDER]
#
# FOLDER gets the pictures; without one they are removed again. It is no part of scripts/test.sh,
# because Chromium is large. Needs Node.js 26, and: apt-get install chromium libnss3-tools openssl
#
#   RAFTKV_BROWSER_SECONDS  how long the page is open before the first picture (5)
#   RAFTKV_BIN_DIR          a folder with kvnode and kvcli to use, instead of building them
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

export RAFTKV_BROWSER_SECONDS=${RAFTKV_BROWSER_SECONDS:-5}
export RAFTKV_HTTP_HOST=kv.example.test
WORK=
LOAD=
PICTURES=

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

# Chromium keeps its profile and its certificates in HOME.
browse() { # SCRIPT URL [ARGUMENT]
    HOME=$WORK/home node "$ROOT/tests/http/$1" "$2" "$PICTURES" "${@:3}"
}

# Makes Chromium trust the cluster's CA, and present ann's certificate without a question.
install_certificates() { # FOLDER
    local store=$WORK/home/.pki/nssdb profile=$WORK/home/profile/Default
    rm -rf -- "${WORK:?}/home"
    mkdir -p "$store" "$profile"
    "$KVCLI" tls init "$1" --users ann >/dev/null
    openssl pkcs12 -export -in "$1/user-ann.pem" -inkey "$1/user-ann-key.pem" -passout pass: \
        -out "$1/ann.p12"
    certutil -d "sql:$store" -N --empty-password
    certutil -d "sql:$store" -A -n raftkv -t C,, -i "$1/ca.pem"
    pk12util -d "sql:$store" -i "$1/ann.p12" -W '' >/dev/null
    echo '{"profile": {"content_settings": {"exceptions": {"auto_select_certificate":
        {"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}}}}}}' >"$profile/Preferences"
}

# A subshell, because add_users and the certificates change the environment.
check_tls() ( # NODES [admin]
    local certs=$WORK/cluster/certs base port
    unset RAFTKV_USER RAFTKV_PASSWORD
    cluster stop
    rm -rf -- "$WORK/cluster"
    base=$(free_ports 7401 4)
    port=$base
    if [[ -n ${2:-} ]]; then
        port=$((base + 3))
        export RAFTKV_ADMIN_LISTEN=127.0.0.1:$port
    fi
    RAFTKV_TLS_CLIENT_AUTH=true cluster --ports "$base" --tls start "$1"
    install_certificates "$certs"
    export RAFTKV_TLS_CA=$certs/ca.pem RAFTKV_TLS_CERT=$certs/admin.pem
    export RAFTKV_TLS_KEY=$certs/admin-key.pem
    add_users "$(cluster addresses)"
    say "TLS ${2:-main} port"
    [[ $(browse browser_tls.js "https://127.0.0.1:$port/") == "done" ]] ||
        die "with TLS, the page is not as it should be"
)

main() {
    local addresses leader other line ended=
    if [[ ${1:-} == -h || ${1:-} == --help ]]; then
        print_help
        exit 0
    fi
    need_number RAFTKV_BROWSER_SECONDS "$RAFTKV_BROWSER_SECONDS" 1 3600
    command -v chromium >/dev/null || die "this needs chromium: apt-get install chromium"
    command -v node >/dev/null || die "this needs Node.js 26"
    command -v certutil >/dev/null || die "this needs certutil: apt-get install libnss3-tools"
    command -v openssl >/dev/null || die "this needs openssl: apt-get install openssl"
    find_binaries
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-browser.XXXXXX")
    trap clean_up EXIT
    PICTURES=${1:-$WORK/pictures}
    mkdir -p "$PICTURES" "$WORK/home"
    cluster --ports "$(free_ports 7401 3)" start 3
    addresses=$(cluster addresses)
    "$KVCLI" --cluster "$addresses" bench --clients 8 --mix put=2,get=1 --rate 800 \
        --seconds "$((RAFTKV_BROWSER_SECONDS + 60))" >/dev/null 2>&1 &
    LOAD=$!
    leader=$(find_leader "$addresses")
    leader=${leader% *}
    other=$((leader % 3 + 1))
    while read -r line; do
        say "$line"
        case $line in
        watching) "$KVCLI" --cluster "$addresses" snapshot >/dev/null ;;
        kill) cluster kill "$leader" ;;
        restart) cluster restart "$leader" ;;
        quiet)
            kill "$LOAD" 2>/dev/null || true
            LOAD=
            ;;
        freeze) cluster pause "$leader" && cluster pause "$other" ;;
        thaw) cluster resume "$leader" && cluster resume "$other" ;;
        users) add_users "$addresses" ;;
        change) "$KVCLI" --cluster "$addresses" put fruit/apple yellow >/dev/null ;;
        minority)
            cluster kill "$other"
            cluster kill $(((leader + 1) % 3 + 1))
            ;;
        majority) cluster start ;;
        "remove and stop") cluster remove "$leader" ;;
        "remove the other") "$KVCLI" --cluster "$addresses" member remove "$other" >/dev/null ;;
        "stop the other") cluster stop "$other" ;;
        done) ended=1 ;;
        esac
    done < <(browse browser.js "http://$(cut -d, -f"$leader" <<<"$addresses")/" \
        "http://$(cut -d, -f"$other" <<<"$addresses")/")
    [[ -n $ended ]] || die "the page is not as it should be"
    check_tls 3
    check_tls 1 admin
    say "the page is as it should be"
}

main "$@"
