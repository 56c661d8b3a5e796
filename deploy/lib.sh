# shellcheck shell=bash
# Functions shared by the scripts in this directory. Source this file; do not run it.

deploy_dir=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
certs_dir=$deploy_dir/certs
layout=parts
# Matches the lines of .env that remember_layout writes. Any other project name was set by the user.
readonly REMEMBERED='^COMPOSE_(FILE=|PROFILES=|PROJECT_NAME=miraft(-servers|-6node)?$)'

say() { echo "${0##*/}: $*" >&2; }
die() {
    say "$*"
    exit 1
}

# Loads the settings of .env that are not already set in the environment.
read_settings() {
    local line name
    [ -f "$deploy_dir/.env" ] || return 0
    while IFS= read -r line || [ -n "$line" ]; do
        [[ ! $line =~ $REMEMBERED && $line =~ ^([A-Z][A-Z0-9_]*)=(.*)$ ]] || continue
        name=${BASH_REMATCH[1]}
        [ -n "${!name+set}" ] || export "$name=${BASH_REMATCH[2]}"
    done <"$deploy_dir/.env"
}

# Rejects settings that compose would accept but that make the cluster unreachable or unprotected.
check_settings() {
    local number port
    case "${MIRAFT_PUBLISH_ADDRESS:-127.0.0.1}" in
        127.* | ::1 | '[::1]') ;;
        *) [ -n "${MIRAFT_PASSWORD:-}" ] ||
            die "MIRAFT_PUBLISH_ADDRESS=$MIRAFT_PUBLISH_ADDRESS lets other machines in: set MIRAFT_PASSWORD as well" ;;
    esac
    for number in 1 2 3 4 5 6; do
        port=MIRAFT_PORT_$number
        [ "${!port:-}" != "${MIRAFT_PLAIN_PORT_INSIDE:-6379}" ] ||
            die "$port=${!port} is the plain listeners' port in the containers: set MIRAFT_PLAIN_PORT_INSIDE to another, such as 6378"
    done
    [[ ${MIRAFT_TLS:-no} =~ ^(no|optional|yes)$ ]] || die "MIRAFT_TLS is no, optional or yes"
    [[ ${MIRAFT_CLUSTER_WIDE_CLIENTS:-no} =~ ^(no|yes)$ ]] || die "MIRAFT_CLUSTER_WIDE_CLIENTS is yes or no"
    [[ ${MIRAFT_CLUSTER_SECRET:-} =~ ^(|.{16,})$ ]] ||
        die "MIRAFT_CLUSTER_SECRET needs at least 16 characters: take the output of 'openssl rand -hex 32'"
    case "${MIRAFT_ARCHIVE:-}" in
        '' | /backups) ;;
        s3://*) [[ -n ${MIRAFT_S3_ACCESS_KEY_ID:-} && -n ${MIRAFT_S3_SECRET_ACCESS_KEY:-} ]] ||
            die "an archive in S3 needs MIRAFT_S3_ACCESS_KEY_ID and MIRAFT_S3_SECRET_ACCESS_KEY" ;;
        *) die "MIRAFT_ARCHIVE is /backups or s3://…; name a directory of this machine in MIRAFT_ARCHIVE_VOLUME" ;;
    esac
}

uses_tls() { [ "${MIRAFT_TLS:-no}" != no ]; }

# Prints the arguments with which redis-cli reaches the proxies over TLS, one per line; nothing without TLS.
tls_arguments() {
    ! uses_tls ||
        printf '%s\n' --tls --cacert "$certs_dir/ca.crt" --cert "$certs_dir/client.crt" --key "$certs_dir/client.key"
}

# remember_setting NAME VALUE: sets a variable now, and in .env for later runs.
remember_setting() {
    local others
    export "$1=$2"
    others=$(grep -v "^$1=" "$deploy_dir/.env" 2>/dev/null) || true
    printf '%s\n' ${others:+"$others"} "$1=$2" >"$deploy_dir/.env"
}

# use_layout LAYOUT [PROJECT]: selects a layout. Each layout has its own compose project, to keep their containers
# apart.
use_layout() {
    layout=$1
    # The name prefix of the services that run a proxy.
    proxies=proxy-
    case "$layout" in
        servers) compose_file=docker-compose.servers.yml project=miraft-servers proxies=server- ;;
        parts) compose_file=docker-compose.yml project=miraft ;;
        6node) compose_file=docker-compose.6node.yml project=miraft-6node ;;
    esac
    project=${2:-${COMPOSE_PROJECT_NAME:-$project}}
    # Six storage nodes are a profile of the layout `parts`.
    case "${MIRAFT_NODES:-3}" in
        3) left_out='^storage-[456]$' && export COMPOSE_PROFILES='' ;;
        6) left_out='^$' && export COMPOSE_PROFILES=storage6 ;;
        *) die "MIRAFT_NODES is 3 or 6" ;;
    esac
    # Parse the compose file directly, because compose takes seconds to list services.
    all_services=$(sed -n '/^volumes:/q; s/^  \([a-z]*-[1-9]\):$/\1/p' "$deploy_dir/$compose_file" | grep -vE "$left_out")
}

# layout_of COMPOSE_FILE
layout_of() {
    case "$1" in
        *docker-compose.servers.yml*) echo servers ;;
        *docker-compose.6node.yml*) echo 6node ;;
        *docker-compose.yml*) echo parts ;;
    esac
}

# Prints "LAYOUT PROJECT" for each cluster that has containers, whether started by these scripts or by `docker compose`
# in this directory. If COMPOSE_PROJECT_NAME is set, only that project is considered.
clusters() {
    local label='{{.Label "com.docker.compose.project' name directory file
    docker ps --all --filter label=com.docker.compose.project \
        --format "$label\"}}|$label.working_dir\"}}|$label.config_files\"}}" | sort -u |
        while IFS='|' read -r name directory file; do
            if [ -n "${COMPOSE_PROJECT_NAME:-}" ]; then
                [ "$name" = "$COMPOSE_PROJECT_NAME" ] || continue
            else
                [[ $directory == "$deploy_dir" || COMPOSE_PROJECT_NAME=$name =~ $REMEMBERED ]] || continue
            fi
            file=$(layout_of "$file")
            [ -z "$file" ] || echo "$file $name"
        done
}

# Prints the layout for a cluster of which no container or record exists. Only volumes may be left of an earlier one.
first_layout() {
    local volumes
    volumes=$(docker volume ls --quiet --filter "label=com.docker.compose.project=${COMPOSE_PROJECT_NAME:-miraft}")
    if [[ $volumes == *_storage-* ]]; then echo parts; else echo servers; fi
}

# find_layout [LAYOUT]: selects LAYOUT, or else the layout that has containers, or else the one started last.
find_layout() {
    local found=${1:-}
    [ -n "$found" ] || found=$(clusters)
    if [[ $found == *$'\n'* ]]; then
        found=$(grep '^parts ' <<<"$found") || die "there are several clusters: say which one (--servers, --6node)"
    fi
    if [ -z "$found" ] && [ -z "${COMPOSE_PROJECT_NAME:-}" ] && [ -f "$deploy_dir/.env" ]; then
        found=$(layout_of "$(grep '^COMPOSE_FILE=' "$deploy_dir/.env")")
    fi
    # shellcheck disable=SC2086  # a layout, perhaps with its project
    use_layout ${found:-$(first_layout)}
}

# Succeeds if the cluster has containers, running or not.
exists() { [ -n "$(docker ps --all --quiet --filter "label=com.docker.compose.project=$project")" ]; }

# Succeeds if this cluster has no data yet, and no other one shares its settings.
is_first_start() {
    ! grep -qs '^COMPOSE_FILE=' "$deploy_dir/.env" &&
        [ -z "$(docker volume ls --quiet --filter "label=com.docker.compose.project=$project")" ]
}

# Writes the layout to .env, so that plain `docker compose` in this directory refers to the cluster started last.
remember_layout() {
    local file=$deploy_dir/.env lines others
    [[ COMPOSE_PROJECT_NAME=$project =~ $REMEMBERED ]] || return 0
    lines="COMPOSE_FILE=$compose_file
COMPOSE_PROJECT_NAME=$project${COMPOSE_PROFILES:+
COMPOSE_PROFILES=$COMPOSE_PROFILES}"
    [ "$lines" != "$(grep -E "$REMEMBERED" "$file" 2>/dev/null)" ] || return 0
    others=$(grep -vE "$REMEMBERED" "$file" 2>/dev/null) || true
    printf '%s\n' ${others:+"$others"} "$lines" >"$file"
}

# Runs compose: version 2 is a docker plugin, version 1 a separate program.
compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose --project-name "$project" --file "$deploy_dir/$compose_file" "$@"
    elif command -v docker-compose >/dev/null; then
        docker-compose --project-name "$project" --file "$deploy_dir/$compose_file" "$@"
    else
        die "neither 'docker compose' nor 'docker-compose' is installed"
    fi
}

need_engine() {
    command -v docker >/dev/null || die "docker is not installed"
    docker info >/dev/null 2>&1 || die "no Docker engine answers (docker info)"
}

# services [KIND-]: prints the services of this layout, one per line.
services() { grep "^${1:-}" <<<"$all_services" | sort; }

# container_of SERVICE: prints the id of the service's container, or nothing if it has none.
container_of() {
    docker ps --all --quiet --filter "label=com.docker.compose.project=$project" \
        --filter "label=com.docker.compose.service=$1"
}

# wait_until SECONDS WHAT COMMAND…: retries the command until it succeeds or the time is up.
wait_until() {
    local deadline=$((SECONDS + $1)) what=$2
    shift 2
    until "$@"; do
        if [ "$SECONDS" -ge "$deadline" ]; then
            say "gave up waiting: $what"
            return 1
        fi
        sleep 0.5
    done
}

# is_ready SERVICE: succeeds if /readyz returns 200 right now. Docker's own health status may be outdated.
is_ready() {
    local container
    container=$(container_of "$1")
    [ -n "$container" ] && docker exec "$container" miraft-health >/dev/null 2>&1
}

# Succeeds if every process is ready and meta reports the cluster's status.
all_ready() {
    local service
    for service in $(services); do is_ready "$service" || return 1; done
    [ -n "$(cluster_status)" ]
}

# Prints the container in which the CLI asks for the cluster's status. With TLS, a proxy's certificate may not ask.
cli_container() {
    if uses_tls && [ "$layout" != servers ]; then container_of meta-1; else container_of "${proxies}1"; fi
}

# Prints the output of `miraft status`, or nothing if meta does not reply.
cluster_status() { docker exec "$(cli_container)" miraft-health cluster 2>/dev/null || true; }

# Succeeds if every assigned slot is served. Unassigned slots are assumed to be intentional.
cluster_serves() { docker exec "$(cli_container)" miraft-health cluster >/dev/null 2>&1; }

# Succeeds if no slot is assigned, which means that the cluster has not been created yet.
is_unmade() { [[ $(cluster_status) == *' 0 of 16384 assigned'* ]]; }

# Succeeds if every slot is assigned and all proxies know each other.
is_whole() { [[ $(cluster_status) =~ state\ +ok ]]; }

# Prints the announced host:port of every proxy, one per line.
announced() {
    local proxy
    for proxy in $(services "$proxies"); do
        # shellcheck disable=SC2016  # of the container
        docker exec "$(container_of "$proxy")" \
            bash -c 'echo "$MIRAFT_PROXY_ANNOUNCE_HOST:$MIRAFT_PROXY_ANNOUNCE_PORT"'
    done
}

start_timeout_s() { echo "${MIRAFT_START_TIMEOUT_S:-180}"; }
