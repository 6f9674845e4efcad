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

# The block may restart nodes, but must keep their files and say why.
declined() { # TITLE NUMBER REASON
    local before
    before=$(cat machines/*/var/lib/raftkv/node/identity | cksum)
    enter "$1" "$2" >said 2>&1
    cat said
    grep -q "$3" said
    [[ $(cat machines/*/var/lib/raftkv/node/identity | cksum) == "$before" ]]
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
    accepted 'A lost majority' 1
    accepted 'A lost majority' 2
}

repeat_the_recovery() {
    check_timeout=60s harmless 'A lost majority' 1
    declined 'A lost majority' 2 'belongs to the cluster'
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
    # Nodes that have backups found no new cluster.
    for id in 1 2 3; do on $id 'rm -r /var/backups/raftkv/*'; done
    each start 1 2 3
    [[ $(command kvcli count) == 0 ]]
    each stop 3
    on 3 'rm -r /var/lib/raftkv/node; mv /var/lib/raftkv/unmounted /var/lib/raftkv/node'
    each start 3

    eventually kvcli --cluster 10.0.0.1:7000 count
    declined 'A lost majority' 1 'serves in another cluster'
    each stop 1 2
}

# Nodes 1 and 2 have their data, and elect a leader between the two blocks. Their main port serves
# no HTTP, so the check cannot rely on /readyz.
old_majority_returns() {
    all_stopped
    accepted 'A lost majority' 1
    for id in 1 2; do
        on $id "echo 'admin-listen = \"10.0.0.$id:7100\"' >>/etc/raftkv/kvnode.toml"
    done
    each start 1 2
    eventually kvcli --cluster 10.0.0.1:7000 count
    declined 'A lost majority' 2 'runs beside the recovered one'
    ((code != 0))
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
    enter 'A lost majority' 1
    RAFTKV_TIMEOUT=10s enter 'A lost majority' 2
    uses=$(<uses)
    eval "$original"
}

finish_the_recovery() { # COLOUR
    recover
    healthy "$1"
    repeat_the_recovery
}

recover_from_every_state() {
    # Each state gets the settings of day one.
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

    # An error at each step.
    local step
    for ((step = 1; ; step++)); do
        echo "== step $step"
        mark "step$step"
        all_stopped
        interrupted $step
        if ((uses < step)); then break; fi
        ((code != 0))
        finish_the_recovery "step$step"
    done
    ((step > 4))
}

spare_a_serving_cluster() {
    mark blue
    kvcli tls init other --hosts 10.0.0.1
    echo wrong-password >wrong-password

    # A stop of node 3 would cost this cluster its quorum.
    local mistake
    each stop 1
    for mistake in : 'unset RAFTKV_CLUSTER' RAFTKV_CLUSTER=10.0.0.4:7000; do
        eval "$mistake"
        check_timeout=60s harmless 'A lost majority' 1
        new_terminal
    done
    each start 1
    healthy blue

    # With these mistakes, kvcli cannot tell that the cluster serves, but kvnode can.
    for mistake in 'unset RAFTKV_USER RAFTKV_PASSWORD_FILE' RAFTKV_PASSWORD_FILE=wrong-password \
        'unset RAFTKV_TLS_CA' RAFTKV_TLS_CA=other/ca.pem 'export RAFTKV_CLUSTER_NAME=other'; do
        echo "== $mistake"
        export RAFTKV_TIMEOUT=2s
        eval "$mistake"
        declined 'A lost majority' 1 'would make a second cluster'
        declined 'A lost majority' 2 .
        new_terminal
        healthy blue
    done

    # Without the node's credentials, only /readyz shows the cluster.
    each stop 3
    eventually kvcli count
    if on 3 kvnode recover /var/lib/raftkv/node --yes >said; then exit 1; fi
    grep '^serving' said

    # A majority serves without the chosen survivor.
    RAFTKV_TIMEOUT=2s refused 'A lost majority' 2
    declined 'A lost majority' 1 'would make a second cluster'

    # Without a leader, the second block still waits for the first.
    each stop 1 2
    RAFTKV_TIMEOUT=2s refused 'A lost majority' 2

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
    rm -r machines/*/var/lib/raftkv/node/before-restore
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

    # Settings with join are refused before any node stops.
    local file=two
    on 2 'cp -a /etc/raftkv/kvnode.toml saved.toml; sed -i /^cluster.=/d /etc/raftkv/kvnode.toml'
    on 2 "echo 'join = \"10.0.0.3:7000\"' >>/etc/raftkv/kvnode.toml"
    refused 'Restoring a cluster' 1 2>advice
    grep -F 'has join' advice
    on 2 cp -a saved.toml /etc/raftkv/kvnode.toml

    # A restore that has ended halfway is finished by pasting it again.
    all_stopped
    on 1 kvnode restore - --config /etc/raftkv/kvnode.toml --replace <two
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
    accepted 'Rolling upgrade' 2

    # Another member is down, so a restart would end the quorum.
    each stop 3
    RAFTKV_TIMEOUT=2s refused 'Rolling upgrade' 2
    each start 3

    # The node is ready, but does not run the release that the page waits for.
    local others
    others=$(cat machines/10.0.0.[23]/pid)
    sed -i -E 's/=[0-9]+\.[0-9]+\.[0-9]+"/=99.0.0"/; s/ 10m / 5s /' 'blocks/Rolling upgrade/2'
    enter 'Rolling upgrade' 2 2>errors
    ((code != 0))
    grep 'not ready.*node 1 does not run 99.0.0' errors
    [[ $(cat machines/10.0.0.[23]/pid) == "$others" ]]

    scp() { return 1; }
    refused 'Rolling upgrade' 2
}
