#!/usr/bin/env bash
# Follows the README and the tutorials in one shell, as printed, and compares the output with the
# pages. It uses a network namespace, so it needs root or user namespaces.
#
# usage: scripts/checks/tutorials.sh [all | NAME...]
#
#   readme          three kvnode commands, kvnode --dev and a client of each protocol
#   first-cluster   scripts/run.sh, a killed leader and its restart
#   job-queue       BullMQ finishes its jobs across a killed leader
#   kubernetes      kube-apiserver keeps an object across a killed leader
#   patroni         Patroni and PostgreSQL, through failovers of raftkv and of the database
#   kvcli           the examples of the command line
#   day-one         TLS, users, backups and a client; directories stand for the machines
#
# The default is all. Patroni comes from PyPI, BullMQ from npm, and Kubernetes from conda-forge
# (with micromamba, unless it is on PATH). Only Kubernetes is kept, in target/tools. System
# packages are not installed: a tutorial that lacks one fails, and names it.
#
#   RAFTKV_BIN_DIR   a directory with kvnode and kvcli to use, instead of building them
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

ALL=(readme first-cluster job-queue kubernetes patroni kvcli day-one)
WORK=
MACHINES=

need() { # PROGRAM DEBIAN_PACKAGE
    command -v "$1" >/dev/null || die "this needs $1: apt-get install $2"
}

# Installs what the page requires, in the versions that it names.
prepare() { # NAME
    local folder
    case $1 in
    readme)
        need redis-cli redis-tools
        need etcdctl etcd-client
        need curl curl
        ;;
    kvcli) need redis-cli redis-tools ;;
    day-one)
        need curl curl
        need redis-cli redis-tools
        # On a busy machine, kvcli doctor would find a real disk slow.
        MACHINES=$(mktemp -d /dev/shm/raftkv-tutorials.XXXXXX)
        if ((EUID == 0)); then chown nobody "$MACHINES"; fi
        mkdir -p "$WORK/home"
        ln -s "$MACHINES" "$WORK/home/machines"
        ;;
    job-queue)
        need npm npm
        # Node.js also looks for libraries in the directories above a program.
        from_npm "$WORK" bullmq ioredis
        ;;
    kubernetes)
        need openssl openssl
        from_conda_forge kube-apiserver kubernetes-server
        from_conda_forge kubectl kubernetes-client
        install -t "$WORK/bin" "$(command -v kube-apiserver)" "$(command -v kubectl)"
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

page_of() { # NAME
    case $1 in
    readme) echo README.md ;;
    kvcli) echo docs/clients/kvcli.md ;;
    day-one) echo docs/operate/day-one.md ;;
    *) echo "docs/start/$1.md" ;;
    esac
}

# In a network of their own, the pages keep their ports and addresses, and reach nothing else.
follow() { # PAGE...
    local isolated=(unshare --net)
    if ((EUID != 0)); then isolated+=(--map-current-user --keep-caps); fi
    "${isolated[@]}" true || die "this needs user namespaces, or root"
    install -D -t "$WORK/home/scripts" "$ROOT"/scripts/{run,cluster,lib}.sh
    mkdir "$WORK/home/target"
    ln -s "$WORK/bin" "$WORK/home/target/debug"
    RAFTKV_BIN_DIR=$WORK/bin PYTHONPATH=$ROOT/scripts "${isolated[@]}" \
        sh -ec 'ip link set lo up; ip address add 10.0.0.1/24 dev lo; exec "$@"' sh \
        python3 -B "$ROOT/tests/tutorials.py" "$WORK/home" "$@"
}

main() {
    local name names=("$@") pages=()
    case $* in
    -h | --help) print_help && exit 0 ;;
    '' | all) names=("${ALL[@]}") ;;
    esac
    for name in "${names[@]}"; do
        [[ $name != *' '* && " ${ALL[*]} " == *" $name "* ]] ||
            die 2 "there is no tutorial '$name'; see --help"
    done
    need ip iproute2
    need python3 python3
    find_binaries
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-tutorials.XXXXXX")
    trap 'rm -rf -- "$WORK" "$MACHINES"' EXIT
    # A trap runs only after the runner has ended, and with it the processes of the page.
    trap 'exit 1' HUP INT TERM
    # The user nobody must be able to run the programs, wherever they were built.
    umask 022
    chmod 755 "$WORK"
    install -D "$KVNODE" "$WORK/bin/kvnode"
    install "$KVCLI" "$WORK/bin/kvcli"
    PATH=$WORK/bin:$PATH
    for name in "${names[@]}"; do
        prepare "$name"
        pages+=("$ROOT/$(page_of "$name")")
    done
    follow "${pages[@]}"
    say "ok ($SECONDS s)"
}

main "$@"
