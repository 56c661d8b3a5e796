#!/usr/bin/env bash
# Creates a Redis Cluster from the six proxies of start.sh --6node: three masters and three replicas.
# It is safe to run again, and resumes where it was interrupted. The first run uses redis-cli if that is installed, and
# otherwise miraft in a container.
#
#   init-cluster.sh [--with redis-cli|miraft]
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
read_settings

with=
while [ $# -gt 0 ]; do
    case "$1" in
        --with) with=${2:?redis-cli or miraft} && shift 2 ;;
        --help | -h) sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit ;;
        *) die "unknown option $1 (--help)" ;;
    esac
done

create() {
    case "$with" in
        redis-cli)
            local addresses tls
            mapfile -t tls < <(tls_arguments)
            mapfile -t addresses < <(announced)
            # Pass the password in the environment, because other users of this machine can read arguments.
            [ -z "${MIRAFT_PASSWORD:-}" ] || export REDISCLI_AUTH=$MIRAFT_PASSWORD
            timeout "$(start_timeout_s)" redis-cli "${tls[@]}" --cluster create "${addresses[@]}" \
                --cluster-replicas 1 --cluster-yes </dev/null ||
                die "redis-cli could not make the cluster; --with miraft goes on, and needs no password"
            ;;
        miraft)
            docker exec "$(container_of meta-1)" miraft cluster setup \
                --meta meta-1:7300,meta-2:7300,meta-3:7300 --masters 3 --replicas 1 --wait-s "$(start_timeout_s)"
            ;;
        *) die "--with redis-cli or --with miraft" ;;
    esac
}

need_engine
use_layout 6node
if ! exists; then
    [ -z "$(clusters)" ] || die "the cluster that runs here forms by itself; for one made by hand: $deploy_dir/stop.sh, then $deploy_dir/start.sh --6node"
    die "there is no cluster yet; to start one: $deploy_dir/start.sh --6node"
fi
wait_until "$(start_timeout_s)" "every process is ready (start.sh --6node)" all_ready
if is_whole; then
    say "the cluster stands already"
    exit
fi
if [ -z "$with" ]; then
    # redis-cli refuses nodes that already have slots.
    if command -v redis-cli >/dev/null && is_unmade; then with=redis-cli; else with=miraft; fi
fi
create
wait_until "$(start_timeout_s)" "every slot has an owner" is_whole
wait_until "$(start_timeout_s)" "every slot is served" cluster_serves
say "the cluster stands"
