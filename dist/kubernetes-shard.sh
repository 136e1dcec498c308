#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# Print the manifest of a further shard: your edited kubernetes.yaml, kubernetes-tls.yaml or kubernetes-backup.yaml, with
# lockstep-NAME in place of lockstep in all names. Apply it in the namespace of the first shard.
#   ./kubernetes-shard.sh s2 kubernetes.yaml | kubectl apply -f -
#   kubectl exec lockstep-0 -- lockstep shard add lockstep-s2-0.lockstep-s2:7401
#   kubectl exec lockstep-0 -- lockstep shard rebalance
# All shards use the CA, the clients' names and the pod lockstep-ops of the first shard, so those objects are left out.
set -eu

if [ $# != 2 ] || ! expr "$1" : '[a-z][a-z0-9]*$' >/dev/null || [ ! -r "$2" ]; then
    echo "usage: $0 NAME FILE; NAME has lower-case letters and digits, such as s2" >&2
    exit 2
fi

awk 'function flush() { if (text !~ /apiVersion: cert-manager|\n  name: lockstep-ops\n/) printf "%s", text; text = "" }
     /^---$/ { flush() }
     !/^#/ { text = text $0 "\n" }
     END { flush() }' "$2" |
    sed -E -e "/issuer-name|common-name/!s/([nN]ame: lockstep)/\1-$1/" \
        -e "s/lockstep-([0-9])/lockstep-$1-\1/g" \
        -e "s/\.lockstep([:\",])/.lockstep-$1\1/g" \
        -e "s/,lockstep-client/,lockstep-$1-client/g" \
        -e "s/^( *cluster = \"[^\"]*)/\1-$1/"
