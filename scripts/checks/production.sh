#!/usr/bin/env bash
# Sets up TLS and users for a test cluster with the commands of the manual. They are read from its
# pages, so a test fails if the manual gives an application too few rights.
#
# usage: scripts/checks/production.sh settings DIR HOST
#        scripts/checks/production.sh users DIR ADDRESSES
#
#   settings   before the first start: writes DIR/certs, DIR/admin-password and DIR/kvnode.toml,
#              which all nodes on HOST share
#   users      after it: adds the applications' users. Their passwords are in DIR/NAME-password
#
#   RAFTKV_BIN_DIR   the directory with kvcli
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

# Prints the lines of a page that begin with the pattern, without their prompts.
lines() { # PAGE PATTERN
    sed 's/^[$] //' "$ROOT/docs/$1" | grep -E "^($2)" ||
        die "docs/$1 has no line that begins with '$2'"
}

run() { bash -euo pipefail -c "$(cat)" >/dev/null; }

write_settings() { # HOST
    lines operate/day-one.md 'kvcli tls init' | sed -E "s/(--hosts) [^ ]+/\1 $1/" | run
    lines clients/etcd.md 'kvcli tls init' | run
    lines operate/day-one.md '\(umask.*-password' | run
    # A node's identity and directories are the caller's.
    lines operate/day-one.md '[a-z-]+ = ' | grep -vE '^(id|cluster|data|backup-dir) ' |
        while IFS= read -r line; do
            line=${line/raftkv\/own/"raftkv/certs/$1"}
            line=${line/raftkv\/ca/raftkv/certs/ca}
            printf '%s\n' "${line/\/etc\/raftkv/"$PWD"}"
        done >kvnode.toml
    local user
    for user in queue cache patroni coredns; do cp shop-password "$user-password"; done
}

add_users() { # ADDRESSES
    export RAFTKV_CLUSTER=$1 RAFTKV_TIMEOUT=60s
    {
        lines operate/day-one.md 'export RAFTKV_TLS_CA'
        lines operate/day-one.md 'kvcli (--db 3 )?user (add|grant) shop'
        # The remaining commands would prompt for a password.
        printf 'export RAFTKV_NEW_PASSWORD=%q\n' "$(<shop-password)"
        lines concepts/keyspace.md 'kvcli --db [0-9]+ (user|quota)'
        lines clients/etcd.md 'kvcli --db 0 user'
    } | run
}

case $#:${1:-} in
1:-h | 1:--help) print_help && exit 0 ;;
3:settings | 3:users) ;;
*) die 2 "expected settings DIR HOST, or users DIR ADDRESSES; see --help" ;;
esac
PATH=$(realpath -- "${RAFTKV_BIN_DIR:?must name the directory with kvcli}"):$PATH
unset "${!RAFTKV_@}"
mkdir -p -- "$2"
cd -- "$2"
if [[ $1 == settings ]]; then write_settings "$3"; else add_users "$3"; fi
