# shellcheck shell=bash
# Functions shared by the tests that run the image. They source this file first, and define `clean_up`.

# shellcheck source=deploy/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=deploy/tests/support.sh
. "$deploy_dir/tests/support.sh"
# shellcheck source=deploy/debian.sh
. "$deploy_dir/debian.sh"

# The seconds for which a test waits for a reply or a start.
# shellcheck disable=SC2034  # used by the tests
readonly PATIENCE_S=150

# The failure message, saved so that it is printed after the logs.
failure=
die() {
    failure=$*
    say "$*"
    exit 1
}

# Makes the directory `scratch`, and has `clean_up STATUS` called when the test ends.
begin_test() {
    scratch=$(mktemp -d)
    trap end_test EXIT
    trap 'exit 143' TERM INT
}

end_test() {
    local status=$?
    trap - EXIT
    clean_up "$status"
    rm -rf "${scratch:?}"
    [ -z "$failure" ] || echo "FAILED: $failure" >&2
    exit "$status"
}

need_client() { command -v redis-cli >/dev/null || skip "redis-cli is not installed (Debian: redis-tools)"; }

need_compose() {
    docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null ||
        skip "docker-compose is not installed"
}

# make_image NAME: gives this name to an image with the program in `binaries`.
make_image() {
    local base
    base=$(make_debian_image "$scratch") || skip "there is no Debian image: $base"
    step "image $1 from $binaries"
    with_lock layers tag_shared_image "$base" "$1" >"$scratch/build.log" 2>&1 ||
        { tail -n 30 "$scratch/build.log" >&2 && die "the image cannot be built"; }
}

# tag_shared_image BASE NAME: builds the image unless an earlier test has built it from the same files. Only the last
# one is kept.
tag_shared_image() {
    local shared earlier
    shared=miraft-test-shared:$({
        docker image inspect --format '{{.Id}}' "$1"
        cd "$deploy_dir" && cksum Dockerfile build-image.sh config/* container/* -
    } <"$binaries/miraft" | sha256sum | cut -c -16)
    if ! has_image "$shared"; then
        mapfile -t earlier < <(docker image ls --format '{{.Repository}}:{{.Tag}}' miraft-test-shared)
        "$deploy_dir/build-image.sh" --prebuilt "$binaries" --tag "$shared" --build-arg "RUNTIME_IMAGE=$1" || return
        [ ${#earlier[@]} = 0 ] || docker image rm "${earlier[@]}" || true
    fi
    docker tag "$shared" "$2"
}

# share_processor BASE: edits a copy of base.yml, so that each container gets as much processor time as a busy session.
#
# Docker's driver cgroupfs puts all containers into one group, and the kernel gives that group the share of one session.
# Beside many sessions, that is less than twelve containers need when idle, and proxies take the storage nodes for
# frozen, whatever their deadline is. Under systemd, all sessions share one group too.
share_processor() {
    [ "$(docker info --format '{{.CgroupDriver}}')" != cgroupfs ] || sed -i 's|^  process:$|&\n    cgroup_parent: /|' "$1"
}

# is_healthy CONTAINER: succeeds if Docker's last health check has passed.
is_healthy() { [ "$(docker inspect --format '{{.State.Health.Status}}' "$1")" = healthy ]; }

# has_logged CONTAINER TEXT
has_logged() { [[ $(docker logs "$1" 2>&1) == *"$2"* ]]; }

# console_answers STATUS: succeeds if the first published console replies with this HTTP status.
console_answers() (
    exec 3<>"/dev/tcp/127.0.0.1/${MIRAFT_ADMIN_PORT_1:?}"
    printf 'GET /api/cluster HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3
    [[ $(head -n 1 <&3) == *" $1 "* ]]
)

# is_listening PORT: succeeds if a socket listens on that port, at any address of this machine.
is_listening() { grep -qsE ":$(printf %04X "$1") 0+:0000 0A " /proc/net/tcp /proc/net/tcp6; }

# Sets `first_port` to the first of 24 free ports, which a lock keeps from other runs until this one ends. They lie above
# the ports of local clusters and below the kernel's ephemeral range, so nothing takes one while its container is down.
reserve_ports() {
    local lock port
    for first_port in $(seq 32000 24 32744); do
        exec {lock}<"$(lock_path "ports-$first_port")"
        flock --nonblock "$lock" || continue
        for port in $(seq "$first_port" $((first_port + 23))); do
            ! is_listening "$port" || continue 2
        done
        return
    done
    die "there are no 24 free ports in a row between 32000 and 32767"
}
