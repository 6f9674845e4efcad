#!/usr/bin/env bash
# Runs the console blocks of the tutorials in docs/start, and compares the output with the pages.
#
# usage: scripts/tutorials.sh [all | NAME...]
#
#   first-cluster   three nodes, a killed leader and its restart
#   job-queue       BullMQ finishes its jobs across a killed leader
#   kubernetes      kube-apiserver keeps an object across a killed leader
#   patroni         Patroni and PostgreSQL, through failovers of raftkv and of the database
#
# The default is all. Patroni comes from PyPI, BullMQ from npm, and Kubernetes from conda-forge
# (with micromamba, unless it is on PATH). Only Kubernetes is kept, in target/tools. System
# packages are not installed: a tutorial that lacks one fails, and names it.
#
#   RAFTKV_BIN_DIR   a directory with kvnode and kvcli to use, instead of building them
#   RAFTKV_PORT      the lowest port to use (7601)
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

ALL=(first-cluster job-queue kubernetes patroni)
PORT=${RAFTKV_PORT:-7601}
WORK=

need() { # PROGRAM DEBIAN_PACKAGE
    command -v "$1" >/dev/null || die "this needs $1: apt-get install $2"
}

# Installs what the page requires, in the versions that it names.
prepare() { # NAME
    local folder
    case $1 in
    job-queue)
        need npm npm
        # Node.js also looks for libraries in the directories above a program.
        from_npm "$WORK" bullmq ioredis
        ;;
    kubernetes)
        need openssl openssl
        from_conda_forge kube-apiserver kubernetes-server
        from_conda_forge kubectl kubernetes-client
        ;;
    patroni)
        for folder in /usr/lib/postgresql/*/bin; do PATH=$folder:$PATH; done
        need initdb postgresql
        # The user nobody may be unable to read root's own Python.
        /usr/bin/python3 -m venv "$WORK/python" ||
            die "this needs Python's venv: apt-get install python3-venv"
        pip_install "$WORK/python" 'patroni[etcd3]' 'psycopg2-binary'
        ln -sf "$WORK/python/bin/patroni" "$WORK/bin"
        ;;
    esac
}

run() { # NAME
    local directory user=()
    # PostgreSQL refuses to run as root.
    if [[ $1 == patroni ]] && ((EUID == 0)); then user=(nobody); fi
    directory=$(mktemp -d "$WORK/$1.XXXXXX") || return
    PYTHONPATH=$ROOT/scripts python3 -B "$ROOT/tests/tutorials.py" "$ROOT/docs/start/$1.md" \
        "$directory" "$PORT" "${user[@]}"
}

main() {
    local name names=("$@") failed=()
    case $* in
    -h | --help) print_help && exit 0 ;;
    '' | all) names=("${ALL[@]}") ;;
    esac
    for name in "${names[@]}"; do
        [[ $name != *' '* && " ${ALL[*]} " == *" $name "* ]] ||
            die 2 "there is no tutorial '$name'; see --help"
    done
    need_number RAFTKV_PORT "$PORT" 1024 60000
    need python3 python3
    need jq jq
    find_binaries
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-tutorials.XXXXXX")
    trap 'rm -rf -- "$WORK"' EXIT
    # A trap runs only after the runner has ended, and with it the processes of the page.
    trap 'exit 1' HUP INT TERM
    # The user nobody must be able to run the programs, wherever they were built.
    umask 022
    chmod 755 "$WORK"
    install -D "$KVNODE" "$WORK/bin/kvnode"
    install "$KVCLI" "$WORK/bin/kvcli"
    PATH=$WORK/bin:$PATH
    for name in "${names[@]}"; do prepare "$name"; done
    for name in "${names[@]}"; do
        SECONDS=0
        if run "$name"; then
            say "$name: ok ($SECONDS s)"
        else
            say "$name: FAILED"
            failed+=("$name")
        fi
    done
    ((${#failed[@]} == 0)) || die "failed: ${failed[*]}"
}

main "$@"
