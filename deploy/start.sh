#!/usr/bin/env bash
# Starts a cluster in containers and returns once it is ready. Run again, it starts what is missing.
#
#   start.sh --servers        3 servers, each a meta node, storage node and proxy; forms by itself
#   start.sh --parts          3 meta nodes, 3 storage nodes, 3 proxies, a container each; forms by itself
#   start.sh --6node          3 meta nodes, 3 storage nodes, 6 proxies; then run init-cluster.sh
#   start.sh                  the existing or most recent cluster; --servers the first time
#
#   --tls                     require TLS from clients and between the processes, from now on (see certs.sh)
#   --build                   build the image even if there is one
#   --prebuilt DIR            build the image from the program in DIR
#
# Settings: .env beside this file (.env.example names them) or the environment.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
read_settings

wanted='' build=false from=()
while [ $# -gt 0 ]; do
    case "$1" in
        --servers | --parts | --6node) wanted=${1#--} && shift ;;
        --tls) remember_setting MIRAFT_TLS yes && shift ;;
        --build) build=true && shift ;;
        --prebuilt) build=true from=(--prebuilt "${2:?a directory}") && shift 2 ;;
        --help | -h) sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit ;;
        *) die "unknown option $1 (--help)" ;;
    esac
done

explain_failure() {
    local service
    for service in $(services); do
        ! is_ready "$service" || continue
        say "$service is not ready; the last it said:"
        docker logs --tail 20 "$(container_of "$service")" >&2
    done
    cluster_status >&2
    exit 1
}

check_settings
need_engine
find_layout "$wanted"
image=${MIRAFT_IMAGE:-miraft:latest}
if $build || ! docker image inspect "$image" >/dev/null 2>&1; then
    "$deploy_dir/build-image.sh" --tag "$image" "${from[@]}"
fi
! uses_tls || "$deploy_dir/certs.sh"
# Without a secret, meta and storage nodes would let every user of this machine past the password.
if [[ -n ${MIRAFT_PASSWORD:-} && -z ${MIRAFT_CLUSTER_SECRET:-} ]] && ! uses_tls && is_first_start; then
    remember_setting MIRAFT_CLUSTER_SECRET "$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')"
    chmod o-rwx "$deploy_dir/.env"
fi
compose up -d --remove-orphans
remember_layout
wait_until "$(start_timeout_s)" "every process is ready" all_ready || explain_failure

if [ "$layout" = 6node ] && is_unmade; then
    say "all processes are ready; next: $deploy_dir/init-cluster.sh"
    exit
fi
wait_until "$(start_timeout_s)" "the cluster serves" cluster_serves || explain_failure
if ! is_whole; then
    node=meta-1
    [ "$layout" != servers ] || node=server-1
    mend="docker exec $(container_of "$node") miraft cluster setup --meta $node:7300"
    [ "$layout" != 6node ] || mend=$deploy_dir/init-cluster.sh
    say "some slots have no owner, or proxies do not know each other; to mend that: $mend"
fi
mapfile -t addresses < <(announced)
mapfile -t tls < <(tls_arguments)
say "ready: redis-cli -c -h ${addresses[0]%:*} -p ${addresses[0]##*:}" "${tls[@]}"
