#!/usr/bin/env bash
# Has clients of Redis in several languages work on a cluster, at a node that does not lead, while
# the leader is killed. They notice nothing: a counter that a client counts up has every number.
# redis-py and ioredis then lose their own node again and again, go on by themselves, and miss no
# write; and what redis-py repeats at another node under the same number counts once. The
# subscribers of redis-py, ioredis and node-redis must hear messages again after their node has had
# no leader for 20 seconds, because its peers were dead or silent. Last, all clients run again as
# a user of one database.
#
# usage: scripts/checks/redis_clients.sh [all | CLIENT...]
#
# The clients: redis-cli, redis-benchmark, python (redis-py), ioredis, node-redis, ruby (redis-rb),
# rust (redis-rs). Without any named, all whose language is installed; it is an error if that of a
# named one is missing. The libraries come from their registries, into a folder that is removed
# again. With redis-py, node-redis and redis-rs, the examples of the README are run, too
# (examples/redis).
#
#   RAFTKV_CLIENT_WRITES   how far each client counts (1000)
#   RAFTKV_CLIENT_LOSSES   how often a client loses its own node, in each of its modes (10)
#   RAFTKV_BIN_DIR         a folder with kvnode and kvcli to use, instead of building them
#
# It is no part of scripts/test.sh, because it needs the network.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

ALL=(redis-cli redis-benchmark python ioredis node-redis ruby rust)
PROGRAMS=$ROOT/tests/redis/clients
WRITES=${RAFTKV_CLIENT_WRITES:-1000}
LOSSES=${RAFTKV_CLIENT_LOSSES:-10}
CLIENTS=()
WORK=
DOOR=
URL=
LISTENERS=()

at_door() { redis-cli --no-auth-warning -u "$URL" "$@"; }

cluster() { "$ROOT/scripts/cluster.sh" --quiet --data "$WORK/cluster" "$@"; }

# shellcheck disable=SC2317 # Called by the trap.
clean_up() {
    local code=$?
    trap - EXIT
    ((${#LISTENERS[@]} == 0)) || kill "${LISTENERS[@]}" || true
    cluster stop >&2 || true
    rm -rf -- "$WORK"
    exit "$code"
}

# The program that a client needs, so that it is run, and how to get it.
language() { # CLIENT
    case $1 in
    python) printf 'python3 apt-get install python3-venv' ;;
    ioredis | node-redis) printf 'npm apt-get install npm' ;;
    ruby) printf 'ruby apt-get install ruby-redis' ;;
    rust) printf 'cargo get Rust from https://rustup.rs' ;;
    *) printf '%s apt-get install redis-tools' "$1" ;;
    esac
}

python_package() {
    python3 -m venv "$WORK/python"
    pip_install "$WORK/python" redis
}

rust_package() {
    mkdir -p "$WORK/rust/src/bin"
    cp "$PROGRAMS/client.rs" "$WORK/rust/src/main.rs"
    example visits.rs "$WORK/rust/src/bin/visits.rs"
    printf '%s\n' '[package]' 'name = "client"' 'default-run = "client"' 'edition = "2024"' \
        '[workspace]' '[dependencies]' 'redis = "=1.8.6"' >"$WORK/rust/Cargo.toml"
    (cd "$WORK/rust" && CARGO_TARGET_DIR=$WORK/rust/target cargo build --quiet >&2)
}

# Copies an example of the README, with the port of the clients' node.
example() { # NAME COPY
    sed "s/7001/${DOOR##*:}/" "$ROOT/examples/redis/$1" >"$2"
}

# Runs an example. It counts the first visit.
visit() { # COMMAND...
    local printed
    # The examples do not log in.
    [[ $URL != *@* ]] || return 0
    at_door DEL visits >/dev/null
    printed=$("$@")
    [[ $printed == 1 ]] || die "the manual's example printed '$printed' and not 1: $*"
}

# Types a line into redis-cli, and waits until the text is to be seen.
at_terminal() { # LINE TEXT
    local shown=$WORK/terminal keys=$WORK/keys
    rm -f "$shown" "$keys"
    mkfifo "$keys"
    script -qec "stty cols 100; TERM=xterm redis-cli -u $URL" /dev/null \
        <"$keys" >"$shown" &
    exec 3<>"$keys"
    # What is typed before it asks is lost.
    wait_until 10 grep -qE "${DOOR##*:}(\[3])?>" "$shown"
    printf '%s\r' "$1" >&3
    wait_until 10 grep -qF "$2" "$shown"
    wait_until 10 leaves_terminal $!
    exec 3>&-
}

# Types the end of the input, and says whether the program has ended.
leaves_terminal() { # PID
    printf '\004' >&3
    ! kill -0 "$1" 2>/dev/null
}

# Runs the program of a client. It prints "counting" when it begins to count.
run() { # CLIENT
    case $1 in
    python)
        python_package
        example visits.py "$WORK/visits.py"
        visit "$WORK/python/bin/python" "$WORK/visits.py"
        "$WORK/python/bin/python" "$PROGRAMS/client.py" "$URL" "$WRITES"
        ;;
    ioredis)
        from_npm "$WORK/node" ioredis
        NODE_PATH=$WORK/node/node_modules node "$PROGRAMS/ioredis.js" "$URL" "$WRITES"
        ;;
    node-redis)
        from_npm "$WORK/node" redis
        example visits.mjs "$WORK/node/visits.mjs"
        visit node "$WORK/node/visits.mjs"
        NODE_PATH=$WORK/node/node_modules node "$PROGRAMS/node_redis.js" "$URL" "$WRITES"
        ;;
    ruby)
        # Debian has it as a package, too: ruby-redis.
        ruby -e 'require "redis"' 2>/dev/null ||
            gem install --silent --no-document --install-dir "$WORK/ruby" redis >&2
        GEM_PATH=$WORK/ruby:$(ruby -e 'puts Gem.path.join(":")') \
            ruby "$PROGRAMS/client.rb" "$URL" "$WRITES"
        ;;
    rust)
        rust_package
        visit "$WORK/rust/target/debug/visits"
        "$WORK/rust/target/debug/client" "$URL" "$WRITES"
        ;;
    redis-cli)
        at_door FLUSHDB >&2
        [[ $(at_door -3 SET colour green) == OK ]]
        printf 'GET colour\nSTRLEN colour\n' | at_door >&2
        # At a terminal, it shows which words a command takes.
        at_terminal 'SET colour green' 'key value [NX|XX|IFEQ value|'
        at_terminal 'GET colour' '"green"'
        printf 'counting\n'
        [[ $(at_door -r "$WRITES" INCR count | tail -n 1) == "$WRITES" ]]
        printf 'done\n'
        ;;
    redis-benchmark)
        at_door FLUSHDB >&2
        printf 'counting\n'
        redis-benchmark -u "$URL" --csv -c 1 -n "$WRITES" INCR count >&2
        redis-benchmark -u "$URL" --csv -n 5000 -P 16 -t ping,set,get,incr,mset >&2
        [[ $(at_door GET count) == "$WRITES" ]]
        printf 'done\n'
        ;;
    esac
}

# Has a client count while the leader, which is another node than the client's, is killed.
try() { # CLIENT
    local line leader='' ended=''
    wait_until 20 leader_elsewhere >/dev/null || die "no other node leads"
    while read -r line; do
        case $line in
        counting)
            leader=$(wait_until 20 leader_elsewhere) || die "no other node leads"
            cluster kill "$leader" || die "the leader could not be killed"
            ;;
        done) ended=1 ;;
        *) say "$1: $line" ;;
        esac
    done < <(run "$1")
    if [[ -n $leader ]]; then cluster restart "$leader"; fi
    [[ -n $leader && -n $ended ]]
}

# Has a client write while its own node is killed and started again, again and again.
lose_nodes() { # CLIENT
    local mode modes=(plain sentinel) program script code=0
    script=$(printf '%q --quiet --data %q' "$ROOT/scripts/cluster.sh" "$WORK/cluster")
    case $1 in
    python) program=("$WORK/python/bin/python" "$PROGRAMS/lost_node.py") modes+=(numbered) ;;
    ioredis) program=(env "NODE_PATH=$WORK/node/node_modules" node "$PROGRAMS/lost_node.js") ;;
    *) return 0 ;;
    esac
    for mode in "${modes[@]}"; do
        "${program[@]}" "$mode" "${DOOR##*:}" "$LOSSES" "$script" >&2 || return
    done

    # Cluster clients need the other role, with which Sentinel clients must work too.
    cluster stop && RAFTKV_REDIS_ROLE=actual cluster start || return
    for mode in cluster sentinel; do
        RAFTKV_REDIS_ROLE=actual "${program[@]}" "$mode" "${DOOR##*:}" "$LOSSES" "$script" >&2 ||
            code=1
    done
    cluster stop && cluster start && return "$code"
}

# Starts a listener for each client that has one. It prints to WORK/heard/CLIENT.
start_listeners() {
    local client program
    mkdir "$WORK/heard"
    for client in "${CLIENTS[@]}"; do
        case $client in
        python) program=("$WORK/python/bin/python" "$PROGRAMS/listener.py") ;;
        ioredis | node-redis) program=(node "$PROGRAMS/listener.js" "$client") ;;
        *) continue ;;
        esac
        NODE_PATH=$WORK/node/node_modules "${program[@]}" "${DOOR##*:}" >"$WORK/heard/$client" &
        LISTENERS+=("$!")
    done
}

# Publishes and stores a text. Succeeds if all listeners have printed it.
all_hear() { # TEXT
    local cache=$WORK/heard/node-redis
    at_door PUBLISH news "$1" >/dev/null
    at_door SET news "$1" >/dev/null
    [[ -z $(grep -Lx "message $1" "$WORK"/heard/*) ]] &&
        { [[ ! -e $cache ]] || grep -qx "value $1" "$cache"; }
}

# Leaves the listeners' node without a leader. To that node, frozen peers look like a partition.
listen_through_outages() {
    local outage fault cure
    start_listeners
    ((${#LISTENERS[@]})) || return 0
    wait_until 20 all_hear start || die "a listener hears nothing"
    for outage in 'kill restart' 'pause resume'; do
        read -r fault cure <<<"$outage"
        cluster "$fault" 2 && cluster "$fault" 3
        sleep 20
        cluster "$cure" 2 && cluster "$cure" 3
        wait_until 30 all_hear "$cure" ||
            die "a listener hears nothing after $fault and $cure: $(tail -n 1 "$WORK"/heard/*)"
    done
    say "listeners: ok"
}

# Runs each client again, as the user and in the database of docs/operate/day-one.md.
run_as_user() {
    local client
    (
        export RAFTKV_CLUSTER=$DOOR RAFTKV_NEW_PASSWORD=password-of-the-test
        "$KVCLI" user add admin --admin
        export RAFTKV_USER=admin RAFTKV_PASSWORD=$RAFTKV_NEW_PASSWORD
        "$KVCLI" user add shop --write shop/ --write lock/shop/
        "$KVCLI" --db 3 user grant shop write ""
    ) >/dev/null
    URL=redis://shop:password-of-the-test@$DOOR/3
    for client in "${CLIENTS[@]}"; do
        grep -x 'done' < <(run "$client") >/dev/null || die "$client fails as a user of database 3"
    done
    say "as a user of database 3: ok"
}

# Prints the id of the leader. If the clients' node leads, it is told to hand over.
leader_elsewhere() {
    if [[ $(at_door INFO raft) == *raft_role:leader* ]]; then
        at_door RAFT TRANSFER >/dev/null
        return 1
    fi
    at_door INFO raft | sed -n 's/^raft_leader:\([1-9]\)\r$/\1/p' | grep .
}

# Puts into CLIENTS those of the names whose language is installed. If it is not, STRICT decides.
choose() { # STRICT CLIENT...
    local client program advice
    for client in "${@:2}"; do
        [[ " ${ALL[*]} " == *" $client "* ]] || die 2 "there is no client $client; see --help"
        read -r program advice <<<"$(language "$client")"
        if command -v "$program" >/dev/null; then
            CLIENTS+=("$client")
        elif [[ -n $1 ]]; then
            die "$client needs $program: $advice"
        else
            say "$client: left out, $program is not installed"
        fi
    done
}

main() {
    local client failed=()
    if [[ ${1:-} == -h || ${1:-} == --help ]]; then
        print_help
        exit 0
    fi
    need_number RAFTKV_CLIENT_WRITES "$WRITES" 1 10000000
    need_number RAFTKV_CLIENT_LOSSES "$LOSSES" 1 10000
    command -v redis-cli >/dev/null || die "this needs redis-cli: apt-get install redis-tools"
    case $* in
    '') choose '' "${ALL[@]}" ;;
    all) choose strict "${ALL[@]}" ;;
    *) choose strict "$@" ;;
    esac
    find_binaries
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-clients.XXXXXX")
    trap clean_up EXIT
    cluster --ports "$(free_ports 7301 3)" start 3
    DOOR=$(cluster addresses | cut -d, -f1)
    URL=redis://$DOOR/0
    for client in "${CLIENTS[@]}"; do
        if try "$client" && lose_nodes "$client"; then
            say "$client: ok"
        else
            say "$client: FAILED"
            failed+=("$client")
        fi
    done
    ((${#failed[@]} == 0)) || die "failed: ${failed[*]}"
    listen_through_outages
    run_as_user
}

main "$@"
