#!/usr/bin/env bash
# Stops a cluster in containers and removes the containers. The data stays, in named volumes.
#
#   stop.sh [--servers | --parts | --6node]     without a layout: the existing cluster
#   --purge                                     remove the data as well, but no backups
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
read_settings
# Include the optional storage nodes, in case they were started.
export MIRAFT_NODES=6

wanted='' purge=false
while [ $# -gt 0 ]; do
    case "$1" in
        --servers | --parts | --6node) wanted=${1#--} && shift ;;
        --purge) purge=true && shift ;;
        --help | -h) sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit ;;
        *) die "unknown option $1 (--help)" ;;
    esac
done
need_engine
find_layout "$wanted"
if ! exists && ! $purge; then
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
compose down --remove-orphans
$purge || exit 0

# is_empty VOLUME: fails if the volume has any file, or if there is no image to look with.
is_empty() {
    local files
    files=$(docker run --rm --pull never --network none --volume "$1:/backups:ro" "${MIRAFT_IMAGE:-miraft:latest}" \
        ls -A /backups 2>/dev/null) && [ -z "$files" ]
}

for volume in $(docker volume ls --quiet --filter "label=com.docker.compose.project=$project"); do
    # In a checkout named miraft, the volumes of compose.yaml have the same project as the layout `parts`.
    [[ $layout == servers || ! $volume =~ _(server-[1-3]|backups)$ ]] || continue
    if [[ $volume == *_archive ]] && ! is_empty "$volume"; then
        say "the volume with the backups stays; to remove it: docker volume rm $volume"
    else
        docker volume rm "$volume" >/dev/null
    fi
done
