#!/usr/bin/env bash
# Stops a cluster in containers and removes the containers. The data stays, in named volumes.
#
#   stop.sh [--servers | --parts | --6node]     without a layout: the existing cluster
#   --purge                                     remove the data as well
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
read_settings
# Include the optional storage nodes, in case they were started.
export MIRAFT_NODES=6

wanted='' purge=()
while [ $# -gt 0 ]; do
    case "$1" in
        --servers | --parts | --6node) wanted=${1#--} && shift ;;
        --purge) purge=(--volumes) && shift ;;
        --help | -h) sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit ;;
        *) die "unknown option $1 (--help)" ;;
    esac
done
need_engine
find_layout "$wanted"
if ! exists && [ ${#purge[@]} = 0 ]; then
    say "there is no cluster to stop; the data of the last one stays (--purge removes it)"
    exit
fi

if [ "$layout" != servers ]; then
    # Stop the proxies first, so that they can finish pending commands while the storage nodes still run.
    for kind in proxy storage; do
        # shellcheck disable=SC2046  # one argument a service
        compose stop $(services "$kind-")
    done
fi
compose down --remove-orphans "${purge[@]}"
