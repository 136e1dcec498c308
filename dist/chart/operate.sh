#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# What the chart's Jobs do. Every step may be repeated.
#   operate.sh init|remove|admit NODES NAMESPACE RENDERED SHARD...     RENDERED: when Helm made the Job, in seconds since 1970
set -eu
action=$1 nodes=$2 namespace=$3 rendered=$4
shift 4

host() { echo "$shard-$1.$shard.$namespace.svc"; }
endpoints() { for number in $(seq 0 $((nodes - 1))); do echo "$(host "$number"):7401"; done | paste -s -d ,; }
# A new pod's name and certificate take a minute to reach all nodes.
ask() { until lockstep "$@" --to "$(endpoints)" --timeout 1h; do sleep 5; done; }
is_member() { echo "$members" | grep -q -E "\"name\": *\"$shard-$1\".*\"member\": *\"($2)\""; }

# Only a node that has a leader knows the members. With --clients, the status concerns only that node.
members_read() {
    while :; do
        for endpoint in $(endpoints | tr , ' '); do
            lockstep status --clients --to "$endpoint" >/dev/null && members=$(lockstep member list --to "$endpoint" -o json) && return
        done
        sleep 2
    done
}

# `helm rollback` can bring the Job init back, perhaps just when all volumes are lost. So that Job begins a cluster only for an hour.
if [ "$action" = init ] && [ $(($(date +%s) - rendered)) -lt 3600 ]; then
    for shard; do ask cluster init; done
    for shard; do [ "$shard" = "$1" ] || lockstep shard add "$(endpoints)" --timeout 1h; done
    [ $# = 1 ] || lockstep shard rebalance
fi

for shard; do
    members_read
    for number in $(seq 14 -1 "$nodes"); do
        if is_member "$number" 'voter|learner'; then ask member remove "$shard-$number" --force; fi
    done
    for number in $(seq 0 $((nodes - 1))); do
        [ "$action" = remove ] || is_member "$number" voter ||
            ask member add "$shard-$number" --client "$(host "$number"):7401" --peer "$(host "$number"):7501"
    done
done
