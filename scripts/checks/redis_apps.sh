#!/usr/bin/env bash
# Runs job queues, rate limiters, caches and locks, unchanged from their registries, on a cluster
# of three nodes. They use TLS, and log in as the limited users of scripts/checks/production.sh. The
# programs are in tests/redis/apps.
#
# usage: scripts/checks/redis_apps.sh [all | sizes | NAME...]
#
#   Python       celery, rq, huey, dramatiq, django, limits, locks (python-redis-lock, redis-py)
#   JavaScript   bullmq, rate_limiter (rate-limiter-flexible), socket_io, redlock
#   Ruby         sidekiq (Debian's ruby-sidekiq)
#   job_queue    a short run of examples/job_queue, which has its own cluster without TLS and users
#   outage       RQ, Celery and BullMQ workers on a cluster of their own, which loses its quorum
#   move         a BullMQ queue moves from the redis-server on PATH to a cluster of its own
#   sizes        times a million keys or commands in one call, replies of 512 MiB and BullMQ's
#                cleanup of 500,000 jobs, on a release build. Each node needs 4 to 8 GiB. Runs
#                alone, and is not part of all
#
# The default is all. A missing language is an error. The libraries are installed in a temporary
# directory, so this needs the network and is not part of scripts/test.sh.
#
#   RAFTKV_BIN_DIR   a directory with kvnode and kvcli to use, instead of building them
#   RAFTKV_OUTAGE    the seconds without a quorum: 60, or 10 within all
#   RAFTKV_PORT      the lowest port to use (7501)
#   RAFTKV_SCALE     the percentage of the full sizes (100)
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

# The slowest come first.
ALL=(outage job_queue move sidekiq celery rq bullmq huey dramatiq locks django limits socket_io
    rate_limiter redlock)
declare -A PIP=(
    [celery]='celery[redis]' [rq]='rq' [huey]='huey' [dramatiq]='dramatiq'
    [django]='django' [limits]='limits' [locks]='python-redis-lock'
)
PIP[outage]="${PIP[celery]} ${PIP[rq]}"
# The times include the client's parsing, which hiredis shortens.
PIP[sizes]='hiredis'
declare -A NPM=(
    [bullmq]='bullmq ioredis' [rate_limiter]='rate-limiter-flexible ioredis'
    [socket_io]='socket.io socket.io-client @socket.io/redis-adapter redis'
    [redlock]='redlock ioredis'
)
NPM[outage]=${NPM[bullmq]}
NPM[move]=${NPM[bullmq]}
NPM[sizes]=${NPM[bullmq]}
APPS=$ROOT/tests/redis/apps
# The applications mostly wait, and use separate keys.
PARALLEL=3
WORK=

cluster() { "$ROOT/scripts/cluster.sh" --quiet --data "$WORK/$1" "${@:2}"; } # DIRECTORY ARGUMENT...

# Starts three nodes, and prints their ports.
start_cluster() { # DIRECTORY [PORT_OFFSET]
    local base
    base=$(free_ports "$((${RAFTKV_PORT:-7501} + ${2:-0}))" 3)
    cluster "$1" --ports "$base" start 3 >&2 || return
    "$ROOT/scripts/checks/production.sh" users "$RAFTKV_SETTINGS" "$(client_addresses "$base" 3)" || return
    printf '%s' "$base,$((base + 1)),$((base + 2))"
}

# shellcheck disable=SC2317 # Called by the trap.
clean_up() {
    local code=$? name
    trap - EXIT
    wait
    for name in cluster outage move; do
        if [[ -d $WORK/$name ]]; then cluster "$name" stop >&2 || code=1; fi
    done
    rm -rf -- "$WORK"
    exit "$code"
}

install_python() { # NAME...
    local name more packages=()
    for name in "$@"; do
        read -r -a more <<<"${PIP[$name]:-}"
        packages+=("${more[@]}")
    done
    ((${#packages[@]} > 0)) || return 0
    python3 -m venv "$WORK/python" || die "this needs Python: apt-get install python3-venv"
    pip_install "$WORK/python" --no-compile 'redis' "${packages[@]}"
}

install_node() { # NAME...
    local name more packages=()
    for name in "$@"; do
        read -r -a more <<<"${NPM[$name]:-}"
        packages+=("${more[@]}")
    done
    ((${#packages[@]} > 0)) || return 0
    command -v npm >/dev/null || die "this needs npm: apt-get install npm"
    from_npm "$WORK/node" "${packages[@]}"
}

# Runs one application, and leaves NAME.ok if it succeeds.
run() { # NAME
    local command started=$SECONDS limit=600
    if [[ $1 == sizes ]]; then limit=1200; fi
    if [[ $1 == outage ]]; then
        limit=$((limit + RAFTKV_OUTAGE))
        command=(env "RAFTKV_PORTS=$(start_cluster outage)" "RAFTKV_CLUSTER_DATA=$WORK/outage"
            "$WORK/python/bin/python" "$APPS/outage_app.py")
    elif [[ $1 == move ]]; then
        # The offsets keep it off the ports of the outage's nodes, which are free at times.
        command=(env "RAFTKV_PORTS=$(start_cluster move 20)" "RAFTKV_CLUSTER_DATA=$WORK/move"
            "RAFTKV_SOURCE_PORT=$(free_ports "$((${RAFTKV_PORT:-7501} + 50))" 1)"
            node "$APPS/move_app.js")
    elif [[ -v PIP[$1] ]]; then
        command=("$WORK/python/bin/python" "$APPS/$1_app.py")
    elif [[ -v NPM[$1] ]]; then
        command=(node "$APPS/$1_app.js")
    elif [[ $1 == sidekiq ]]; then
        command=(ruby "$APPS/sidekiq_app.rb")
    else
        command=(env -u RAFTKV_CONFIG -u RAFTKV_TLS_CA -u RAFTKV_USER -u RAFTKV_PASSWORD_FILE
            "$ROOT/examples/job_queue/run.sh" --jobs 300 --faults 2 raftkv)
    fi
    if timeout --verbose --kill-after 5 "$limit" "${command[@]}" </dev/null &>"$WORK/$1.log"; then
        touch "$WORK/$1.ok"
        if [[ $1 == sizes || $1 == move ]]; then cat "$WORK/$1.log"; fi
        say "$1: ok ($((SECONDS - started)) s)"
    else
        say "$(tail -n 60 "$WORK/$1.log")"$'\n'"$1: FAILED"
    fi
}

main() {
    local name outage=60 installer names=("$@") failed=()
    case $* in
    -h | --help) print_help && exit 0 ;;
    '' | all) names=("${ALL[@]}") outage=10 ;;
    sizes)
        export RAFTKV_SCALE=${RAFTKV_SCALE:-100} RAFTKV_PROFILE=${RAFTKV_PROFILE:-release}
        need_number RAFTKV_SCALE "$RAFTKV_SCALE" 1 100
        # The check allows a busy leader but not a lost one, and -LOADING would stand for both.
        export RAFTKV_REDIS_OUTAGE_ERRORS=cluster
        ;;
    esac
    need_number RAFTKV_OUTAGE "${RAFTKV_OUTAGE:=$outage}" 1 3600
    RAFTKV_OUTAGE=$((10#$RAFTKV_OUTAGE))
    for name in "${names[@]}"; do
        [[ $name != sizes ]] || (($# == 1)) || die 2 "sizes runs alone"
        [[ $name != *' '* && " ${ALL[*]} sizes " == *" $name "* ]] ||
            die 2 "there is no application '$name'; see --help"
        [[ $name != sidekiq ]] || command -v sidekiq >/dev/null ||
            die "this needs Sidekiq: apt-get install ruby-sidekiq"
    done
    find_binaries
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-apps.XXXXXX")
    trap clean_up EXIT

    install_python "${names[@]}" >&2 &
    installer=$!
    install_node "${names[@]}" >&2
    wait "$installer"
    export RAFTKV_SETTINGS=$WORK/settings
    "$ROOT/scripts/checks/production.sh" settings "$RAFTKV_SETTINGS" 127.0.0.1
    # Only kvnode and kvcli read these.
    export RAFTKV_CONFIG=$RAFTKV_SETTINGS/kvnode.toml RAFTKV_TLS_CA=$RAFTKV_SETTINGS/certs/ca.pem
    export RAFTKV_USER=admin RAFTKV_PASSWORD_FILE=$RAFTKV_SETTINGS/admin-password
    RAFTKV_PORTS=$(start_cluster cluster)

    export RAFTKV_PORTS RAFTKV_OUTAGE
    export NODE_PATH=$WORK/node/node_modules PYTHONPYCACHEPREFIX=$WORK/bytecode
    # Otherwise every process compiles its libraries again, including Python's own.
    unset PYTHONDONTWRITEBYTECODE
    for name in "${names[@]}"; do
        while (($(jobs -pr | wc -l) >= PARALLEL)); do sleep 0.1; done
        run "$name" &
    done
    wait
    for name in "${names[@]}"; do
        [[ -e $WORK/$name.ok ]] || failed+=("$name")
    done
    ((${#failed[@]} == 0)) || die "failed: ${failed[*]}"
}

main "$@"
