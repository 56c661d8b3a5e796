#!/usr/bin/env bash
# Tests the chart on a real Kubernetes node, which runs in a container without a network.
#
#   test.sh [--prebuilt DIR]
#
# MIRAFT_KUBELET names kubelet, beside which are the other programs of Kubernetes, helm, etcd and coredns.
# Exit status 77: skipped, because something it needs is not on this machine; it says what.
set -euo pipefail

# shellcheck source=deploy/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../lib.sh"
# shellcheck source=deploy/tests/support.sh
. "$deploy_dir/tests/support.sh"
# shellcheck source=deploy/debian.sh
. "$deploy_dir/debian.sh"
[ "${1:-}" != --prebuilt ] || binaries=${2:?a directory}

need_docker
need_program
[ -x "${MIRAFT_KUBELET:-}" ] || skip "Kubernetes is not installed; './run test slow' does that with micromamba"

name=miraft-kubernetes-$$
scratch=$(mktemp -d)
clean_up() {
    docker rm --force --volumes "$name" >/dev/null 2>&1 || true
    remove_images "$name:server" "$name:pause"
    rm -rf "${scratch:?}"
}
trap clean_up EXIT
trap 'exit 143' TERM INT

make_images() {
    has_image "$node_image" || printf 'FROM %s
RUN apt-get update && apt-get install --yes --no-install-recommends containerd runc containernetworking-plugins \
    iproute2 iptables openssl redis-tools && rm -rf /var/lib/apt/lists/*' "$base" | docker build --tag "$node_image" - || return
    printf 'FROM %s\nENTRYPOINT ["sleep", "infinity"]' "$base" | docker build --tag "$name:pause" - &&
        "$deploy_dir/build-image.sh" --prebuilt "$binaries" --tag "$name:server" --build-arg "RUNTIME_IMAGE=$base" &&
        docker save --output "$scratch/images.tar" "$name:server" "$name:pause"
}

step "images"
base=$(make_debian_image "$scratch") || skip "there is no Debian image: $base"
node_image=${base/base/kubernetes}
with_lock layers make_images >"$scratch/log" 2>&1 || die "the images cannot be made: $(tail -n 1 "$scratch/log")"

docker run --name "$name" --init --hostname node --network none --cgroupns private \
    --cap-add SYS_ADMIN --cap-add NET_ADMIN --cap-add SYS_PTRACE --security-opt seccomp=unconfined \
    --security-opt apparmor=unconfined --tmpfs /run:exec --volume /var/lib --env "IMAGES=$name" \
    --volume "$(dirname "$MIRAFT_KUBELET")/..:/opt/kubernetes:ro" --volume "$deploy_dir:/deploy:ro" \
    --volume "$scratch/images.tar:/images.tar:ro" "$node_image" /deploy/tests/kubernetes/steps.sh >&2 &
wait $!
