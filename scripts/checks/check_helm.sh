#!/usr/bin/env bash
# Lints the Helm chart, and checks that the manifests generated from it are up to date. Then
# validates both against a kube-apiserver that stores its data in a kvnode, and runs the chart's
# arguments and its Job's commands with local nodes. No kubelet or container engine takes part.
# So nothing exercises the Services, volumes, memory limits, zone scheduling, kubectl exec and cp,
# the Job as a Helm hook, TLS without the chart, or the objects for the Prometheus Operator. No
# controllers run either, so rollout.sh is tested with a stand-in for kubectl.
#
# usage: RAFTKV_BIN_DIR=target/debug scripts/checks/check_helm.sh
#        check_helm.sh --write      only regenerates the manifests in packaging/kubernetes
#
# Helm 4, kubectl and kube-apiserver come from PATH, or else from conda-forge with micromamba.
#
#   RAFTKV_BIN_DIR        a folder with kvnode and kvcli to use, instead of building them
#   RAFTKV_CLIENT_TOOLS   a folder in which to keep what is installed, for the next run
#   RAFTKV_HELM_PORTS     where the search for free ports begins (29300)
set -euo pipefail
# shellcheck source=scripts/release/lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../release/lib.sh"

CHART=$ROOT/packaging/helm/raftkv
PORTS=${RAFTKV_HELM_PORTS:-29300}
WORK=

# Helm reports the chart's link to the alert rules on every run.
quiet_helm() { # ARGUMENT...
    helm "$@" 2> >(grep -v 'found symbolic link' >&2)
}

generate() { # FILE HELM_OPTION...
    echo "# Generated from packaging/helm/raftkv by scripts/checks/check_helm.sh --write."
    echo "# docs/operate/containers.md says how to build the image and create the Secret."
    quiet_helm template raftkv "$CHART" --show-only "templates/$1" "${@:2}" |
        sed -e '1{/^---$/d}' -e '/^# Source: /d' -e '${/^$/d}'
}

main() {
    local file base
    case $* in
    -h | --help) print_help && exit 0 ;;
    '' | --write) ;;
    *) die 2 "the only option is --write; see --help" ;;
    esac
    need_number RAFTKV_HELM_PORTS "$PORTS" 1024 60000
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/raftkv-helm.XXXXXX")
    trap 'rm -rf -- "$WORK"' EXIT
    trap 'exit 1' HUP INT TERM
    # No command may reach the caller's own cluster.
    unset "${!HELM_@}" "${!KUBERNETES_@}"
    export KUBECONFIG=$WORK/kubeconfig KUBECACHEDIR=$WORK/cache HELM_CACHE_HOME=$WORK/cache

    from_conda_forge helm kubernetes-helm
    generate raftkv.yaml >"$WORK/raftkv.yaml"
    generate backups.yaml --set backups.enabled=true >"$WORK/backups.yaml"
    if [[ $* == --write ]]; then
        cp -- "$WORK"/{raftkv,backups}.yaml "$ROOT/packaging/kubernetes"
        return
    fi
    for file in raftkv.yaml backups.yaml; do
        diff -u "$ROOT/packaging/kubernetes/$file" "$WORK/$file" >&2 ||
            die "packaging/kubernetes/$file is out of date: change the chart, and run with --write"
    done
    quiet_helm lint --quiet --strict "$CHART"
    quiet_helm lint --quiet --strict "$CHART" --values "$ROOT/tests/helm/everything.yaml"

    find_binaries
    from_conda_forge kubectl kubernetes-client
    from_conda_forge kube-apiserver kubernetes-server
    base=$(free_ports "$((10#$PORTS))" 10)
    RAFTKV_HELM_PORTS=$base python_with_packages "$ROOT/tests/helm/chart.py" --verbose
}

main "$@"
