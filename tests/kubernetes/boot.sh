#!/bin/bash
# The first process of the container that run.py starts: a Kubernetes cluster of one machine.
set -euo pipefail
subnet=10.244.0.0/24 gateway=10.244.0.1

# The kubelet would change these settings for the whole machine, so it gets private files. Of the
# kernel's settings, only those of this container's network stay writable.
protect_host() {
    local setting file
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        file=$(mktemp -p /run)
        echo "${setting#*=}" >"$file"
        mount --bind "$file" "/proc/sys/${setting%=*}"
    done
    # The kubelet reads the kernel's log to report processes that ran out of memory.
    ln -sf /dev/null /dev/kmsg
}

prepare_mounts() {
    local hierarchy
    mount --make-rshared /
    for hierarchy in $(findmnt --list --noheadings --types cgroup,cgroup2 --output TARGET); do
        mount -o remount,bind,rw "$hierarchy"
    done
    # A cgroup of version 2 can pass controllers on only while it has no processes.
    if [[ -f /sys/fs/cgroup/cgroup.controllers ]]; then
        mkdir /sys/fs/cgroup/init
        echo $$ >/sys/fs/cgroup/init/cgroup.procs
        sed 's/[a-z_]*/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
    fi
}

prepare_network() {
    ip link add pods type bridge
    ip address add $gateway/24 dev pods
    ip link set pods up
    ip route add default dev pods
    echo 1 >/proc/sys/net/ipv4/ip_forward
    # Lookups then fail at once. With an unreachable resolver, etcd starts 20 s late.
    echo "nameserver 127.0.0.1" >/etc/resolv.conf
    mkdir -p /etc/cni/net.d
    cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{
    "type": "bridge", "bridge": "pods", "isGateway": true, "hairpinMode": true,
    "ipam": {"type": "host-local", "subnet": "$subnet", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
}

write_settings() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" >tokens
    openssl genrsa -out accounts.key 2048
    cat >"$KUBECONFIG" <<END
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://$gateway:6443", certificate-authority: $PWD/certs/apiserver.crt}}]
users: [{name: test, user: {token: "$token"}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: default}}]
current-context: test
END
    cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:$IMAGE_TAG"
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$gateway]
clusterDomain: cluster.local
evictionHard: {memory.available: 0%}
failCgroupV1: false
failSwapOn: false
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
oomScoreAdj: $(</proc/self/oom_score_adj)
protectKernelDefaults: true
resolvConf: ""
END
    # Many clusters cache answers for 30 s, including the answer that a name does not exist.
    cat >Corefile <<END
cluster.local {
    bind $gateway 127.0.0.1
    kubernetes {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    cache 30
}
END
}

start() { "$@" >"/var/log/$1.log" 2>&1 & }
await() { until "$@" >/dev/null 2>&1; do sleep 1; done; }

protect_host
prepare_mounts
prepare_network
mkdir -p /run/kubernetes
cd /run/kubernetes
write_settings

start containerd --config containerd.toml
start etcd --data-dir etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=$gateway --cert-dir=certs \
    --token-auth-file=tokens --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=test \
    --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key \
    --kubelet-preferred-address-types=InternalIP --disable-admission-plugins=TaintNodesByCondition \
    --watch-cache=false --enable-priority-and-fairness=false
await ctr --namespace k8s.io images import /images.tar
await kubectl get --raw /readyz

controllers=disruption,endpointslice,garbagecollector,job,persistentvolume-binder,pvc-protection,serviceaccount,statefulset
start kube-controller-manager --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0 --controllers=$controllers
start kube-scheduler --kubeconfig="$KUBECONFIG" --leader-elect=false --secure-port=0
start kubelet --kubeconfig="$KUBECONFIG" --config=kubelet.yaml --node-ip=$gateway
# The limits of connection tracking belong to the whole machine.
start kube-proxy --kubeconfig="$KUBECONFIG" --cluster-cidr=$subnet --conntrack-max-per-core=0 \
    --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
start coredns -conf Corefile

wait -n || true
echo "a part of Kubernetes has exited: see its log" >&2
exit 1
