#!/usr/bin/env bash
# Runs `docker compose up` in a copy of the checkout's root, and uses each published port from this machine.
#
#   checkout.sh [--prebuilt DIR]
#
# The copy's Dockerfile takes the built program; compile.sh tests the one that compiles. Exit status 77: skipped.
set -euo pipefail
# shellcheck source=deploy/tests/image.sh
. "$(dirname "${BASH_SOURCE[0]}")/image.sh"
[ "${1:-}" != --prebuilt ] || binaries=${2:?a directory}

in_root() (
    cd "$scratch/clone" || exit
    if docker compose version >/dev/null 2>&1; then docker compose "$@"; else docker-compose "$@"; fi
)

clean_up() {
    if [ -d "$scratch/clone" ]; then
        [ "$1" = 0 ] || in_root logs --no-color --tail 40 >&2 || true
        in_root down --volumes --timeout 0 >/dev/null 2>&1 || true
    fi
    remove_images "miraft-test:$$"{,-prebuilt}
}

# Replaces the caller's settings by names and ports that no other cluster has.
set_environment() {
    local number name port=$first_port
    unset "${!MIRAFT_@}" "${!COMPOSE_@}" REDISCLI_AUTH
    export COMPOSE_PROJECT_NAME=$project MIRAFT_IMAGE=miraft-test:$$
    for number in 1 2 3; do
        for name in PORT PLAIN_PORT SENTINEL_PORT ADMIN_PORT GRPC_PORT; do
            export "MIRAFT_${name}_$number=$((port++))"
        done
    done
}

copy_checkout() {
    mkdir -p "$scratch/clone/deploy"
    cp "$deploy_dir/../compose.yaml" "$scratch/clone/"
    cp "$deploy_dir"/*.yml "$scratch/clone/deploy/"
    share_processor "$scratch/clone/deploy/base.yml"
    # The build fails unless the root is its context.
    printf 'FROM %s AS runtime\nCOPY compose.yaml /\n' "miraft-test:$$-prebuilt" >"$scratch/clone/deploy/Dockerfile"
}

redis() { timeout "$PATIENCE_S" redis-cli "$@"; }
has_three_masters() { [[ $(redis -p "${MIRAFT_PORT_1:?}" CLUSTER INFO) == *cluster_size:3* ]]; }

admin_answers() {
    "$binaries/miraft" status >/dev/null --meta \
        "127.0.0.1:${MIRAFT_GRPC_PORT_1:?},127.0.0.1:${MIRAFT_GRPC_PORT_2:?},127.0.0.1:${MIRAFT_GRPC_PORT_3:?}"
}

# check_server SERVICE
check_server() {
    local container
    container=$(container_of "$1")
    wait_until "$PATIENCE_S" "$1 is healthy" is_healthy "$container" || die "$1 is not healthy"
    wait_until "$PATIENCE_S" "$1 is ready" has_logged "$container" "ready: redis-cli -p ${MIRAFT_PLAIN_PORT_1:?} " ||
        die "$1 does not name the published port"
    expect "5 127.0.0.1" "$(docker port "$container" | sed 's/.* //; s/:[0-9]*$//' | uniq -c | xargs)" "ports of $1"
    expect '' "$(docker logs "$container" 2>&1 | grep -E 'ERROR|UNPROTECTED')" "errors in the log of $1"
}

need_docker
need_compose
need_client
need_program
project=miraft-test-$$
begin_test
reserve_ports
make_image "miraft-test:$$-prebuilt"
set_environment
copy_checkout

step "docker compose up"
expect 1 "$(in_root config | grep -c '^    build:')" "services that build the image"
said=$(with_lock layers in_root up -d 2>&1) || die "docker compose up: $said"
for number in 1 2 3; do check_server "server-$number"; done

step "clients, the console and the admin gRPC"
expect OK "$(redis -p "${MIRAFT_PLAIN_PORT_1:?}" MSET one 1 other 2)" "a plain client"
expect 2 "$(redis -c -p "${MIRAFT_PORT_2:?}" GET other)" "a cluster client"
wait_until "$PATIENCE_S" "three masters" has_three_masters || die "there are no three masters"
wait_until "$PATIENCE_S" "the console" console_answers 200 || die "the console does not answer"
wait_until "$PATIENCE_S" "the admin gRPC" admin_answers || die "the admin gRPC does not answer"

step "a password brings the warning back"
said=$(docker exec --env MIRAFT_PASSWORD=hush "$(container_of server-1)" miraft-entrypoint miraft server --dump-config)
[[ $said == *'warn_of_open_ports = true'* ]] || die "ports that bypass the password are not reported"
step "passed"
