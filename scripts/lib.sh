#!/usr/bin/env bash
# What the scripts share. Sourced by them; does nothing by itself.
#
# Needs bash 5, coreutils, grep, sed and util-linux (setsid), and a Linux /proc: processes and
# ports are looked up there, so that nothing has to be installed.
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

say() { printf '%s\n' "$*" >&2; }

# The first argument is the exit code when it is a number: die 2 "usage: …".
die() {
    local code=1
    if [[ $1 =~ ^[0-9]+$ ]]; then
        code=$1
        shift
    fi
    say "${0##*/}: $*"
    exit "$code"
}

# Fails the script unless the value is a whole number within the bounds.
need_number() { # NAME VALUE LOWEST HIGHEST
    [[ $2 =~ ^[0-9]{1,18}$ ]] && ((10#$2 >= $3 && 10#$2 <= $4)) && return
    die 2 "$1 must be a whole number from $3 to $4, not '$2'"
}

# Fails the script unless an option has a value.
need_value() { # OPTION "$#" of the caller
    (($2 >= 2)) || die 2 "$1 needs a value; see --help"
}

# The comment at the top of the running script is its help.
print_help() {
    sed -n '2,/^[^#]/{ /^#/!q; s/^# \{0,1\}//; p; }' "$0"
}

now_ms() { printf '%s' "$((${EPOCHREALTIME/[.,]/} / 1000))"; }

# Polls until the command succeeds. Returns 1 when the seconds have passed.
wait_until() { # SECONDS COMMAND...
    local deadline=$(($(now_ms) + $1 * 1000))
    shift
    until "$@"; do
        (($(now_ms) < deadline)) || return 1
        sleep 0.05
    done
}

# Incremental compilation and debug assertions lengthen a first build. Overflow checks stay on.
# Unlike the profile quick, this shares the compiled dependencies with plain cargo commands.
prefer_first_build() {
    export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
    export CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=${CARGO_PROFILE_DEV_DEBUG_ASSERTIONS:-false}
}

# Builds kvcli and a node's program.
build_programs() { # NODE PROFILE
    local programs=(--bin kvcli --bin "$1")
    if [[ $2 == dev && -d $ROOT/verify ]]; then
        # scripts/test.sh then reuses this build, the library included.
        programs+=(--workspace --features raftkv-verify/as-in-tests)
    elif [[ $1 != kvnode ]]; then
        programs+=(--workspace)
    fi
    (cd "$ROOT" && prefer_first_build && cargo build --profile "$2" "${programs[@]}" >&2) ||
        die "the build failed; the compiler's messages are above"
}

# Prints the directory with kvsoak and the nodes that it runs: RAFTKV_BIN_DIR, or an optimised build.
soak_programs() {
    if [[ -z ${RAFTKV_BIN_DIR:-} ]]; then
        (cd "$ROOT" && cargo build --profile verify --workspace --bins >&2) ||
            die "the build failed; the compiler's messages are above"
    fi
    printf '%s' "${RAFTKV_BIN_DIR:-${CARGO_TARGET_DIR:-$ROOT/target}/verify}"
}

# Sets KVNODE and KVCLI: from RAFTKV_BIN_DIR, else built with the Cargo profile RAFTKV_PROFILE.
# RAFTKV_NODE names the node's program, if it is not kvnode.
find_binaries() {
    local folder=${RAFTKV_BIN_DIR:-} node=${RAFTKV_NODE:-kvnode} profile=${RAFTKV_PROFILE:-dev}
    if [[ -z $folder ]]; then
        command -v cargo >/dev/null ||
            die "cargo is not installed: get Rust from https://rustup.rs, or set RAFTKV_BIN_DIR" \
                "to a folder with kvnode and kvcli"
        build_programs "$node" "$profile"
        folder=${CARGO_TARGET_DIR:-$ROOT/target}/${profile/#dev/debug}
    fi
    folder=$(cd "$folder" 2>/dev/null && pwd) || die "there is no folder $folder"
    KVNODE=$folder/$node
    KVCLI=$folder/kvcli
    local program
    for program in "$KVNODE" "$KVCLI"; do
        [[ -x $program ]] || die "there is no program $program; is RAFTKV_BIN_DIR right?"
    done
    # What this script calls uses the same ones and does not build again.
    export RAFTKV_BIN_DIR=$folder
}

# Prints each package with its version in scripts/versions.txt, as its installer wants it.
pinned() { # npm|conda PACKAGE...
    local package version separator=@
    if [[ $1 == conda ]]; then separator='=='; fi
    for package in "${@:2}"; do
        version=$(sed -n "s|^$1 $package ||p" "$ROOT/scripts/versions.txt")
        [[ -n $version ]] || die "add a version of $package to scripts/versions.txt"
        printf '%s\n' "$package$separator$version"
    done
}

from_npm() { # FOLDER PACKAGE...
    local packages
    packages=$(pinned npm "${@:2}") || exit
    xargs npm install --loglevel=error --no-fund --no-audit --omit=optional --prefer-offline \
        --prefix "$1" <<<"$packages" >&2
}

pip_install() { # VENV ARGUMENT...
    sed -nE 's/^pypi (.*) /\1==/p' "$ROOT/scripts/versions.txt" >"$1/constraints.txt"
    "$1/bin/pip" install --quiet --disable-pip-version-check --constraint "$1/constraints.txt" \
        "${@:2}" >&2
}

# Installs a package, once for all scripts, and prints the directory of its programs.
conda_directory() { # PROGRAM PACKAGE
    local package prefix=${RAFTKV_CLIENT_TOOLS:-${CARGO_TARGET_DIR:-$ROOT/target}/tools}
    package=$(pinned conda "$2") || exit
    prefix=$(realpath -m -- "$prefix/${package/==/-}")
    if [[ ! -x $prefix/bin/$1 ]]; then
        command -v micromamba >/dev/null || die "this needs micromamba to install $1 ($package)"
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$package" >&2 ||
            die "micromamba could not install $package; its messages are above"
    fi
    printf '%s' "$prefix/bin"
}

# Puts a program on PATH. If it is not there, installs its package.
from_conda_forge() { # PROGRAM PACKAGE
    if command -v "$1" >/dev/null; then return; fi
    local directory
    directory=$(conda_directory "$1" "$2") || exit
    PATH=$PATH:$directory
}

# Runs a command three times: with the system's redis-server on PATH, with the pinned Redis, and
# with the pinned Valkey, whose package also has that name. Fails if any run fails.
with_each_redis() { # COMMAND...
    local package directory code=0
    "$@" || code=1
    for package in redis-server valkey-server; do
        directory=$(conda_directory redis-server "$package") || return
        PATH=$directory:$PATH "$@" || code=1
    done
    return "$code"
}

# Prints the inode of each socket that listens on the port, on whatever address of this machine.
listeners() { # PORT
    local hex table fields
    printf -v hex '%04X' "$1"
    for table in /proc/net/tcp /proc/net/tcp6; do
        while read -r -a fields; do
            # Local address, remote address, state (0A listens) ... inode.
            if [[ ${fields[1]} == *:$hex && ${fields[3]} == 0A ]]; then
                printf '%s\n' "${fields[9]}"
            fi
        done < <(grep -si ":$hex " "$table")
    done
}

port_is_free() { # PORT
    [[ -z $(listeners "$1") ]]
}

# Whether it is this very process that listens on the port.
listens() { # PID PORT
    local inode file
    for inode in $(listeners "$2"); do
        for file in "/proc/$1/fd/"*; do
            if [[ $(readlink "$file") == "socket:[$inode]" ]]; then return; fi
        done
    done
    return 1
}

ports_are_free() { # BASE COUNT
    local port
    for ((port = $1; port < $1 + $2; port++)); do
        port_is_free "$port" || return 1
    done
}

# Prints the first base at or above the wanted one with COUNT free ports in a row.
free_ports() { # WANTED COUNT
    local base
    for ((base = $1; base < $1 + 2000; base += 10)); do
        if ports_are_free "$base" "$2"; then
            printf '%s' "$base"
            return
        fi
    done
    die "no $2 free ports in a row between $1 and $((base - 1)); choose others with --ports"
}

# The list for kvcli: 127.0.0.1:7001,127.0.0.1:7002,…
client_addresses() { # BASE COUNT
    local port list=()
    for ((port = $1; port < $1 + $2; port++)); do list+=("127.0.0.1:$port"); done
    (IFS=, && printf '%s' "${list[*]}")
}

# The list for kvnode: 1=127.0.0.1:7001,2=…
cluster_addresses() { # BASE COUNT
    local id list=()
    for ((id = 1; id <= $2; id++)); do list+=("$id=127.0.0.1:$(($1 + id - 1))"); done
    (IFS=, && printf '%s' "${list[*]}")
}

# The value of one name=value word in a line of `kvcli -o raw status`; empty if it is not there.
field() { # NAME LINE
    if [[ " $2 " =~ " $1="([^ ]*)" " ]]; then printf '%s' "${BASH_REMATCH[1]}"; fi
}

# Prints one line of name=value words for each node, also without a quorum.
status_lines() { # ADDRESSES
    "$KVCLI" --cluster "$1" --timeout 2s -o raw status 2>/dev/null || true
}

# Prints "ID TERM" of the leader with the highest term among those that answer; else fails.
find_leader() { # ADDRESSES
    local line best='' term best_term=-1
    while IFS= read -r line; do
        if [[ $(field role "$line") == leader ]]; then
            term=$(field term "$line")
            if ((term > best_term)); then
                best=$(field id "$line")
                best_term=$term
            fi
        fi
    done < <(status_lines "$1")
    [[ -n $best ]] && printf '%s %s' "$best" "$best_term"
}

leader_answers() { # ADDRESSES
    find_leader "$1" >/dev/null
}

# Prints the product and version of a program that tests compare with. Fails if it is missing, or if
# the tests do not know how that version differs. Valkey may take the place of Redis.
known_version() { # redis-server | etcd | etcdctl
    local text version
    case $1 in
    redis-server) text=$(redis-server --version || valkey-server --version) || return ;;
    etcd) text=$(etcd --version) || return ;;
    etcdctl) text=$(etcdctl version) || return ;;
    esac
    version=$(sed -nE '1{s/^(\w+)[^0-9]*([0-9]+\.[0-9]+).*/\1 \2/; p}' <<<"$text")
    printf '%s\n' "$version"
    case $version in
    'Redis 7.'[024] | 'Redis 8.'[068] | 'Valkey 8.1' | 'Valkey 9.'[01]) ;;
    'etcd 3.'[45] | 'etcdctl 3.'[45]) ;;
    *) return 1 ;;
    esac
}
