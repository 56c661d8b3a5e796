# shellcheck shell=bash
# Turns the container of test.sh into a Kubernetes node with its control plane, DNS and volumes.

readonly NODE=10.73.0.1
export PATH=$PATH:/opt/kubernetes/bin KUBECONFIG=/var/lib/node/kubeconfig

# background PROGRAM ARGUMENT…: starts a part of Kubernetes, with a log of its name.
background() { "$@" >"$1.log" 2>&1 & }

prepare_kernel() {
    local path setting
    mount --make-rshared /
    mount -o remount,rw /sys/fs/cgroup
    mount --bind /proc/sys/net /proc/sys/net
    for path in /sys/fs/cgroup/* /proc/sys/net; do
        if mountpoint --quiet "$path"; then mount -o remount,bind,rw "$path"; fi
    done
    # With version 2, only a control group without processes passes its controllers on.
    if [ -e /sys/fs/cgroup/cgroup.procs ]; then
        mkdir /sys/fs/cgroup/node
        echo 1 >/sys/fs/cgroup/node/cgroup.procs
        echo $$ >/sys/fs/cgroup/node/cgroup.procs
    fi
    # kubelet insists on these settings, which belong to the whole machine. It gets files in their place.
    for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
        path=$(mktemp)
        echo "${setting#*=}" >"$path"
        mount --bind "$path" "/proc/sys/${setting%=*}"
    done
    ln -sf /dev/null /dev/kmsg
    ip link add pods address 02:00:00:00:73:01 up type bridge
    ip address add $NODE/16 dev pods
}

start_control_plane() {
    openssl genrsa -out accounts.key
    echo dummy,admin,1,system:masters >tokens
    cat >kubeconfig <<END
apiVersion: v1
kind: Config
current-context: test
users: [{name: admin, user: {token: dummy}}]
contexts: [{name: test, context: {cluster: test, user: admin}}]
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
END
    background etcd --data-dir etcd --unsafe-no-fsync
    background kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $NODE --cert-dir certificates \
        --token-auth-file tokens --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
        --service-account-issuer test --service-cluster-ip-range 10.74.0.0/24 --kubelet-preferred-address-types InternalIP
    eventually kubectl get --raw /readyz
    background kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0
    background kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
    # Answers are cached for as long as in a usual cluster, so a new pod has its old address for a while.
    cat >Corefile <<END
. {
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    template ANY ANY svc {
        rcode NXDOMAIN
    }
    cache 30
}
END
    background coredns
}

start_kubelet() {
    mkdir -p /etc/cni/net.d
    cat >/etc/cni/net.d/pods.conf <<END
{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "pods", "isGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.73.0.0/16"}}
END
    cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$IMAGES:pause"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni"}
END
    cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$NODE]
clusterDomain: cluster.local
resolvConf: ""
# The rest keeps kubelet from managing the machine, which is not its own.
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
evictionHard: {nodefs.available: 0%, imagefs.available: 0%}
failSwapOn: false
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
oomScoreAdj: 0
END
    background containerd --config containerd.toml
    eventually ctr --namespace k8s.io images import /images.tar
    background kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip $NODE
    eventually kubectl wait --for condition=Ready node/node
}

make_volumes() {
    local number
    for number in {1..6}; do
        install -d -m 0777 "volume-$number"
        kubectl create --filename - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec: {capacity: {storage: 20Gi}, accessModes: [ReadWriteOnce], hostPath: {path: $PWD/volume-$number}}
END
    done
}

start_node() {
    [[ -e /images.tar && $(hostname) == node && -z $(ip route) ]] || die "this runs only in the container of test.sh"
    mkdir /var/lib/node
    cd /var/lib/node || return
    prepare_kernel
    start_control_plane
    start_kubelet
    make_volumes
}
