#!/usr/bin/env bash
# Replaces the outdated pods of the StatefulSet raftkv, one at a time. Run it after each change.
#
# usage: rollout.sh [KUBECTL OPTION...]      such as --namespace shop
#
# Before each eviction, it asks the leader whether the other voters form a quorum: the disruption
# budget counts only ready pods. A pod with a new volume is ready before it votes, and a member
# whose pod was scaled away still counts as a voter. The script waits for as long as a step is
# unsafe, and is safe to interrupt and to run again.
set -euo pipefail

OPTIONS=("$@")
REPORTED=
# How many checks in a row must find all pods ready. The leader and the probes need that time to
# notice a node that fails soon after its start.
STABLE_CHECKS=4
# The latest output of kvcli member list, or nothing if no pod has ever answered.
MEMBERS=
FAILED_QUERIES=0
MAX_FAILED_QUERIES=5

kube() {
    kubectl ${OPTIONS[@]+"${OPTIONS[@]}"} "$@"
}

report() { # MESSAGE
    [[ $1 == "$REPORTED" ]] || printf '%s\n' "$1"
    REPORTED=$1
}

# Prints "READY NAME" for each pod. Those that are not ready come first, because the change may be
# their repair.
list_pods() { # [SELECTOR]
    local ready='{.status.conditions[?(@.type=="Ready")].status}'
    kube get pods --selector "app.kubernetes.io/name=raftkv${1:+,$1}" \
        --output "jsonpath={range .items[*]}ready=$ready {.metadata.name}{'\n'}{end}" |
        sed '/^ready=True /!s/^[^ ]*/ready=False/' | sort
}

node_id() { # POD
    echo $((${1##*-} + 1))
}

# Prints the ids of the members that change their role, or have a note such as "silent" or "gets a
# snapshot". Only the leader reports "behind", so without a leader these are all members.
unsettled_members() {
    awk '/^id=/ && !/ role=gone / && (!/ behind=/ || / (becomes|note)=/) { print substr($1, 4) }' \
        <<<"$MEMBERS"
}

quorum_survives() { # POD REPLICAS
    local absent id role _ voters=0 remaining=0
    if [[ $MEMBERS == *" becomes="* ]]; then
        report "waiting: a change of voters is in progress"
        return 1
    fi
    absent=$(node_id "$1" && unsettled_members)
    while read -r id role _; do
        [[ $role == role=voter ]] || continue
        voters=$((voters + 1))
        grep -qx "${id#id=}" <<<"$absent" || remaining=$((remaining + 1))
    done <<<"$MEMBERS"
    if ((voters == 1 && remaining == 0)); then
        report "warning: the cluster has one voter, so it is down while that pod restarts" >&2
    elif ((voters == 2 && remaining == 1 && $2 <= 2)); then
        # No third pod can become a voter, so waiting would never end.
        report "warning: the cluster has two voters, so it is down while either pod restarts" >&2
    elif ((remaining <= voters / 2)); then
        report "waiting: without $1, $remaining of $voters voters are no quorum"
        return 1
    fi
}

all_pods_are_settled() {
    local unsettled pods pod _
    unsettled=$(unsettled_members)
    pods=$(list_pods) || exit
    while read -r _ pod; do
        if grep -qx "$(node_id "$pod")" <<<"$unsettled"; then
            report "waiting: $pod has not rejoined the cluster"
            return 1
        fi
    done <<<"$pods"
}

# Updates MEMBERS through a ready pod, and runs a check of it.
cluster_confirms() { # CHECK...
    local pods pod answer listing=
    pods=$(list_pods | sed -n 's/^ready=True //p') || exit
    # Without a ready pod, there is no quorum to protect.
    [[ -n $pods ]] || return 0
    for pod in $pods; do
        if answer=$(kube exec "$pod" --container kvnode -- kvcli --output raw --user admin \
            --password-file /run/secrets/raftkv/admin-password member list 2>&1); then
            listing=$answer
            # A pod with new TLS settings may not reach the leader, and then reports its own view.
            [[ $listing != *" behind="* ]] || break
        fi
    done
    if [[ -n $listing ]]; then
        MEMBERS=$listing
        "$@"
        return
    fi
    if [[ -n $MEMBERS ]] || ((++FAILED_QUERIES < MAX_FAILED_QUERIES)); then
        report "waiting: cannot list the members: $answer"
        return 1
    fi
    # A query that has never worked lacks a permission or a setting, which waiting does not cure.
    report "warning: the quorum is not checked, only the disruption budget: $answer" >&2
}

evict() { # NAMESPACE POD
    local answer url=/api/v1/namespaces/$1/pods/$2/eviction
    local body='{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$2'"}}'
    if answer=$(kube create --raw "$url" --filename - 2>&1 <<<"$body"); then
        report "replacing $2"
    elif [[ $answer == *TooManyRequests* || $answer == *NotFound* ]]; then
        report "waiting: the disruption budget does not allow replacing $2"
    else
        printf '%s\n' "$answer" >&2
        exit 1
    fi
}

main() {
    local fields='{.metadata.namespace},{.metadata.generation},{.status.observedGeneration},'
    fields+='{.status.updateRevision},{.spec.replicas},{.status.updatedReplicas},'
    fields+='{.status.readyReplicas}'
    local status namespace generation observed revision replicas updated ready pods state pod
    local stable=0
    # Without the budget, every eviction would succeed.
    kube get poddisruptionbudget raftkv >/dev/null
    while true; do
        status=$(kube get statefulset raftkv --output "jsonpath=$fields")
        IFS=, read -r namespace generation observed revision replicas updated ready <<<"$status"
        pods=$(list_pods "controller-revision-hash!=$revision")
        read -r state pod <<<"$pods"
        stable=$((${ready:-0} == replicas ? stable + 1 : 0))
        if [[ $observed != "$generation" ]]; then
            report "waiting for the StatefulSet controller"
        elif [[ -n $pod && ($state == ready=False || $stable -ge $STABLE_CHECKS) ]]; then
            if cluster_confirms quorum_survives "$pod" "$replicas"; then
                evict "$namespace" "$pod"
                stable=0
            fi
        elif ((${updated:-0} == replicas && stable >= STABLE_CHECKS)); then
            if cluster_confirms all_pods_are_settled; then
                report "all $replicas pods are up to date"
                return
            fi
        else
            report "waiting: ${ready:-0} of $replicas pods are ready"
        fi
        sleep 2
    done
}

main
