#!/usr/bin/env bash
# Verifies the checksums of a release, and uses each of its files as a user would. make.sh runs this as its last step.
#
#   try.sh DIR BASE
#
# DIR has the release. The tarball and the package are installed in containers of the image BASE, which must have the
# packages that Miraft's depends on. No container has a network or sees a directory of this machine.
set -euo pipefail

# shellcheck source=common.sh
. "$(dirname "${BASH_SOURCE[0]}")/common.sh"
[ $# = 2 ] || { sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit 2; }
release=$(realpath "$1") base=$2
container=miraft-trial-$$ loaded=miraft-trial:$$

verify_checksums() { (cd "$release" && sha256sum --check --strict --quiet SHA256SUMS); }

# ask COMMAND: sends an inline command to the server in the container, and prints the last line of the reply.
ask() {
    # shellcheck disable=SC2016  # The container's shell expands the argument.
    docker exec "$container" bash -c 'exec 3<>/dev/tcp/127.0.0.1/6379 || exit
        printf "%s\r\nQUIT\r\n" "$1" >&3
        timeout 30 cat <&3' ask "$1" | tr -d '\r' | head -n -1 | tail -n 1
}

runs() { [ "$(docker inspect --format '{{.State.Running}}' "$container")" = true ]; }
serves_or_ended() { [ "$(ask 'EXISTS greeting' 2>/dev/null)" = :0 ] || ! runs; }

# fail MESSAGE: shows the container's log and ends the script.
fail() {
    docker logs --tail 30 "$container" >&2 || true
    die "$1"
}

create() { docker create --name "$container" --network none --pull never "$@" >/dev/null; }

# try_server FILE: starts the container, writes and reads a key, checks the program and its links, and stops it.
try_server() {
    local said
    docker start "$container" >/dev/null
    { wait_until 120 "the server answers" serves_or_ended && runs; } || fail "the server of $1 does not start"
    said=$(ask 'SET greeting hello' && ask 'GET greeting') || true
    [ "$said" = $'+OK\nhello' ] || fail "the server of $1 answers SET and GET with: $said"
    said=$(docker exec "$container" miraft --version)
    grep -qxF "program: $said" "$release/BUILD.txt" || fail "$1 contains another program than BUILD.txt names: $said"
    quietly "$1 lacks a link to the program" docker exec "$container" \
        sh -ec 'miraft-meta --version; miraft-storage --version; miraft-proxy --version'
    docker stop -t 60 "$container" >/dev/null
    [ "$(docker wait "$container")" = 0 ] || fail "the server of $1 does not stop cleanly"
    docker rm --volumes "$container" >/dev/null
    say "$1 works"
}

# try_installed FILE SCRIPT: copies the file to /release in a fresh system, where the script installs and starts it.
try_installed() {
    create --workdir /tmp "$base" bash -ec "$2"
    docker cp "$release/$1" "$container:/release" >/dev/null
    try_server "$1"
}

try_tarball() {
    try_installed "$tarball" 'tar --extract --file /release --directory /usr/local --strip-components 1
        exec setpriv --reuid nobody --regid nogroup --clear-groups miraft server'
}

# Runs the command of the package's service as the package's user. deploy/tests/package.sh tests it under systemd.
try_package() {
    # shellcheck disable=SC2016  # The container's shell reads the unit.
    try_installed "$package" 'dpkg --install /release
        command=$(sed -n "s/^ExecStart=//p" /lib/systemd/system/miraft.service)
        exec setpriv --reuid miraft --regid miraft --init-groups $command'
}

load_image() {
    docker load --input "$release/$image_archive" | grep -xF "Loaded image: $image" && docker tag "$image" "$loaded"
}

try_image() {
    quietly "$image_archive does not load as $image" with_lock name borrowing_name with_lock layers load_image
    create --read-only --cap-drop ALL --volume /var/lib/miraft "$loaded" miraft server --config /etc/miraft/server.toml
    try_server "$image_archive"
}

try_chart() {
    local helm mode images
    helm=$(find_helm "$scratch") || die "$helm"
    for mode in servers parts; do
        quietly "$chart does not pass helm lint" "$helm" lint --strict "$release/$chart" --set "mode=$mode"
        "$helm" template trial "$release/$chart" --set "mode=$mode" >"$scratch/rendered"
        images=$(sed -n 's/^[ -]*image: //p' "$scratch/rendered" | sort -u)
        [ "$images" = "$image" ] || die "$chart runs the image $images instead of $image"
        # In the checkout the chart only has a link to these files.
        grep -q 'http_listen = ' "$scratch/rendered" || die "$chart lacks the configuration files"
    done
    say "$chart renders, and runs the image $image"
}

clean_up() {
    docker rm --force --volumes "$container" >/dev/null 2>&1 || true
    ! has_image "$loaded" || remove_images "$loaded"
    rm -rf "$scratch"
}

quietly "the files in $release do not match SHA256SUMS; make the release again" verify_checksums
name_files "$(sed -n 's/^version: //p' "$release/BUILD.txt")"
need_engine
scratch=$(mktemp -d)
trap clean_up EXIT
trap 'exit 143' TERM INT HUP
try_chart
try_tarball
try_package
try_image
