#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# kubernetes_host.sh HOME ADDRESS GATEWAY CONTROLLERS IMAGE... - a host of kubernetes.py. It is process 1 of new
# namespaces.
set -eu
home=$1 address=$2 gateway=$3 controllers=$4
shift 4
hostname "${home##*/}"
ip route add default via "$gateway"
echo 1 >/proc/sys/net/ipv4/ip_forward

mount -t tmpfs none /run
for folder in lib log; do mount --bind "$(mktemp -d "$home/$folder.XXXX")" /var/$folder; done

# A new mount shows the cgroup namespace's own root.
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    umount /sys/fs/cgroup
    mount -t cgroup2 none /sys/fs/cgroup
    mkdir /sys/fs/cgroup/daemons
    while read -r pid; do echo "$pid" >/sys/fs/cgroup/daemons/cgroup.procs; done </sys/fs/cgroup/cgroup.procs
    sed 's/\w\+/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
else
    mount -t tmpfs none /sys/fs/cgroup
    for name in $controllers; do
        mount --mkdir -t cgroup -o "${name/systemd/none,name=systemd}" none "/sys/fs/cgroup/$name"
    done
fi

# A kubelet sets these for the whole computer, so it gets files in their place.
for setting in kernel/panic kernel/panic_on_oops kernel/keys/root_maxbytes kernel/keys/root_maxkeys \
    vm/overcommit_memory vm/panic_on_oom; do
    cat "/proc/sys/$setting" >"/run/${setting##*/}"
    mount --bind "/run/${setting##*/}" "/proc/sys/$setting"
done
mount --make-rshared /

containerd --config "$home/containerd.toml" &
until ctr version; do sleep 0.2; done
for image; do ctr --namespace k8s.io images import "$image"; done
kube-proxy --kubeconfig "$KUBECONFIG" --oom-score-adj 0 --conntrack-max-per-core 0 \
    --conntrack-tcp-timeout-close-wait 0 --conntrack-tcp-timeout-established 0 &
kubelet --kubeconfig "$KUBECONFIG" --config "$home/kubelet.json" --node-ip "$address" --housekeeping-interval 1m &
wait -n
