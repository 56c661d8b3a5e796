#!/usr/bin/env bash
# Brings the compose layouts up for real and breaks them: health, clients outside and inside, kill -9 of a process of
# each kind, stop, start, find the data, upgrade under load, turn on TLS and the secret, back up, remove everything.
#
#   compose.sh [--prebuilt DIR] [servers] [parts] [6node]     all layouts unless named; servers includes backups to S3
#
# Exit status 77: skipped, because something it needs is not on this machine; it says what. Needs no registry of images.
set -euo pipefail

readonly SECONDS_MAX=1800
if [ -z "${MIRAFT_TEST_BOUNDED:-}" ]; then
    MIRAFT_TEST_BOUNDED=1 exec timeout --kill-after=120 "$SECONDS_MAX" "$0" "$@"
fi

# shellcheck source=deploy/tests/image.sh
. "$(dirname "${BASH_SOURCE[0]}")/image.sh"
layouts=()
while [ $# -gt 0 ]; do
    case "$1" in
        --prebuilt) binaries=${2:?a directory} && shift 2 ;;
        servers | parts | 6node) layouts+=("$1") && shift ;;
        *) die "unknown argument $1" ;;
    esac
done
[ ${#layouts[@]} -gt 0 ] || layouts=(servers parts 6node)

# ---- the environment of the scripts under test ---------------------------------------------------

# Overrides every setting (some at the end of this file), so that none of the caller's affects the test.
set_environment() {
    local number name port=$first_port
    rm -f "$deploy_dir/.env"
    unset MIRAFT_TLS "${!MIRAFT_CLUSTER_SECRET@}" "${!MIRAFT_ARCHIVE@}" "${!MIRAFT_S3_@}"
    tls=()
    for number in 1 2 3 4 5 6; do
        for name in PORT PLAIN_PORT SENTINEL_PORT ADMIN_PORT; do
            export "MIRAFT_${name}_$number=$((port++))"
        done
    done
    export MIRAFT_PUBLISH_ADDRESS=127.0.0.1 MIRAFT_ANNOUNCE_HOST=127.0.0.1 MIRAFT_PASSWORD=''
    export MIRAFT_DURABILITY=fsync MIRAFT_BLOCK_CACHE_BYTES=33554432 MIRAFT_LOG_LEVEL=info,openraft=warn
    export MIRAFT_START_TIMEOUT_S=300 MIRAFT_PLAIN_PORT_INSIDE=6379
}

clean_up() {
    local status=$1
    [ -z "${watcher:-}" ] || kill "$watcher" 2>/dev/null || true
    [ -z "${fourth:-}" ] || docker rm --force --volumes "$fourth" >/dev/null
    [ -z "${lone:-}" ] || docker rm --force --volumes "$lone" >/dev/null
    if [ -n "${layout_running:-}" ]; then
        if [ "$status" != 0 ]; then
            compose ps >&2 || true
            compose logs --no-color --tail 40 >&2 || true
        fi
        compose down --volumes --remove-orphans --timeout 5 >/dev/null 2>&1 || true
    fi
    remove_images "miraft-test:$$-next" "miraft-test:$$"
}

# ---- clients -------------------------------------------------------------------------------------

# redis PROXY ARGUMENT…: a cluster client on this machine, at that proxy's announced address.
redis() {
    local port_of="MIRAFT_PORT_$1"
    shift
    timeout "$PATIENCE_S" redis-cli "${tls[@]}" -c -h "$MIRAFT_ANNOUNCE_HOST" -p "${!port_of}" "$@"
}

# sentinel ARGUMENT…: sends SENTINEL to the published Sentinel port of the first proxy.
sentinel() { timeout "$PATIENCE_S" redis-cli "${tls[@]}" -h "$MIRAFT_ANNOUNCE_HOST" -p "$MIRAFT_SENTINEL_PORT_1" SENTINEL "$@"; }

# inside HOST PORT COMMAND: sends an inline command from a container in the network and prints the reply.
inside() {
    # shellcheck disable=SC2016  # of the container
    docker exec "$(container_of "$inner")" bash -c '
        exec 3<>"/dev/tcp/$1/$2" || exit
        [ -z "$4" ] || { printf "AUTH %s\r\n" "$4" >&3; read -r <&3; }
        printf "%s\r\nQUIT\r\n" "$3" >&3
        timeout "$5" cat <&3' inside "$1" "$2" "$3" "$MIRAFT_PASSWORD" "$PATIENCE_S" | tr -d '\r'
}

written=0
# write COUNT PROXY: each write must be answered OK.
write() {
    local last=$((written + $1))
    while [ "$written" -lt "$last" ]; do
        expect OK "$(redis "$2" SET "key:$((written + 1))" "value:$((written + 1))")" "write $((written + 1)) by proxy $2"
        written=$((written + 1))
    done
}

# expect_keys NAME COUNT PROXY: NAME:1 … NAME:COUNT have their values.
expect_keys() {
    local number=0 value port_of="MIRAFT_PORT_$3"
    while IFS= read -r value; do
        number=$((number + 1))
        expect "value:$number" "$value" "$1:$number"
    done < <(seq -f "GET $1:%g" "$2" |
        timeout "$PATIENCE_S" redis-cli "${tls[@]}" -h "$MIRAFT_ANNOUNCE_HOST" -p "${!port_of}")
    expect "$2" "$number" "keys found"
}

# Checks through one proxy that every acknowledged write exists.
read_all() { expect_keys key "$written" "$1"; }

# Writes live:1, live:2, … until $scratch/enough exists, switching to the next proxy when one does not reply. Exits with
# status 0 if every write was acknowledged. Other replies go to $scratch/refusals.
write_live() {
    local proxy number reply
    number=$(cat "$scratch/live")
    while [ ! -e "$scratch/enough" ]; do
        for proxy in 1 2 3 none; do
            [ "$proxy" != none ] || return 1
            reply=$(redis "$proxy" SET "live:$((number + 1))" "value:$((number + 1))" 2>&1) || true
            [ "$reply" != OK ] || break
            echo "proxy $proxy at $(date -u +%T): ${reply:-no reply}." >>"$scratch/refusals"
        done
        number=$((number + 1))
        echo "$number" >"$scratch/live"
        # Keep the load light, because the machine has other work.
        sleep 0.1
    done
}

# while_writing COMMAND…: runs the command under write load, then checks that no write was lost.
while_writing() {
    local writer
    rm -f "$scratch/enough"
    write_live &
    writer=$!
    "$@"
    touch "$scratch/enough"
    wait "$writer" || die "no proxy took a write during $*: $(tail -n 3 "$scratch/refusals" | tr '\n' ' ')"
    expect_keys live "$(cat "$scratch/live")" 1
}

# ---- what is checked -----------------------------------------------------------------------------

check_clients() {
    local proxy outside seen
    step "clients outside and inside"
    [[ $(redis 1 CLUSTER INFO) == *cluster_state:ok* ]] || die "CLUSTER INFO is not ok"
    local console=200
    ! uses_tls || console=403
    [ -z "$MIRAFT_PASSWORD" ] || console=401
    wait_until "$PATIENCE_S" "the console answers" console_answers $console || die "the console does not answer $console"
    docker exec "$(container_of "$inner")" miraft-health log-level "$MIRAFT_LOG_LEVEL" || die "the log level stays as it is"
    [[ $(redis 1 CONFIG GET cluster-wide-clients) == *yes ]] || die "a new cluster does not handle its clients as one"
    write 60 1
    read_all 2
    outside=$(redis 1 CLUSTER NODES | cut -d' ' -f1,2 | sort)
    expect "$(services "$proxies" | wc -l)" "$(wc -l <<<"$outside")" "proxies in CLUSTER NODES"
    for proxy in $(services "$proxies"); do
        local number=${proxy##*-} port_of="MIRAFT_PORT_${proxy##*-}"
        grep -q " $MIRAFT_ANNOUNCE_HOST:${!port_of}@.*,$proxy\$" <<<"$outside" || die "$proxy is not announced: $outside"
        expect "$outside" "$(redis "$number" CLUSTER NODES | cut -d' ' -f1,2 | sort)" "CLUSTER NODES of $proxy, outside"
        # The output has a length before the reply, and the reply to QUIT after it.
        seen=$(inside "$proxy" "${!port_of}" 'CLUSTER NODES' | grep '@' | cut -d' ' -f1,2 | sort)
        expect "$outside" "$seen" "CLUSTER NODES of $proxy, inside"
        # The plain listener: one Redis with every key, for clients of the network.
        seen=$(inside "$proxy" "$MIRAFT_PLAIN_PORT_INSIDE" 'GET key:7' | sed -n 2p)
        expect value:7 "$seen" "the plain listener of $proxy, inside"
    done
    wait_until "$PATIENCE_S" "three masters share the slots" has_three_masters || die "not three masters: $(redis 1 CLUSTER NODES)"
    check_sentinel
}

has_three_masters() { [[ $(redis 1 CLUSTER INFO) == *cluster_size:3* ]]; }
names_second_sentinel() { [[ $(sentinel SENTINELS mymaster) == *$'port\n'"$MIRAFT_SENTINEL_PORT_2"$'\n'* ]]; }

# Checks that a Sentinel client on this machine is told the published ports, and can write to the master.
check_sentinel() {
    local master
    step "a Sentinel client"
    wait_until "$PATIENCE_S" "the Sentinels know each other" names_second_sentinel ||
        die "Sentinels: $(sentinel SENTINELS mymaster)"
    mapfile -t master < <(sentinel GET-MASTER-ADDR-BY-NAME mymaster)
    expect "$MIRAFT_ANNOUNCE_HOST" "${master[0]:-}" "the master's host"
    expect OK "$(timeout "$PATIENCE_S" redis-cli "${tls[@]}" -h "${master[0]}" -p "${master[1]}" SET found yes)" \
        "a write to the master"
    expect yes "$(redis 2 GETDEL found)" "the key written to the master"
}

# Kills a container's process from the host, so that the restart policy applies (it does not after docker kill).
crash() {
    local container
    container=$(container_of "$1")
    if kill -9 "$(docker inspect --format '{{.State.Pid}}' "$container")" 2>/dev/null; then
        revive() { :; }
    else
        skip_part "the restart policy is not tested, because this user cannot kill the process of a container"
        docker kill "$container" >/dev/null
        revive() { docker start "$1" >/dev/null; }
    fi
    crashed=$container
}

started_at() { docker inspect --format '{{.State.StartedAt}}' "$1"; }
is_back() { [ "$(started_at "$crashed")" != "$before" ] && is_ready "$1"; }

# check_crashes SERVICE…
check_crashes() {
    local service
    for service in "$@"; do
        step "kill -9 $service"
        before=$(started_at "$(container_of "$service")")
        crash "$service"
        write 20 2
        revive "$crashed"
        wait_until "$PATIENCE_S" "$service is back" is_back "$service"
        write 10 3
    done
    wait_until "$PATIENCE_S" "every slot is served" cluster_serves
    read_all 1
}

all_ended() { [ "$(wc -l <"$scratch/codes")" -ge "$(services | wc -l)" ]; }

# check_stop_and_start [--tls]
check_stop_and_start() {
    local since
    step "stop, start again $*"
    since=$(date +%s.%N)
    # The engine only remembers its last 256 events, which other tests soon replace, so they are read as they happen.
    docker events --since "$since" --filter event=die --filter "$ours" --format '{{.Actor.Attributes.exitCode}}' \
        >"$scratch/codes" 2>/dev/null &
    watcher=$!
    # Without a layout, the script must find the existing cluster.
    run stop.sh
    expect '' "$(docker ps -aq --filter "$ours")" "containers left"
    wait_until "$PATIENCE_S" "the engine reports the end of every process" all_ended
    kill "$watcher"
    watcher=
    expect "$(services | wc -l)" "$(grep -cx 0 "$scratch/codes")" "processes that ended with status 0"
    start "$@"
    read_settings
    mapfile -t tls < <(tls_arguments)
    read_all 1
    write 10 2
}

# Checks that a cluster with TLS serves no client and no CLI without it.
check_tls_is_required() {
    local said
    step "TLS is required"
    said=$(timeout "$PATIENCE_S" redis-cli -h "$MIRAFT_ANNOUNCE_HOST" -p "$MIRAFT_PORT_1" PING 2>&1) || true
    [[ $said == *'requires TLS'* ]] || die "a client without TLS gets: $said"
    said=$(docker exec "$(container_of "$inner")" env -u MIRAFT_TLS_CERT_FILE -u MIRAFT_TLS_KEY_FILE \
        -u MIRAFT_TLS_CA_CERT_FILE miraft status --meta 127.0.0.1:7300 2>&1) || true
    [[ $said == *'accepts only TLS'* ]] || die "the CLI without a certificate gets: $said"
    expect '' "$(find "$certs_dir/mounted" -name ca.key)" "the authority's key in a container"
}

check_secret_is_required() {
    local said
    step "the secret is required"
    said=$(docker exec --env MIRAFT_CLUSTER_SECRET= "$(container_of "$inner")" \
        miraft status --meta 127.0.0.1:7300 2>&1) || true
    [[ $said == *"requires the cluster's secret"* ]] || die "the CLI without the secret gets: $said"
}

# backup ARGUMENT…: runs `miraft backup` in a container, as docs/reference/containers.md says.
backup() {
    local said
    said=$(docker exec "$(container_of "$inner")" miraft backup "$@" --meta 127.0.0.1:7300 --timeout-s "$PATIENCE_S" 2>&1) ||
        die "backup $*: $said"
}

# Checks that all containers see the archive, and that it outlives a purge.
check_backup_and_purge() {
    step "back up"
    backup now
    backup verify --read
    run stop.sh "${flags[@]}" --purge
    expect "${COMPOSE_PROJECT_NAME}_archive" "$(docker volume ls -q --filter "$ours")" "volumes left"
    docker volume rm "${COMPOSE_PROJECT_NAME}_archive" >/dev/null
}

# Checks that a server in the image reaches a real S3 server, which runs in the same container.
check_s3() {
    has_s3 || return 0
    step "back up to S3"
    lone=$(docker run --detach --network none "${s3_volumes[@]}" "${S3_CREDENTIALS[@]/#/--env=}" \
        --env "MIRAFT_STORAGE_ARCHIVE=$S3_ARCHIVE" "$MIRAFT_IMAGE" miraft server)
    with_s3 "$lone" /s3.sh || die "the S3 server does not start"
    wait_until "$PATIENCE_S" "the server is ready" docker exec "$lone" miraft status --meta 127.0.0.1:7300 >/dev/null 2>&1 ||
        die "the server does not start: $(docker logs --tail 20 "$lone" 2>&1)"
    check_s3_backup "$lone"
    docker rm --force --volumes "$lone" >/dev/null
    lone=
}

check_upgrade() {
    local old
    step "upgrade under load"
    old=$MIRAFT_IMAGE
    echo "FROM $old
LABEL generation=next" | with_lock layers docker build --tag "$old-next" - >/dev/null 2>&1
    export MIRAFT_IMAGE=$old-next
    while_writing run upgrade.sh "${flags[@]}"
    expect "$(services | wc -l)" "$(docker ps -q --filter label=generation=next --filter "$ours" | wc -l)" \
        "containers of the new image"
    read_all 2
}

# Checks that an additional server can join, as the chart's later pods do.
check_joining() {
    local secured
    step "a fourth server joins"
    mapfile -t secured < <(docker exec "$(container_of "$inner")" env |
        grep -E '^MIRAFT_(SERVER_)?(TLS_|CLUSTER_SECRET)' | sed 's/^/--env=/')
    fourth=$(docker run --detach --network "${COMPOSE_PROJECT_NAME}_default" --network-alias server-4 \
        "${secured[@]}" --volume "$certs_dir/mounted/server:/etc/miraft-tls:ro" \
        --env MIRAFT_SERVER_JOIN=server-1,server-2,server-3 --env MIRAFT_SERVER_ADVERTISE=server-4 \
        --env MIRAFT_PROXY_PROTECTED_MODE=false "$MIRAFT_IMAGE" miraft server --config /etc/miraft/server.toml)
    wait_until "$PATIENCE_S" "the fourth server is ready" docker exec "$fourth" miraft-health 2>/dev/null ||
        { docker logs "$fourth" >&2 && die "the fourth server is not ready"; }
    [[ $(docker exec "$fourth" miraft-health cluster) =~ storage\ +4\ nodes ]] || die "no fourth storage node"
    expect value:7 "$(inside server-4 6379 'GET key:7' | sed -n 2p)" "a key at the fourth server"
    docker rm --force --volumes "$fourth" >/dev/null
    fourth=
}

check_purge() {
    step "purge"
    run stop.sh "${flags[@]}" --purge
    expect '' "$(docker volume ls -q --filter "$ours")" "volumes left"
    expect '' "$(docker network ls -q --filter "$ours")" "networks left"
}

# run SCRIPT ARGUMENT…: runs a script under test, which must succeed. Its output goes to $scratch/SCRIPT.log.
run() {
    "$deploy_dir/$1" "${@:2}" >"$scratch/$1.log" 2>&1 ||
        { tail -n 60 "$scratch/$1.log" >&2 && die "$1 failed"; }
}

start() { run start.sh "${flags[@]}" "$@"; }

begin() {
    step "layout $1"
    use_layout "$1"
    written=0 layout_running=$1
    echo 0 >"$scratch/live"
    # The service whose container runs the clients inside the network.
    inner=meta-2
    [ "$1" != servers ] || inner=server-2
    flags=("--$1")
}

# refuse WANTED SCRIPT ARGUMENT…: checks that the script fails with a message containing WANTED.
refuse() {
    local said
    ! said=$("$deploy_dir/$2" "${@:3}" 2>&1) || die "$2 ${*:3} does not refuse"
    [[ $said == *"$1"* ]] || die "$2 ${*:3} does not say '$1': $said"
}

# Checks the messages for commands that a newcomer may run in the wrong situation.
check_advice() {
    step "what to type instead"
    refuse "start.sh --servers" upgrade.sh
    refuse "start.sh --6node" init-cluster.sh
    MIRAFT_PORT_1=6379 refuse "set MIRAFT_PLAIN_PORT_INSIDE" start.sh
    MIRAFT_CLUSTER_SECRET=short refuse "at least 16 characters" start.sh
    MIRAFT_ARCHIVE=/mnt/backups refuse MIRAFT_ARCHIVE_VOLUME start.sh
}

# Checks that plain `docker compose` in the scripts' directory refers to the cluster started last.
check_plain_compose() {
    step "plain docker compose"
    mkdir "$scratch/deploy"
    cp "$deploy_dir"/*.yml "$scratch/deploy/"
    echo MIRAFT_PASSWORD=kept >"$scratch/deploy/.env"
    local deploy_dir=$scratch/deploy
    (
        unset COMPOSE_PROJECT_NAME
        for last in 6node servers; do use_layout "$last" && remember_layout; done
        expect "MIRAFT_PASSWORD=kept COMPOSE_FILE=docker-compose.servers.yml COMPOSE_PROJECT_NAME=miraft-servers" \
            "$(xargs <"$deploy_dir/.env")" .env
        cd "$deploy_dir"
        plain=(docker compose)
        "${plain[@]}" version >/dev/null 2>&1 || plain=(docker-compose)
        expect "server-1 server-2 server-3" "$("${plain[@]}" config --services | sort | xargs)" "services"
    )
}

test_servers() {
    check_s3
    begin servers
    set_environment
    check_advice
    check_plain_compose
    start
    check_clients
    while_writing check_crashes server-1
    # The first round of securing a running cluster.
    export MIRAFT_CLUSTER_SECRET=secret-of-this-test
    MIRAFT_TLS=optional MIRAFT_CLUSTER_SECRET_REQUIRED=false check_upgrade
    check_stop_and_start --tls
    check_tls_is_required
    check_sentinel
    check_joining
    check_purge
    layout_running=
}

test_parts() {
    begin parts
    set_environment
    start
    step "start what runs already"
    run start.sh
    check_clients
    check_crashes storage-1 meta-1 proxy-1
    check_stop_and_start
    check_upgrade
    check_purge
    layout_running=
}

# check_init redis-cli|miraft: checks that the tool creates three masters and three replicas, and that a second run
# changes nothing.
check_init() {
    step "init-cluster.sh --with $1"
    run init-cluster.sh --with "$1"
    run init-cluster.sh --with "$1"
    grep -q 'the cluster stands already' "$scratch/init-cluster.sh.log" || die "init-cluster.sh did it again"
    expect 3 "$(redis 1 CLUSTER NODES | grep -c ' \(myself,\)\?master ')" masters
    expect 3 "$(redis 1 CLUSTER NODES | grep -c ' \(myself,\)\?slave ')" replicas
}

# Prints an address of this machine that containers can reach: the gateway of the default network.
address_for_containers() {
    local hex
    hex=$(docker run --rm "$MIRAFT_IMAGE" bash -c 'while read -r _ to via _; do
        [ "$to" != 00000000 ] || echo "$via"; done </proc/net/route')
    [ ${#hex} = 8 ] || die "a container has no way out: '$hex'"
    printf '%d.%d.%d.%d\n' "0x${hex:6:2}" "0x${hex:4:2}" "0x${hex:2:2}" "0x${hex:0:2}"
}

# Tests the six-node layout, announcing an address that both the host and containers can reach.
test_6node() {
    local number port_of seen
    begin 6node
    set_environment
    MIRAFT_ANNOUNCE_HOST=$(address_for_containers)
    MIRAFT_PUBLISH_ADDRESS=$MIRAFT_ANNOUNCE_HOST
    step "an open door is refused ($MIRAFT_ANNOUNCE_HOST)"
    ! "$deploy_dir/start.sh" --6node >/dev/null 2>&1 || die "start.sh published without a password"
    export MIRAFT_PASSWORD=pass-of-this-test REDISCLI_AUTH=pass-of-this-test
    export MIRAFT_CLUSTER_SECRET=secret-of-this-test MIRAFT_ARCHIVE=/backups
    start
    check_secret_is_required
    check_init redis-cli
    step "proxies made anew"
    for number in 1 2 3 4 5 6; do expect OK "$(redis "$number" CLUSTER RESET)" "CLUSTER RESET"; done
    check_init miraft
    for number in 1 2 3 4 5 6; do
        port_of="MIRAFT_PORT_$number"
        expect +PONG "$(inside "$MIRAFT_ANNOUNCE_HOST" "${!port_of}" PING | sed -n 1p)" "announced address, inside"
    done
    seen=$(env -u REDISCLI_AUTH redis-cli -h "$MIRAFT_ANNOUNCE_HOST" -p "$MIRAFT_PORT_1" GET key:1)
    expect 'NOAUTH Authentication required.' "$seen" "without the password"
    check_clients
    check_crashes storage-1 meta-1 proxy-1
    # Manual changes to the running cluster must not prevent a restart.
    expect OK "$(redis 3 CLUSTER DELSLOTS 16383)" "DELSLOTS"
    export MIRAFT_PASSWORD=another REDISCLI_AUTH=another MIRAFT_CLUSTER_SECRET=next-secret-of-this-test
    MIRAFT_OLD_CLUSTER_SECRET=secret-of-this-test check_stop_and_start --tls
    docker exec --env MIRAFT_CLUSTER_SECRET=secret-of-this-test "$(container_of "$inner")" miraft-health cluster >/dev/null ||
        die "the old secret is refused"
    grep -q 'some slots have no owner' "$scratch/start.sh.log" || die "start.sh does not tell that a slot is missing"
    check_backup_and_purge
    unset REDISCLI_AUTH
    layout_running=
}

need_docker
need_compose
need_client
need_program
begin_test
# The scripts write settings and certificates beside themselves, so a copy of them is tested.
mkdir "$scratch/copy"
tar --directory "$deploy_dir/.." --create --exclude deploy/certs --exclude deploy/.env deploy |
    tar --directory "$scratch/copy" --extract
deploy_dir=$scratch/copy/deploy certs_dir=$scratch/copy/deploy/certs
export COMPOSE_PROJECT_NAME=miraft-test-$$ MIRAFT_IMAGE=miraft-test:$$ MIRAFT_NODES=3
ours=label=com.docker.compose.project=$COMPOSE_PROJECT_NAME
share_processor "$deploy_dir/base.yml"
reserve_ports
make_image "$MIRAFT_IMAGE"
for wanted in "${layouts[@]}"; do "test_$wanted"; done
step "passed"
