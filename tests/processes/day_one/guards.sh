#!/usr/bin/env bash
# Procedures of the manual that are pasted again, or in the wrong state. recovery.rs sets up the
# cluster, defines the machines, and calls one scenario. The first failing command ends it.

# Runs a block in this shell, as a terminal would, and sets $code. It must not change the options.
enter() { # TITLE NUMBER
    set +eu
    local before
    before=$(set +o; umask)
    # shellcheck source=/dev/null
    source "blocks/$1/$2"
    code=$?
    [[ $(set +o; umask) == "$before" && $- != *e* ]] || exit 1
    set -eu
}

accepted() {
    enter "$@"
    ((code == 0))
}

# The processes, data directories and settings of all machines.
fingerprint() {
    cat machines/*/pid machines/*/etc/raftkv/*
    ls machines/*/active machines/*/var/lib/raftkv/node/identity || true
    cat machines/*/var/lib/raftkv/node/identity || true
}

harmless() {
    local before
    before=$(fingerprint | cksum)
    enter "$@"
    [[ $(fingerprint | cksum) == "$before" ]]
}

refused() {
    harmless "$@"
    ((code != 0))
}

each() { # VERB ID...
    local id
    for id in "${@:2}"; do on "$id" systemctl "$1"; done
}

# Writes a value that all nodes have.
mark() {
    kvcli put config/colour "$1"
    healthy "$1"
    kvcli put "mark-$1" yes
    eventually listed "mark-$1"
}

recover() {
    accepted 'A lost majority' 2
    accepted 'A lost majority' 3
}

repeat_the_recovery() {
    refused 'A lost majority' 2
    harmless 'A lost majority' 3
    ((code == 0))
}

repeat_the_recovery_under_writes() {
    mark blue
    lose 1
    lose 2
    each stop 3
    recover
    healthy blue

    until [[ -e enough ]]; do command kvcli incr n; done >acknowledged &
    local writer=$!
    eventually test -s acknowledged
    repeat_the_recovery
    touch enough
    wait $writer
    (($(command kvcli get n) == $(wc -l <acknowledged)))
}

# Each state begins with a healthy cluster, and leaves node 3 with the data.
dead_nodes() { lose 1; lose 2; }
all_stopped() { each stop 1 2 3; }
empty_nodes() { dead_nodes; each start 1 2; }

founders() {
    all_stopped
    on 3 mv /var/lib/raftkv/node /var/lib/raftkv/unmounted
    dead_nodes
    each start 1 2 3
    [[ $(command kvcli count) == 0 ]]
    each stop 3
    on 3 'rm -r /var/lib/raftkv/node; mv /var/lib/raftkv/unmounted /var/lib/raftkv/node'
    each start 3

    refused 'A lost majority' 2
    each stop 1 2
}

# Nodes 1 and 2 have their data, and elect a leader between the two blocks. Their main port serves
# no HTTP, so the guard cannot rely on /readyz.
old_majority_returns() {
    all_stopped
    accepted 'A lost majority' 2
    for id in 1 2; do
        on $id "echo 'admin-listen = \"10.0.0.$id:7100\"' >>/etc/raftkv/kvnode.toml"
    done
    each start 1 2
    eventually kvcli --cluster 10.0.0.1:7000 count
    refused 'A lost majority' 3
    each stop 1 2
}

# Pastes both blocks with a connection that fails from that use on, and sets $uses.
interrupted() { # NUMBER
    local original
    original=$(declare -f ssh)
    eval "connected${original#ssh}"
    echo 0 >uses
    # shellcheck disable=SC2317
    ssh() {
        echo $(($(<uses) + 1)) >uses
        (($(<uses) != failing)) || return 255
        connected "$@"
    }
    local failing=$1
    enter 'A lost majority' 2
    if ((code == 0)); then enter 'A lost majority' 3; fi
    uses=$(<uses)
    eval "$original"
}

finish_the_recovery() { # COLOUR
    enter 'A lost majority' 2
    accepted 'A lost majority' 3
    healthy "$1"
    repeat_the_recovery
}

recover_from_every_state() {
    # Each state gets the settings of day one, which a recovery replaces.
    local state
    cp -a machines/10.0.0.1/etc/raftkv/kvnode.toml first.toml
    cp -a machines/10.0.0.2/etc/raftkv/kvnode.toml second.toml
    for state in founders empty_nodes dead_nodes all_stopped old_majority_returns; do
        echo "== $state"
        cp first.toml machines/10.0.0.1/etc/raftkv/kvnode.toml
        cp second.toml machines/10.0.0.2/etc/raftkv/kvnode.toml
        mark $state
        $state
        finish_the_recovery $state
    done

    # An error at each step. The block must end there.
    local step
    for ((step = 1; ; step++)); do
        echo "== step $step"
        mark "step$step"
        all_stopped
        interrupted $step
        if ((uses < step)); then break; fi
        ((uses == step && code != 0))
        finish_the_recovery "step$step"
    done
    ((step > 10))
}

spare_a_serving_cluster() {
    mark blue
    kvcli tls init other --hosts 10.0.0.1
    echo wrong-password >wrong-password

    local mistake
    for mistake in : 'unset RAFTKV_CLUSTER' RAFTKV_CLUSTER=10.0.0.4:7000 \
        'unset RAFTKV_USER RAFTKV_PASSWORD_FILE' RAFTKV_PASSWORD_FILE=wrong-password \
        'unset RAFTKV_TLS_CA' RAFTKV_TLS_CA=other/ca.pem 'export RAFTKV_CLUSTER_NAME=other'; do
        echo "== $mistake"
        export RAFTKV_TIMEOUT=2s
        eval "$mistake"
        refused 'A lost majority' 2
        harmless 'A lost majority' 3
        new_terminal
    done

    # With a wrong CA, only curl notices the cluster.
    https_proxy=127.0.0.1:1 RAFTKV_TLS_CA=other/ca.pem refused 'A lost majority' 2
    (
        # shellcheck disable=SC2317
        curl() { return 127; }
        RAFTKV_TLS_CA=other/ca.pem refused 'A lost majority' 2
    )

    # A majority serves without the chosen survivor.
    each stop 3
    refused 'A lost majority' 2
    RAFTKV_TIMEOUT=2s refused 'A lost majority' 3

    # Without a leader, the second block still waits for the first.
    each stop 1 2
    each start 3
    RAFTKV_TIMEOUT=2s refused 'A lost majority' 3

    # Wrong addresses do not prevent a recovery that is needed.
    each stop 3
    RAFTKV_CLUSTER=10.0.0.4:7000 recover
    healthy blue
}

# shellcheck disable=SC2034 # The block reads $file.
restore_twice() { # FILE
    file=$1
    accepted 'Restoring a cluster' 1
    healthy green
    mark "after-$1"
    refused 'Restoring a cluster' 1

    # The page says to delete the old files.
    rm machines/*/var/backups/"$1".replaced/*
    refused 'Restoring a cluster' 1
    healthy "after-$1"
}

# shellcheck disable=SC2034 # The block reads $file.
alternate_restores_and_recoveries() {
    mark green
    kvcli backup one
    cp one two
    restore_twice one

    all_stopped
    recover
    healthy after-one
    repeat_the_recovery

    # Follows the message, which names one node at a time.
    local id file=two
    for id in 1 2; do
        on $id "echo 'cluster-name = \"raftkv\"' >>/etc/raftkv/kvnode.toml"
        refused 'Restoring a cluster' 1 2>advice
        grep -F "on 10.0.0.$id, remove join" advice
        grep '^cluster = ' advice | on $id 'cat >>/etc/raftkv/kvnode.toml'
        refused 'Restoring a cluster' 1
        on $id sed -i /^join/d /etc/raftkv/kvnode.toml
    done
    restore_twice two

    all_stopped
    recover
    healthy after-two
}

repeat_day_one() {
    local users=('5. Add a user per application' '6. Set up monitoring') title
    for title in "${users[@]}"; do enter "$title" 1; done
    for id in 1 2 3; do on $id "echo 'backup-keep = 3' >>/etc/raftkv/kvnode.toml"; done

    local before
    before=$(cat ./*-password certs/* | cksum)
    harmless '2. Create certificates and a password' 1
    harmless '3. Configure the nodes' 1
    for title in "${users[@]}"; do harmless "$title" 1; done
    accepted '4. Start' 1
    accepted '8. Test a node failure' 1
    accepted '8. Test a node failure' 1
    [[ $(cat ./*-password certs/* | cksum) == "$before" ]]

    kvcli user list
    # A key that is left would keep `kvcli import --follow` from succeeding.
    [[ $(command kvcli -o raw count) == 0 ]]
    kvcli --user shop --password-file shop-password put shop/open yes
}

# shellcheck disable=SC2034,SC2317 # The blocks use $host and these functions.
fail_an_installation() {
    local host=10.0.0.1
    accepted 'Rolling upgrade' 3
    scp() { return 1; }
    refused 'Rolling upgrade' 2

    # The node is ready, but does not run the release that the page waits for.
    sed -i -E 's/= [0-9]+\.[0-9]+\.[0-9]+ /= 99.0.0 /' 'blocks/Rolling upgrade/3'
    local answer
    answer=$(
        sleep() { exit 0; }
        enter 'Rolling upgrade' 3
    )
    [[ $answer == *'does not run'* && $answer != *ready* ]]
}
