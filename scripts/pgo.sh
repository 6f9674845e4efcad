#!/usr/bin/env bash
# Builds a profile-guided kvnode: builds an instrumented one, trains it on a local cluster, and
# builds it again with that profile and LTO. Prints the directory with kvnode and kvcli.
#
# usage: scripts/pgo.sh
#
# Everything stays in target/pgo. Needs redis-benchmark with TLS, curl, and the llvm-profdata of the
# compiler's LLVM version: from `rustup component add llvm-tools`, or on PATH.
set -euo pipefail
# shellcheck source=scripts/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

WORK=$(cd "$ROOT" && realpath -m "${CARGO_TARGET_DIR:-target}/pgo")
SCRIPT="local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 60000)
redis.call('HSET', KEYS[2], 'n', n, 'data', cmsgpack.pack(ARGV))
return {cjson.encode({n = n}), redis.call('HGETALL', KEYS[2])}"

# Sets HOST and PROFDATA.
check_tools() {
    local tool llvm
    for tool in cargo:Rust curl:curl redis-benchmark:redis-tools; do
        command -v "${tool%:*}" >/dev/null || die "${tool%:*} is missing: install ${tool#*:}"
    done
    [[ $(redis-benchmark --help 2>&1) == *--tls* ]] ||
        die "redis-benchmark lacks TLS: install one that has it, such as Debian's redis-tools"
    HOST=$(rustc -vV | sed -n 's/^host: //p')
    llvm=$(rustc -vV | sed -nE 's/^LLVM version: ([0-9]+).*/\1/p')
    for PROFDATA in "$(rustc --print sysroot)/lib/rustlib/$HOST/bin/llvm-profdata" \
        "llvm-profdata-$llvm" llvm-profdata; do
        if [[ $("$PROFDATA" --version 2>&1) == *"LLVM version $llvm."* ]]; then return; fi
    done
    die "llvm-profdata of LLVM $llvm is missing: run rustup component add llvm-tools, or put" \
        "that version of conda-forge's llvm-tools on PATH"
}

# --target keeps the flag away from build scripts. The encoded form allows spaces in its path.
cargo_with() { # FLAG COMMAND ARGUMENT...
    local flags
    read -ra flags <<<"${RUSTFLAGS:-}"
    flags+=(-Cembed-bitcode=yes "$1")
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && printf '%s' "${flags[*]}") \
        cargo "$2" --release --locked --target "$HOST" --target-dir "$WORK" "${@:3}"
}

# LTO takes minutes for each program, so only kvnode gets it, from the embedded bitcode.
build() { # DIRECTORY FLAG LTO
    cargo_with "$2" build --bin kvcli
    cargo_with "$2" rustc --bin kvnode -- "-Clto=$3"
    install -D -t "$1" -- "$WORK/$HOST"/release/{kvnode,kvcli}
}

cluster() { "$ROOT/scripts/cluster.sh" --data "$WORK/cluster" --quiet "$@"; }

# Sets LEADER and FOLLOWER to their ports.
start_cluster() { # OPTION...
    local leader
    cluster --ports "$BASE" "$@" start
    if [[ $* == --tls ]]; then export RAFTKV_TLS_CA=$WORK/cluster/certs/ca.pem; fi
    "$KVCLI" --timeout 60s --db 1 quota 8MiB --policy allkeys-lru
    leader=$(find_leader "$RAFTKV_CLUSTER")
    LEADER=$((BASE + ${leader% *} - 1))
    FOLLOWER=$((BASE + ${leader% *} % 3))
}

train_native() {
    local kind
    for kind in put append get put=4,get=4,txn=1,delete=1; do
        "$KVCLI" bench -w 0 -k 30k -m "$kind" -c 1 -n 2000
        "$KVCLI" bench -w 0 -k 30k -m "$kind" -c 32 -n 40000
    done
}

train_redis() { # OPTION...
    local load=(redis-benchmark -q -c 32 -r 30000 -d 128 -n 10000 "$@")
    "${load[@]}" -t set,get -n 40000
    "${load[@]}" -t incr,lpush,rpop,sadd,hset,zadd,zpopmin
    "${load[@]}" XADD stream MAXLEN '~' 1000 '*' field __rand_int__
    "${load[@]}" SET expiring:__rand_int__ value EX 2
    "${load[@]}" EVAL "$SCRIPT" 2 count:__rand_int__ job:__rand_int__ data
    # These values exceed the quota of database 1, so they evict keys.
    "${load[@]}" --dbnum 1 -d 1000 -t set,get
}

train_etcd_and_http() { # PORT
    local kind load=(curl -q --no-progress-meter --fail --fail-early --noproxy '*' --parallel)
    for kind in put get txn; do
        "$WORK/release/etcd-load" "127.0.0.1:$1" clients=32 "kind=$kind" warm_up=0 seconds=2
    done
    "${load[@]}" -X PUT --data value "http://127.0.0.1:$1/keys/http[1-5000]"
    "${load[@]}" "http://127.0.0.1:$1/keys/http[1-5000]"
}

# Nodes write their counters when they stop cleanly.
train() (
    # The user's settings could send the load to another cluster.
    unset "${!RAFTKV_@}"
    BASE=$(free_ports 7701 3)
    RAFTKV_CLUSTER=$(client_addresses "$BASE" 3)
    export RAFTKV_BIN_DIR=$WORK/instrumented RAFTKV_ELECTION_MS=2000 RAFTKV_CLUSTER
    export LLVM_PROFILE_FILE=$WORK/counters/%m.profraw
    find_binaries
    if [[ -f $WORK/cluster/cluster ]]; then cluster stop; fi
    rm -rf -- "$WORK/cluster" "$WORK/counters"
    trap 'cluster stop' EXIT
    start_cluster
    train_native
    for port in "$LEADER" "$FOLLOWER"; do
        train_redis -p "$port"
        train_redis -p "$port" -P 16
        train_etcd_and_http "$port"
    done
    "$KVCLI" snapshot
    cluster stop
    start_cluster --tls
    train_native
    train_redis -p "$LEADER" --tls --cacert "$RAFTKV_TLS_CA"
)

# Sets PROFILE. Cargo does not notice a changed profile, so its name has its checksum.
merge_profile() {
    rm -f -- "$WORK"/*.profdata
    "$PROFDATA" merge -o "$WORK/merged" "$WORK/counters" ||
        die "the training left no usable profile; the nodes' logs are in $WORK/cluster"
    # kvcli writes counters too, so look for code that only a node runs.
    [[ $("$PROFDATA" show --covered "$WORK/merged") == *apply_loop* ]] ||
        die "the profile of kvnode is empty; the nodes' logs are in $WORK/cluster"
    PROFILE=$WORK/$(cksum <"$WORK/merged" | cut -d' ' -f1).profdata
    mv -- "$WORK/merged" "$PROFILE"
}

case $* in
'') ;;
-h | --help) print_help && exit 0 ;;
*) die 2 "this takes no arguments; see --help" ;;
esac
cd "$ROOT"
check_tools
cargo build --release --locked --manifest-path bench/etcd-load/Cargo.toml --target-dir "$WORK"
build "$WORK/instrumented" -Cprofile-generate off
say "training; the output of the loads is in $WORK/training.log"
train >"$WORK/training.log"
merge_profile
rm -rf -- "$WORK/cluster"
build "$WORK/bin" "-Cprofile-use=$PROFILE" fat
printf '%s\n' "$WORK/bin"
