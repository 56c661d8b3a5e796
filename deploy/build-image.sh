#!/usr/bin/env bash
# Builds the image that the compose files and the chart run.
#
#   build-image.sh                    compiles in a container (RocksDB takes a quarter of an hour)
#   build-image.sh --prebuilt DIR     takes the program miraft from DIR, unless it is a quick build
#
# --tag NAME overrides $MIRAFT_IMAGE (miraft:latest). Other arguments are passed to docker build, for instance
# --build-arg RUNTIME_IMAGE=… (its glibc must not be older than that of the machine the program was built on).
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
. "$deploy_dir/program.sh"
read_settings

tag=${MIRAFT_IMAGE:-miraft:latest} prebuilt=
while [ $# -gt 0 ]; do
    case "$1" in
        --prebuilt) prebuilt=${2:?a directory} && shift 2 ;;
        --tag) tag=${2:?a name} && shift 2 ;;
        --help | -h) sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit ;;
        *) break ;;
    esac
done
[ -z "$prebuilt" ] || check_prebuilt "$prebuilt/miraft" image
need_engine

if [ -z "$prebuilt" ]; then
    commit=${MIRAFT_COMMIT:-$(git -C "$deploy_dir" describe --always --exclude='*' --dirty=-modified 2>/dev/null || true)}
    exec docker build --file "$deploy_dir/Dockerfile" --target runtime --tag "$tag" \
        --build-arg "MIRAFT_COMMIT=$commit" "$@" "$deploy_dir/.."
fi

# Use a build context with only the files that the target needs, because DIR may hold gigabytes.
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
mkdir -p "$context/deploy" "$context/prebuilt"
cp -R "$deploy_dir/config" "$deploy_dir/container" "$deploy_dir/Dockerfile" "$context/deploy/"
cp "$prebuilt/miraft" "$context/prebuilt/"
# Strip the line tables, which are a large part of the program. The other target omits them too.
! command -v strip >/dev/null || strip --strip-debug "$context/prebuilt/miraft"
docker build --file "$context/deploy/Dockerfile" --target runtime-prebuilt --tag "$tag" "$@" "$context"
