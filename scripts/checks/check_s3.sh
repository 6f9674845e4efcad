#!/usr/bin/env bash
# Runs the lines of "Encrypted copies in S3" in docs/operate/backup.md against `rclone serve s3` on
# this machine. A node is lost with its backup directory, and a new one must get all its keys.
#
# usage: RAFTKV_BIN_DIR=target/debug scripts/checks/check_s3.sh
#
# rclone comes from PATH, or else from conda-forge with micromamba.
#
#   RAFTKV_BIN_DIR        a folder with kvnode and kvcli to use, instead of building them
#   RAFTKV_CLIENT_TOOLS   a folder in which to keep what is installed, for the next run
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

WORK=
NODE=
SERVER=

finish() {
    local pid
    for pid in $NODE $SERVER; do kill "$pid" || true; done
    wait
    rm -rf -- "$WORK"
}

# Runs a code block of the section, with its paths in the working directory.
manual() { # NUMBER
    local lines
    lines=$(awk -v wanted="$1" '
        /^## / { is_section = ($0 == "## Encrypted copies in S3") }
        /^```$/ { is_wanted = 0 }
        is_wanted { gsub("/etc/raftkv", "."); gsub("/var/backups/raftkv", "backups"); print }
        is_section && /^```sh$/ { is_wanted = (++count == wanted) }
    ' "$ROOT/docs/operate/backup.md")
    [[ -n $lines ]] || die "the section has no code block $1"
    bash -euo pipefail -c "$lines"
}

start_node() { # OPTION...
    kvnode --id 1 --cluster "1=$RAFTKV_CLUSTER" --data data "$@" 2>node.log &
    NODE=$!
    wait_until 60 leader_answers "$RAFTKV_CLUSTER" || die "the node did not start: $(<node.log)"
}

stop_node() {
    kill "$NODE"
    wait "$NODE"
    NODE=
}

is_archived() { # KEY
    [[ $(kvnode backup backups - 2>/dev/null | kvcli --backup - get "$1" 2>/dev/null) ]]
}

main() {
    local base round
    case $* in
    -h | --help) print_help && exit 0 ;;
    '') ;;
    *) die 2 "there are no options; see --help" ;;
    esac
    find_binaries
    from_conda_forge rclone rclone
    PATH=$RAFTKV_BIN_DIR:$PATH
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-s3.XXXXXX")
    trap finish EXIT
    trap 'exit 1' HUP INT TERM
    cd "$WORK"
    # No command may reach the caller's own cluster or bucket.
    unset "${!RCLONE_@}" "${!AWS_@}" "${!RAFTKV_@}"
    base=$(free_ports 29500 2)
    export RAFTKV_CLUSTER=127.0.0.1:$base RAFTKV_TIMEOUT=60s AWS_EC2_METADATA_DISABLED=true
    export ENDPOINT=http://127.0.0.1:$((base + 1)) REGION=local BUCKET=bucket
    export ACCESS_KEY=access SECRET_KEY=secret PASSPHRASE='four words of text'

    mkdir -p "store/$BUCKET"
    rclone --config '' --quiet serve s3 store --addr "${ENDPOINT#http://}" \
        --auth-key "$ACCESS_KEY,$SECRET_KEY" &
    SERVER=$!
    wait_until 60 listens "$SERVER" $((base + 1)) || die "rclone serve s3 did not start"
    manual 1
    # The second round copies a file that has grown, and the third one that was renamed.
    start_node --backup-dir backups
    for round in 1 2 3; do
        if ((round == 3)); then
            stop_node
            start_node --backup-dir backups
        fi
        kvcli put "key$round" confidential >/dev/null
        wait_until 60 is_archived "key$round" || die "key$round was not archived"
        manual 2
    done
    kvcli export expected >/dev/null
    stop_node
    rm -r data backups/*
    manual 2
    if grep -rqE 'confidential|rkvsnap|rkvarch' store || [[ $(find store) == *node1* ]]; then
        die "the bucket is not encrypted"
    fi

    start_node
    manual 3
    kvcli export | diff expected - || die "the restored keys differ"
    say "all keys were restored from the encrypted copy"
}

main "$@"
