#!/usr/bin/env bash
# Recreates the containers of a running cluster with $MIRAFT_IMAGE and the current settings, one at a time. After each
# it waits until all are ready and the cluster serves. Containers that are up to date are left alone.
#
#   upgrade.sh [--servers | --parts | --6node]     without a layout: the existing cluster
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
read_settings
check_settings

wanted=''
while [ $# -gt 0 ]; do
    case "$1" in
        --servers | --parts | --6node) wanted=${1#--} && shift ;;
        --help | -h) sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit ;;
        *) die "unknown option $1 (--help)" ;;
    esac
done
need_engine
find_layout "$wanted"
exists || die "there is no cluster to upgrade; to start one: $deploy_dir/start.sh --servers"
docker image inspect "${MIRAFT_IMAGE:-miraft:latest}" >/dev/null 2>&1 ||
    die "there is no image ${MIRAFT_IMAGE:-miraft:latest}: build-image.sh, or docker pull"

! uses_tls || "$deploy_dir/certs.sh"

stands() { all_ready && cluster_serves; }
wait_until "$(start_timeout_s)" "the cluster serves before anything is replaced" stands

for service in $(services server-) $(services meta-) $(services storage-) $(services proxy-); do
    compose up -d --no-deps "$service"
    wait_until "$(start_timeout_s)" "$service is in its place" stands
    say "$service is up to date"
done
