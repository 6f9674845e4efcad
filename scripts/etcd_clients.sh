#!/usr/bin/env bash
# Runs software that was written for etcd against a three-node cluster on this machine.
#
# usage: scripts/etcd_clients.sh all | SUITE...
#
#   compare      generated requests get the same answers from raftkv and from a real etcd
#   etcdctl      etcdctl's commands, users, TLS, the other protocols, and watch streams
#   move         kvcli import follows a real etcd while either side fails; and the way back
#   kubernetes   kube-apiserver and its controller manager, while leaders fail or are partitioned
#   kubernetes_move   Kubernetes moves from etcd under load; its controller manager keeps running
#   patroni      Patroni and PostgreSQL, through failovers of raftkv and of the database
#   coredns      CoreDNS serves records from the cluster
#   libraries    aetcd and etcd3gw (Python), etcd3 (Node.js), clientv3 (Go) and etcd-client (Rust)
#   shared_cluster   Kubernetes, BullMQ, a cache and expensive requests, while leaders are killed
#
# Kubernetes, Patroni and CoreDNS use TLS and the limited users of scripts/checks/production.sh.
#
# Libraries and Patroni come from PyPI, npm and crates.io, Kubernetes and CoreDNS from conda-forge
# (with micromamba, unless they are on PATH). The latter are kept in target/tools. System
# packages are not installed: a suite that lacks one fails, and names it.
#
#   RAFTKV_BIN_DIR           a folder with kvnode and kvcli to use, instead of building them
#   RAFTKV_CLIENT_TOOLS      a folder in which to keep what is installed, for the next run
#   RAFTKV_CLIENT_PORTS      where the search for free ports begins (7401)
#   RAFTKV_CLIENT_SEED       compare, move: the seed (1)
#   RAFTKV_CLIENT_PHASES     move: in how many of the four phases each fault occurs (1)
#   RAFTKV_CLIENT_REQUESTS   compare: the number of requests (2000)
#   RAFTKV_CLIENT_OBJECTS    the suites with Kubernetes: the number of objects (10000)
#   RAFTKV_CLIENT_STORE      etcd: test the suites themselves, on three nodes of a real etcd
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

ALL=(compare etcdctl kubernetes patroni coredns libraries move kubernetes_move shared_cluster)
PORTS=${RAFTKV_CLIENT_PORTS:-7401}
export RAFTKV_CLIENT_SEED=${RAFTKV_CLIENT_SEED:-1}
export RAFTKV_CLIENT_PHASES=${RAFTKV_CLIENT_PHASES:-1}
export RAFTKV_CLIENT_REQUESTS=${RAFTKV_CLIENT_REQUESTS:-2000}
export RAFTKV_CLIENT_OBJECTS=${RAFTKV_CLIENT_OBJECTS:-10000}
# The suites start programs while gRPC channels are open, and no child process uses those.
export GRPC_ENABLE_FORK_SUPPORT=0 GRPC_VERBOSITY=${GRPC_VERBOSITY:-ERROR}
export PYTHONPATH=$ROOT/scripts
WORK=
TOOLS=

need() { # PROGRAM DEBIAN_PACKAGES
    command -v "$1" >/dev/null || die "this needs $1: apt-get install $2"
}

need_known() { # PROGRAM DEBIAN_PACKAGES
    local found
    need "$@"
    found=$(known_version "$1") || die "this needs $1 3.4 or 3.5, not $found"
}

from_pypi() { # FOLDER PYTHON PACKAGE...
    need "$2" python3-venv
    [[ -x $TOOLS/$1/bin/pip ]] || "$2" -m venv "$TOOLS/$1" ||
        die "this needs Python's venv: apt-get install python3-venv"
    pip_install "$TOOLS/$1" "${@:3}"
}

# Clippy runs here because it needs the dependencies, which scripts/checks/lint_scripts.sh does not
# build.
build_rust_client() {
    local package=(--quiet --locked --manifest-path "$ROOT/tests/etcd/suites/rust/Cargo.toml"
        --target-dir "$TOOLS/rust")
    command -v cargo >/dev/null || die "this needs cargo: get Rust from https://rustup.rs"
    need protoc 'protobuf-compiler libprotobuf-dev'
    cargo build "${package[@]}"
    cargo clippy "${package[@]}" -- -D warnings
    PATH=$PATH:$TOOLS/rust/debug
}

prepare() { # SUITE
    local folder
    case $1 in
    compare) need_known etcd etcd-server ;;
    etcdctl)
        need_known etcdctl etcd-client
        command -v valkey-cli >/dev/null || need redis-cli redis-tools
        ;;
    kubernetes)
        need openssl openssl
        from_conda_forge kube-apiserver kubernetes-server
        ;;
    move)
        [[ ${RAFTKV_CLIENT_STORE:-} != etcd ]] || die 2 "$1 runs only on raftkv"
        need_known etcd etcd-server
        need_known etcdctl etcd-client
        need openssl openssl
        need jq jq
        ;;
    kubernetes_move)
        [[ ${RAFTKV_CLIENT_STORE:-} != etcd ]] || die 2 "$1 runs only on raftkv"
        prepare kubernetes
        need_known etcd etcd-server
        ;;
    shared_cluster)
        [[ ${RAFTKV_CLIENT_STORE:-} != etcd ]] || die 2 "$1 runs only on raftkv"
        prepare kubernetes
        need_known etcdctl etcd-client
        need npm npm
        from_npm "$TOOLS/node" bullmq ioredis
        export NODE_PATH=$TOOLS/node/node_modules
        ;;
    patroni)
        for folder in /usr/lib/postgresql/*/bin; do PATH=$folder:$PATH; done
        need initdb postgresql
        # As root, the suite runs Patroni as nobody, who may be unable to read root's own Python.
        from_pypi patroni /usr/bin/python3 'patroni[etcd3]' 'psycopg2-binary'
        PATH=$PATH:$TOOLS/patroni/bin
        ;;
    coredns)
        from_pypi python python3 'dnspython'
        from_conda_forge coredns coredns
        ;;
    libraries)
        need npm npm
        from_pypi python python3 'etcd3gw'
        from_npm "$TOOLS/node" etcd3
        export NODE_PATH=$TOOLS/node/node_modules
        need go golang-go
        [[ -d /usr/share/gocode/src/go.etcd.io/etcd ]] ||
            die "this needs etcd's Go client: apt-get install golang-etcd-server-dev"
        GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$TOOLS/go/cache \
            go build -o "$TOOLS/go/bin/etcd-go-client" "$ROOT/tests/etcd/suites/client.go"
        PATH=$PATH:$TOOLS/go/bin
        build_rust_client
        ;;
    esac
}

main() {
    local suite suites=("$@") failed=() base
    case $* in
    -h | --help) print_help && exit 0 ;;
    '') die 2 "which suites? all, or some of: ${ALL[*]}; see --help" ;;
    all)
        suites=("${ALL[@]}")
        # The last three suites need raftkv's import and its Redis commands.
        [[ ${RAFTKV_CLIENT_STORE:-} != etcd ]] || suites=("${ALL[@]::${#ALL[@]}-3}")
        ;;
    esac
    for suite in "${suites[@]}"; do
        [[ " ${ALL[*]} " == *" $suite "* ]] || die 2 "there is no suite $suite; see --help"
    done
    need_number RAFTKV_CLIENT_PORTS "$PORTS" 1024 60000
    need_number RAFTKV_CLIENT_SEED "$RAFTKV_CLIENT_SEED" 0 999999999999999999
    need_number RAFTKV_CLIENT_PHASES "$RAFTKV_CLIENT_PHASES" 1 4
    need_number RAFTKV_CLIENT_REQUESTS "$RAFTKV_CLIENT_REQUESTS" 1000 10000000
    need_number RAFTKV_CLIENT_OBJECTS "$RAFTKV_CLIENT_OBJECTS" 100 1000000
    case ${RAFTKV_CLIENT_STORE:-raftkv} in
    raftkv) find_binaries ;;
    etcd) need etcd etcd-server ;;
    *) die 2 "RAFTKV_CLIENT_STORE must be raftkv or etcd, not '$RAFTKV_CLIENT_STORE'" ;;
    esac
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-etcd.XXXXXX")
    trap 'rm -rf -- "$WORK"' EXIT
    # A trap runs only after the suite has ended, which needs the folder to stop its servers.
    trap 'exit 1' HUP INT TERM
    chmod 711 "$WORK"
    TOOLS=$(realpath -m -- "${RAFTKV_CLIENT_TOOLS:-$WORK/tools}")
    mkdir -p "$TOOLS"
    # aetcd also provides the gRPC stubs with which the suites send their own requests.
    from_pypi python python3 'aetcd'
    for suite in "${suites[@]}"; do prepare "$suite"; done
    for suite in "${suites[@]}"; do
        mkdir -p "$WORK/$suite"
        base=$(free_ports "$((10#$PORTS))" 30)
        SECONDS=0
        if "$TOOLS/python/bin/python" -B "$ROOT/tests/etcd/run.py" "$suite" "$WORK/$suite" "$base"
        then
            say "$suite: ok ($SECONDS s)"
        else
            say "$suite: FAILED"
            failed+=("$suite")
        fi
    done
    ((${#failed[@]} == 0)) || die "failed: ${failed[*]}"
}

main "$@"
