#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# The script of the chart's Jobs. Kubernetes may rerun a Job, so every step is idempotent.
#
#   operate.sh init|remove|admit NODES NAMESPACE RENDERED SHARD...
#
# RENDERED is the time at which Helm rendered the Job, in seconds since 1970.
set -eu
action=$1 nodes=$2 namespace=$3 rendered=$4
shift 4

# host NUMBER: the DNS name of a pod. This function and the following ones work on the cluster $shard.
host() { echo "$shard-$1.$shard.$namespace.svc"; }

endpoints() { for number in $(seq 0 $((nodes - 1))); do echo "$(host "$number"):7401"; done | paste -s -d ,; }

# Retries forever, because a new pod's DNS name and certificate take a minute to reach all nodes.
ask() { until lockstep "$@" --to "$(endpoints)" --timeout 1h; do sleep 5; done; }

# is_member NUMBER ROLES: looks the pod up in $members. ROLES is a regular expression.
is_member() { echo "$members" | grep -q -E "\"name\": *\"$shard-$1\".*\"member\": *\"($2)\""; }

# Sets $members. Only a node that has a leader knows the membership, and `status --clients` checks just that node.
members_read() {
    while :; do
        for endpoint in $(endpoints | tr , ' '); do
            lockstep status --clients --to "$endpoint" >/dev/null || continue
            members=$(lockstep member list --to "$endpoint" -o json) && return
        done
        sleep 2
    done
}

# `helm rollback` can bring the init Job back, perhaps just when all volumes are lost. It must not silently bootstrap
# an empty cluster then, so it acts only within an hour of being rendered.
if [ "$action" = init ] && [ $(($(date +%s) - rendered)) -lt 3600 ]; then
    for shard; do ask cluster init; done
    for shard; do [ "$shard" = "$1" ] || lockstep shard add "$(endpoints)" --timeout 1h; done
    [ $# = 1 ] || lockstep shard rebalance
fi

for shard; do
    members_read

    # Scale down: remove the members beyond NODES, highest number first.
    for number in $(seq 14 -1 "$nodes"); do
        if is_member "$number" 'voter|learner'; then ask member remove "$shard-$number" --force; fi
    done

    # Scale up: add the pods that are not voters yet.
    for number in $(seq 0 $((nodes - 1))); do
        [ "$action" = remove ] || is_member "$number" voter ||
            ask member add "$shard-$number" --client "$(host "$number"):7401" --peer "$(host "$number"):7501"
    done
done
