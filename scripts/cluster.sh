#!/usr/bin/env bash
# Runs a cluster on this machine, one process per node.
#
# usage: scripts/cluster.sh [--data DIR] [--ports BASE] [--tls] COMMAND
#
#   start        start the nodes that do not run, and wait until a leader answers
#   start ID     start one node
#   start N      where there is no cluster yet: create one of N nodes instead of 3
#   stop [ID]    stop one node cleanly, or all
#   logs ID      print a node's log
#   status       what each node's process does, and what the nodes say of themselves
#   kill ID      end a node as a crash would: kill -9
#   restart ID   start a node again; one that still runs is stopped cleanly first
#   pause ID     freeze a node: SIGSTOP
#   resume ID    let a frozen node go on: SIGCONT
#   add [ID]     start one more node, and wait until it votes; by default the first free id
#   remove ID    take a node out of the cluster, stop it and delete its data
#   replace ID   stop a node and delete its data, as if its machine were lost; start it with an
#                empty folder, and wait until it votes again. The other voters must be a running
#                majority
#   running      print the ids of the nodes whose processes run, frozen ones included
#   addresses    print the list that kvcli takes as --cluster
#   wipe         delete the data folder; only when all nodes are stopped
#
# stop, logs, kill, restart and pause also take the word `leader` as the ID. When all N nodes are
# stopped, `start N` starts them all again; `restart N` starts only node N.
#
#   --data DIR    where the nodes keep their data, logs and process ids (./data/cluster)
#   --ports BASE  node 1 listens on BASE, node 2 on BASE+1, ... (7001, or what the folder had)
#   --tls         with start, while no node runs: make certificates in DIR/certs. From then on the
#                 nodes speak TLS, and kvcli needs --tls-ca DIR/certs/ca.pem
#   --quiet       say nothing unless something is wrong
#
# Without --data, and while ./data/cluster has no cluster, the commands apply to the one that
# scripts/run.sh is running in ./data/run. wipe, --tls and a start on other ports never do.
#
# Several clusters run side by side if they have folders and ports of their own. The programs are
# built first; RAFTKV_BIN_DIR names a folder with kvnode and kvcli to use instead. RUST_LOG sets
# what the nodes log. RAFTKV_REDIS_OUTAGE_ERRORS is standalone unless it is set. Once the cluster
# has users, set RAFTKV_USER and RAFTKV_PASSWORD.
#
# The nodes divide the memory of the machine or cgroup equally, unless their data needs more.
# RAFTKV_MEMORY_LIMIT, or memory-limit in the file RAFTKV_CONFIG, sets each node's limit instead.
#
# In DIR: node-ID/ is the data of a node, node-ID.log its log, node-ID.pid its process id while it
# runs; change.log is what kvcli said of the last change of members; `lock` keeps two of these
# scripts from changing the cluster at the same time. `cluster` holds three lines: the first port
# and the number of founders; the ids of the nodes; the ids of those that joined later.
# `memory` holds the percentage of the memory that each node gets; without it, each gets all.
# `secret` is made with a new cluster. It is the nodes' --cluster-secret-file unless they have
# certificates or another secret, so a kvnode that you start beside them needs it too.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

unset DATA
BASE=
QUIET=
TLS=
# The ids of the nodes, in ascending order, and those among them that joined.
IDS=()
JOINED=()
# How long a node may take until it votes, in seconds.
JOIN_LIMIT=300

main() {
    while (($# > 0)); do
        case $1 in
        --data) need_value "$1" $# && DATA=$2 && shift 2 ;;
        --ports) need_value "$1" $# && BASE=$2 && shift 2 ;;
        --quiet) QUIET=1 && shift ;;
        --tls) TLS=1 && shift ;;
        -h | --help) print_help && exit 0 ;;
        -*) die 2 "there is no option $1; see --help" ;;
        *) break ;;
        esac
    done
    (($# > 0)) || die 2 "which command? start, stop, logs, status, kill, restart, pause," \
        "resume, add, remove, replace, running, addresses or wipe; see --help"
    local command=$1 word
    shift
    for word in "$@"; do
        case $word in
        -h | --help) print_help && exit 0 ;;
        -*) die 2 "$word cannot follow $command: options go before the command; see --help" ;;
        esac
    done
    case $command in
    start | stop | add) (($# <= 1)) || die 2 "$command takes at most one number; see --help" ;;
    logs | kill | restart | pause | resume | remove | replace)
        (($# == 1)) || die 2 "$command takes the id of one node"
        ;;
    status | running | addresses | wipe)
        (($# == 0)) || die 2 "$command takes nothing else; see --help"
        ;;
    *) die 2 "there is no command '$command'; see --help" ;;
    esac
    [[ -z $TLS || $command == start ]] || die 2 "--tls needs start: run stop, then --tls start"
    [[ -v DATA ]] || choose_data "$@"
    case $command in
    start | stop | kill | restart | pause | resume | add | remove | replace | wipe) lock_folder ;;
    esac
    load_settings
    use_certificates
    case $command:${1:-} in
    stop:leader | logs:leader | kill:leader | restart:leader | pause:leader)
        await_leader
        set -- "$LEADER"
        ;;
    esac
    "command_$command" "$@"
}

# Sets DATA. While run.sh runs, it locks run.lock, which names the directory of its programs.
choose_data() { # [ID]
    local run=$ROOT/data/run run_base
    DATA=$ROOT/data/cluster
    [[ -f $run/cluster && -f $run/run.lock && $command != wipe && -z $TLS ]] || return 0
    if flock --nonblock --shared "$run/run.lock" true; then return; fi
    if [[ -f $DATA/cluster ]]; then
        note "using $DATA; for the cluster of run.sh, put --data $run before the command"
        return
    fi
    read -r run_base _ <"$run/cluster"
    # A start on other ports makes a second cluster, which by default needs port 7001.
    # Without --ports, `start ID` must reach the same cluster as `kill ID`.
    local base=${BASE:-7001}
    if [[ -z $BASE ]] && { (($# > 0)) || ! port_is_free 7001; }; then base=$run_base; fi
    [[ $command != start || $base == "$run_base" ]] || return 0
    note "using the cluster of run.sh"
    DATA=$run
    [[ -n ${RAFTKV_BIN_DIR:-}${RAFTKV_PROFILE:-} ]] || RAFTKV_BIN_DIR=$(<"$run/run.lock")
}

# Sets LEADER. Fails the script if the nodes refuse the login, since waiting cannot help then.
has_leader() {
    local addresses errors
    addresses=$(command_addresses)
    LEADER=$(find_leader "$addresses") && LEADER=${LEADER% *} && return
    errors=$("$KVCLI" --cluster "$addresses" --timeout 2s status 2>&1 >/dev/null </dev/null) || true
    [[ $errors == *'denied access'* || $errors == *password* ]] || return 1
    say "$errors"
    die "set RAFTKV_USER and RAFTKV_PASSWORD if the cluster has users, and unset them if not"
}

# Sets LEADER to the leader's id, after an election if one is under way.
await_leader() {
    need_cluster
    any_runs || die "no node of $DATA runs; start them, or choose another cluster with --data"
    find_binaries
    wait_until 10 has_leader || die "no node answers as the leader; see status, or give an id"
}

# Two of these scripts never change one cluster at the same time. The nodes do not inherit the lock.
lock_folder() {
    DATA=$(realpath -m -- "$DATA")
    # There is nothing to lock, nor to stop or kill, where there is no folder; start makes it.
    [[ $command == start || -d $DATA ]] || return 0
    mkdir -p -- "$DATA" || die "cannot make the folder $DATA; choose another with --data"
    exec 9>"$DATA/lock"
    flock --wait 120 9 || die "another cluster.sh has been busy in $DATA for 120 s"
}

# If the folder has certificates, the nodes and the kvcli of this script find them here.
use_certificates() {
    local certs=$DATA/certs
    [[ -d $certs ]] || return 0
    export RAFTKV_TLS_CA=$certs/ca.pem RAFTKV_TLS_CERT=$certs/127.0.0.1.pem
    export RAFTKV_TLS_KEY=$certs/127.0.0.1-key.pem
}

# How a person calls kvcli for this cluster.
kvcli_command() {
    printf 'kvcli --cluster %s' "$(command_addresses)"
    if [[ -d $DATA/certs ]]; then printf ' --tls-ca %s' "$DATA/certs/ca.pem"; fi
}

note() { if [[ -z $QUIET ]]; then say "$@"; fi; }

# Reads what the folder was made with. Sets BASE, COUNT (the number of founders, empty for a new
# folder), IDS, JOINED and DATA.
load_settings() {
    local id kept_base='' kept_count=''
    DATA=$(realpath -m -- "$DATA")
    if [[ -f $DATA/cluster ]]; then
        {
            read -r kept_base kept_count
            read -r -a IDS
            read -r -a JOINED
        } <"$DATA/cluster" || true
        need_number "the first port in $DATA/cluster" "$kept_base" 1 65535
        need_number "the number of founders in $DATA/cluster" "$kept_count" 1 9
        # A folder that was made before nodes could be added has the first line only.
        if ((${#IDS[@]} == 0)); then mapfile -t IDS < <(seq "$kept_count"); fi
        for id in "${IDS[@]}" "${JOINED[@]}"; do
            need_number "the id of a node in $DATA/cluster" "$id" 1 9
        done
    fi
    if [[ -n $BASE ]]; then need_number --ports "$BASE" 1 65526; fi
    COUNT=$kept_count
    if [[ -n $BASE && -n $kept_base && $BASE != "$kept_base" ]] && any_runs; then
        die "the cluster in $DATA runs on ports from $kept_base; stop it to give it others"
    fi
    BASE=${BASE:-${kept_base:-7001}}
}

need_cluster() {
    [[ -n $COUNT ]] || die "there is no cluster in $DATA; make one with start, or name its folder" \
        "with --data"
}

need_node() { # ID
    need_cluster
    need_number "the id of a node" "$1" 1 9
    is_among "$1" "${IDS[@]}" || die 2 "the cluster in $DATA has no node $1; it has ${IDS[*]}"
}

is_among() { # WORD WORDS...
    local word=$1 other
    shift
    for other in "$@"; do
        if [[ $word == "$other" ]]; then return 0; fi
    done
    return 1
}

# Prints the words after the first one, without that one.
without() { # WORD WORDS...
    local word=$1 other
    shift
    for other in "$@"; do
        if [[ $word != "$other" ]]; then printf '%s\n' "$other"; fi
    done
}

# The file is replaced as a whole: a script that is killed meanwhile leaves the old or the new one.
save_settings() {
    printf '%s\n' "$BASE $COUNT" "${IDS[*]}" "${JOINED[*]}" >"$DATA/cluster.new"
    mv -- "$DATA/cluster.new" "$DATA/cluster"
}

address_of() { # ID
    printf '127.0.0.1:%s' $((BASE + $1 - 1))
}

# The list for kvcli of all nodes but those that are named.
addresses_without() { # IDS...
    local id list=()
    for id in "${IDS[@]}"; do
        if ! is_among "$id" "$@"; then list+=("$(address_of "$id")"); fi
    done
    (IFS=, && printf '%s' "${list[*]}")
}

# Prints the process id of a node that runs. A process id may have been given to another process
# since: it is ours only if its command line is a node on that very folder.
pid_of() { # ID
    local pid='' argument previous='' argv=()
    read -r pid <"$DATA/node-$1.pid" 2>/dev/null || return 1
    [[ $pid =~ ^[0-9]+$ ]] || return 1
    mapfile -d '' -t argv 2>/dev/null <"/proc/$pid/cmdline" || return 1
    # A process that has exited but is not reaped yet has no arguments.
    ((${#argv[@]})) || return 1
    argv[0]=${argv[0]##*/}
    [[ ${argv[0]} == kvnode || ${argv[0]} == kvnode_unsynced ]] || return 1
    for argument in "${argv[@]}"; do
        if [[ $previous == --data && $argument == "$DATA/node-$1" ]]; then
            printf '%s' "$pid"
            return
        fi
        previous=$argument
    done
    return 1
} 2>/dev/null

runs() { pid_of "$1" >/dev/null; }

any_runs() {
    [[ -n $(command_running) ]]
}

# The letter of the process's state: R runs, S and D wait, T is frozen, Z is dead.
state_of() { # PID
    local stat
    read -r stat <"/proc/$1/stat" || return 1
    stat=${stat##*) }
    printf '%s' "${stat:0:1}"
} 2>/dev/null

# Whether a process has let go of its files and ports. One that nobody has waited for stays in the
# list of processes; it has let go once its last thread is gone.
is_gone() { # PID
    [[ -d /proc/$1 ]] || return 0
    local threads=("/proc/$1/task/"*)
    [[ $(state_of "$1" || printf Z) == Z ]] && ((${#threads[@]} == 1))
}

# Fails unless the port of a node can be had.
need_port() { # ID
    local port=$((BASE + $1 - 1))
    port_is_free "$port" ||
        die 5 "port $port, which node $1 needs, is in use; stop what listens there, or choose" \
            "other ports with --ports"
}

# Whether this script chooses the memory limit. Releases before 0.6.0 take no percentage.
manages_memory() {
    [[ -z ${RAFTKV_MEMORY_LIMIT:-} ]] &&
        ! grep -qsE '^[^#=]*memory[-_]limit' -- "${RAFTKV_CONFIG:-/dev/null}" &&
        [[ $("$KVNODE" --help) == *percentage* ]]
}

memory_percent() { cat -- "$DATA/memory" 2>/dev/null || printf 100; }

# Records an equal share for nodes that start from now on, and succeeds if it is lower than before.
# A quota below the usage would refuse writes or evict keys, so the running cluster is asked first.
divide_memory() { # NODES
    local share=$((100 / $1)) current line used automatic
    current=$(memory_percent)
    if ((share == current)) || ! manages_memory; then return 1; fi
    if ((share < current)); then
        line=$("$KVCLI" --cluster "$(command_addresses)" -o raw quota 2>/dev/null) || true
        used=$(field used "$line")
        automatic=$(field automatic "$line")
        # The quota of a small node falls faster than its memory: leave room for that.
        if [[ ! $used$automatic =~ ^[0-9]+$ ]] || ((3 * used > automatic * share / current)); then
            say "each node keeps $current% of the memory, because the data may not fit into" \
                "$share%; set RAFTKV_MEMORY_LIMIT to choose a limit"
            return 1
        fi
    fi
    printf '%s\n' "$share" >"$DATA/memory"
    ((share < current))
}

# Without a secret, every local account could pose as a node and pass the logins.
make_secret() {
    (umask 077 && head -c 32 /dev/urandom | base64 >"$DATA/secret")
    # Nodes refuse a secret that everybody can read, as on a file system without permissions.
    [[ $(stat -c %a -- "$DATA/secret") == *0 ]] || rm -f -- "$DATA/secret"
}

uses_secret() {
    [[ -f $DATA/secret && -z ${RAFTKV_TLS_CERT:-}${RAFTKV_CLUSTER_SECRET_FILE:-} ]] &&
        ! grep -qsE '^[^#=]*(tls[-_]cert|cluster[-_]secret)' -- "${RAFTKV_CONFIG:-/dev/null}"
}

# Starts a node in a session of its own: what ends the terminal or its foreground job, such as
# Ctrl-C in a shell beside it, leaves it alone.
launch() { # ID
    local way=(--cluster "$(cluster_addresses "$BASE" "$COUNT")")
    if is_among "$1" "${JOINED[@]}"; then
        way=(--join "$(addresses_without "$1")" --listen "$(address_of "$1")")
    fi
    if manages_memory; then
        way+=(--memory-limit "$(memory_percent)%")
    else
        # Under another limit, the data may outgrow the recorded share.
        rm -f -- "$DATA/memory"
    fi
    if uses_secret; then way+=(--cluster-secret-file "$DATA/secret"); fi
    mkdir -p "$DATA/node-$1"
    # Older releases would refuse the flag, but ignore the variable.
    RAFTKV_REDIS_OUTAGE_ERRORS=${RAFTKV_REDIS_OUTAGE_ERRORS:-standalone} \
        RUST_LOG=${RUST_LOG:-info} setsid "$KVNODE" --id "$1" "${way[@]}" \
        --data "$DATA/node-$1" </dev/null >>"$DATA/node-$1.log" 2>&1 8>&- 9>&- &
    PIDS[$1]=$!
    printf '%s\n' "$!" >"$DATA/node-$1.pid"
}

# The node itself must listen: another process may have taken its port in the meantime.
listens_or_ended() { # ID
    listens "${PIDS[$1]}" $((BASE + $1 - 1)) || is_gone "${PIDS[$1]}"
}

# Waits until a node that was just launched listens.
await_node() { # ID
    wait_until 30 listens_or_ended "$1" ||
        die "node $1 does not listen after 30 s; its log is $DATA/node-$1.log"
    is_gone "${PIDS[$1]}" || return 0
    local code=0
    wait "${PIDS[$1]}" || code=$?
    rm -f "$DATA/node-$1.pid"
    say "the end of $DATA/node-$1.log:"
    tail -n 5 "$DATA/node-$1.log" | sed 's/^/    /' >&2
    case $code in
    2) die "$code" "node $1 does not accept its options" ;;
    3) die "$code" "node $1: another process holds $DATA/node-$1" ;;
    4) die "$code" "node $1 cannot use the data in $DATA/node-$1; see above for what to do" ;;
    5) die "$code" "node $1 cannot have port $((BASE + $1 - 1)); choose others with --ports" ;;
    *) die "node $1 ended at its start with exit code $code" ;;
    esac
}

# Starts nodes, and waits until the cluster has a leader.
start_nodes() { # IDS...
    local id
    declare -gA PIDS=()
    for id in "$@"; do launch "$id"; done
    for id in "$@"; do await_node "$id"; done
    wait_until 60 has_leader || die "no leader after 60 s; the logs are $DATA/node-*.log"
}

# Starts one node. It does not wait for a leader, because the others may be stopped.
start_node() { # ID
    need_port "$1"
    save_settings
    declare -gA PIDS=()
    launch "$1"
    await_node "$1"
}

# Sets KVNODE and KVCLI, and makes the certificates that --tls asks for.
prepare_start() {
    find_binaries
    [[ -n $TLS && ! -d $DATA/certs ]] || return 0
    ! any_runs || die "some nodes run without TLS; stop them first"
    "$KVCLI" tls init "$DATA/certs" --hosts 127.0.0.1 >/dev/null
    use_certificates
}

command_start() { # [ID or SIZE]
    # The command that made a cluster also starts it again after a stop.
    if (($# == 0)) || [[ -z $COUNT ]] || { [[ $1 == "${#IDS[@]}" ]] && ! any_runs; }; then
        start_all "$@"
        return
    fi
    need_node "$1"
    prepare_start
    local pid
    if pid=$(pid_of "$1"); then
        [[ $(state_of "$pid") != T ]] || die "node $1 is paused; use resume $1"
        note "node $1 is already running"
    else
        start_node "$1"
        note "node $1 started"
    fi
}

start_all() { # [SIZE]
    local id has=${#IDS[@]} size=${1:-3} stopped=()
    if [[ -z $COUNT ]]; then
        need_number "the number of nodes" "$size" 1 9
        COUNT=$((10#$size))
        mapfile -t IDS < <(seq "$COUNT")
    fi
    prepare_start
    for id in "${IDS[@]}"; do
        if ! runs "$id"; then stopped+=("$id"); fi
    done
    # Nothing is started or written down unless everything can be.
    for id in "${stopped[@]}"; do need_port "$id"; done
    if ((has == 0)) && [[ ! -d $DATA/node-1 ]]; then
        printf '%s\n' $((100 / COUNT)) >"$DATA/memory"
        make_secret
    fi
    save_settings
    start_nodes "${stopped[@]}"
    if ((${#stopped[@]} == ${#IDS[@]})) && divide_memory "${#IDS[@]}"; then
        stop_nodes "${IDS[@]}"
        start_nodes "${IDS[@]}"
    fi
    note "${#IDS[@]} of ${#IDS[@]} nodes run: $(kvcli_command)"
}

# Signals a node and waits until it has ended.
end_node() { # ID SIGNAL SECONDS
    local pid
    pid=$(pid_of "$1") || return 0
    kill -"$2" "$pid" 2>/dev/null || true
    # A frozen process takes the signal once it goes on.
    kill -CONT "$pid" 2>/dev/null || true
    wait_until "$3" is_gone "$pid" || return 1
    rm -f "$DATA/node-$1.pid"
}

# Stops nodes cleanly. Fails if one of them had to be killed.
stop_nodes() { # IDS...
    local id pid failed=0
    for id in "$@"; do
        if pid=$(pid_of "$id"); then kill -TERM "$pid" 2>/dev/null || true; fi
    done
    for id in "$@"; do
        # A second SIGTERM would end the node at once.
        if ! end_node "$id" CONT 15; then
            say "node $id did not stop within 15 s and is killed; its log is $DATA/node-$id.log"
            end_node "$id" KILL 15 || die "node $id cannot be killed"
            failed=1
        fi
    done
    return "$failed"
}

command_stop() { # [ID]
    if (($# == 0)); then
        need_cluster
        stop_nodes "${IDS[@]}"
        note "stopped"
    else
        need_node "$1"
        stop_nodes "$1"
        note "node $1 stopped"
    fi
}

command_logs() { # ID
    need_node "$1"
    [[ -f $DATA/node-$1.log ]] || die "node $1 has no log; its next start creates $DATA/node-$1.log"
    cat -- "$DATA/node-$1.log"
}

command_status() {
    need_cluster
    local id pid
    for id in "${IDS[@]}"; do
        if ! pid=$(pid_of "$id"); then
            printf 'node %s  stopped\n' "$id"
        elif [[ $(state_of "$pid") == T ]]; then
            printf 'node %s  paused   pid %s\n' "$id" "$pid"
        else
            printf 'node %s  running  pid %s\n' "$id" "$pid"
        fi
    done
    find_binaries
    "$KVCLI" --cluster "$(command_addresses)" -o table status
}

command_kill() { # ID
    need_node "$1"
    runs "$1" || die "node $1 does not run"
    end_node "$1" KILL 15 || die "node $1 does not end; its log is $DATA/node-$1.log"
    note "node $1 killed"
}

command_restart() { # ID
    need_node "$1"
    find_binaries
    end_node "$1" TERM 15 || die "node $1 does not stop within 15 s; use kill $1 first"
    start_node "$1"
    note "node $1 restarted"
}

# pause and resume: SIGNAL and the state that it leads to.
signal_node() { # ID SIGNAL
    need_node "$1"
    local pid
    pid=$(pid_of "$1") || die "node $1 does not run; use start $1"
    kill -"$2" "$pid"
}

is_paused() { [[ $(state_of "$(pid_of "$1")") == T ]]; } # ID

command_pause() { # ID
    signal_node "$1" STOP
    # The signal takes effect only when the process next runs.
    wait_until 10 is_paused "$1" || die "node $1 has not paused"
    note "node $1 paused"
}

command_resume() { # ID
    signal_node "$1" CONT
    note "node $1 resumed"
}

# Asks the cluster for a change of members and waits until it is done. The node that the change is
# about may not answer yet. Meanwhile other scripts may kill and restart nodes.
change_members() { # ID WORDS...
    local addresses code=0
    addresses=$(addresses_without "$1")
    flock --unlock 9
    "$KVCLI" --cluster "$addresses" --timeout "${JOIN_LIMIT}s" member "${@:2}" \
        >"$DATA/change.log" 2>&1 9>&- || code=$?
    lock_folder
    load_settings
    return "$code"
}

# Starts a node with an empty folder that joins the others, and waits until it votes. The leader
# lets nobody in while it has just heard the former folder, so it is asked again for a while.
let_in() { # ID WORD
    mapfile -t JOINED < <(without "$1" "${JOINED[@]}" && printf '%s\n' "$1")
    save_settings
    declare -gA PIDS=()
    launch "$1"
    await_node "$1"
    wait_until 10 change_members "$1" "$2" "$1=$(address_of "$1")" ||
        die "node $1 runs, and does not vote yet: $(tail -n 1 "$DATA/change.log"). See kvcli" \
            "member list, and its log $DATA/node-$1.log"
}

command_add() { # [ID]
    need_cluster
    local id=${1:-}
    if [[ -z $id ]]; then
        for ((id = 1; id <= 9; id++)); do
            if ! is_among "$id" "${IDS[@]}"; then break; fi
        done
        ((id <= 9)) || die "the cluster has 9 nodes, which is as many as this script runs"
    fi
    need_number "the id of the new node" "$id" 1 9
    ! is_among "$id" "${IDS[@]}" || die 2 "the cluster in $DATA has a node $id already"
    find_binaries
    need_port "$id"
    # The quota follows the smallest member, so the others need no restart.
    divide_memory $((${#IDS[@]} + 1)) || true
    mapfile -t IDS < <(printf '%s\n' "${IDS[@]}" "$id" | sort -n)
    let_in "$id" add
    note "node $id added: $(kvcli_command)"
}

command_remove() { # ID
    need_node "$1"
    ((${#IDS[@]} > 1)) || die "node $1 is the only one; add another first, or use stop"
    find_binaries
    change_members "$1" remove "$1" ||
        die "node $1 is not removed: $(tail -n 1 "$DATA/change.log")"
    end_node "$1" TERM 15 || end_node "$1" KILL 15 ||
        die "node $1 does not end; its log is $DATA/node-$1.log"
    delete_node "$1"
    mapfile -t IDS < <(without "$1" "${IDS[@]}")
    mapfile -t JOINED < <(without "$1" "${JOINED[@]}")
    save_settings
    note "node $1 removed: $(kvcli_command)"
}

command_replace() { # ID
    need_node "$1"
    ((${#IDS[@]} > 1)) || die "node $1 is the only one: without its data nothing is left"
    find_binaries
    local id pid voters others=0
    # Learners run too, but cannot elect a leader.
    mapfile -t voters < <("$KVCLI" --cluster "$(command_addresses)" -o raw member list |
        sed -n 's/^id=\([0-9]*\) role=voter .*/\1/p')
    for id in $(without "$1" "${voters[@]}"); do
        if pid=$(pid_of "$id") && [[ $(state_of "$pid") != T ]]; then others=$((others + 1)); fi
    done
    ((2 * others > ${#voters[@]})) ||
        die "node $1 keeps its data: without it, $others voters are known to run, which is no" \
            "majority. First start or resume the others; to fewer than three voters, add more"
    end_node "$1" TERM 15 || end_node "$1" KILL 15 ||
        die "node $1 does not end; its log is $DATA/node-$1.log"
    need_port "$1"
    delete_node "$1"
    let_in "$1" replace
    note "node $1 replaced"
}

# Deletes what the nodes themselves have written, and keeps their logs.
delete_node() { # ID
    rm -rf -- "$DATA/node-$1" "$DATA/node-$1.pid" "$DATA/node-$1.unsynced"
}

command_running() {
    local id
    for id in "${IDS[@]}"; do
        if runs "$id"; then printf '%s\n' "$id"; fi
    done
}

command_addresses() {
    need_cluster
    printf '%s\n' "$(addresses_without)"
}

# Deletes only what this script makes, so that a wrong --data harms nothing.
command_wipe() {
    [[ -n $COUNT ]] || die "there is no cluster in $DATA; put --data DIR before wipe"
    ! any_runs || die "nodes of $DATA still run; stop them first"
    local id
    # Also what is left of nodes that were removed.
    for id in {1..9}; do
        delete_node "$id"
        rm -f -- "$DATA/node-$id.log"
    done
    rm -rf -- "$DATA/certs"
    rm -f -- "$DATA"/{cluster,memory,secret,change.log,lock,run.lock}
    rmdir -- "$DATA" 2>/dev/null || note "$DATA holds other files and stays"
    note "wiped"
}

main "$@"
