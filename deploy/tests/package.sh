#!/usr/bin/env bash
# Installs the Debian package on a fresh Debian with systemd, upgrades it while a client writes, removes and purges it.
#
#   package.sh [--prebuilt DIR]
#
# Exit status 77: skipped, because something it needs is not on this machine; it says what.
set -euo pipefail

readonly SECONDS_MAX=900
if [ -z "${MIRAFT_TEST_BOUNDED:-}" ]; then
    MIRAFT_TEST_BOUNDED=1 exec timeout --kill-after=60 "$SECONDS_MAX" "$0" "$@"
fi

# shellcheck source=deploy/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=deploy/tests/support.sh
. "$deploy_dir/tests/support.sh"
# shellcheck source=deploy/debian.sh
. "$deploy_dir/debian.sh"
[ "${1:-}" != --prebuilt ] || binaries=${2:?a directory}

# The failure message, printed last, after the log.
failure=''
die() {
    failure=$*
    exit 1
}

clean_up() {
    local status=$?
    trap - EXIT
    if [ "$status" != 0 ] && [ "$status" != "$STATUS_SKIPPED" ] && [ -n "$container" ]; then
        inside journalctl --no-pager --unit 'miraft*' --lines 60 >&2 || true
    fi
    [ -z "$failure" ] || say "$failure"
    [ -z "$container" ] || docker rm --force --volumes "$container" >/dev/null
    rm -rf "${scratch:?}"
    exit "$status"
}

need_tools() {
    need_docker
    command -v dpkg-shlibdeps >/dev/null || skip "dpkg-dev is not installed"
    need_program
}

inside() { docker exec "$container" "$@"; }
redis() { inside timeout 15 redis-cli "$@"; }

# ---- a machine -----------------------------------------------------------------------------------

# Sets `base`, the smallest Debian, and `image`, the same with systemd, redis-cli and what the package needs.
make_images() {
    base=$(make_debian_image "$scratch") || skip "there is no Debian image: $base"
    image=${base/base/machine}
    with_lock machine make_machine_image >"$scratch/image.log" 2>&1 ||
        skip "systemd cannot be installed in an image: $(tail -n 1 "$scratch/image.log")"
}

make_machine_image() {
    has_image "$image" || printf 'FROM %s
RUN apt-get update && apt-get install --yes --no-install-recommends systemd-sysv redis-tools adduser ca-certificates \
    && rm -rf /var/lib/apt/lists/* /var/cache/apt/*' "$base" | docker build --tag "$image" -
}

systemd_runs() { [ "$(inside systemctl is-system-running 2>/dev/null)" = running ]; }

# Starts a container with systemd and sets `container`. systemd needs permission to mount and writable control groups.
start_machine() {
    # shellcheck disable=SC2016  # of the container
    container=$(docker run --detach --cgroupns private --cap-add SYS_ADMIN --security-opt seccomp=unconfined \
        --security-opt apparmor=unconfined --tmpfs /run --tmpfs /run/lock --tmpfs /tmp --env container=docker \
        --volume "$scratch/packages:/packages:ro" "${s3_volumes[@]}" "$image" \
        sh -c 'mount -o remount,rw /sys/fs/cgroup; exec /sbin/init')
    wait_until 120 "systemd runs" systemd_runs ||
        skip "systemd does not run in a container: $(inside systemctl is-system-running 2>&1)"
}

# ---- what is checked -----------------------------------------------------------------------------

# install VERSION
install_package() {
    inside env DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet "/packages/miraft_$1_$architecture.deb" \
        >"$scratch/apt.log" 2>&1 || { cat "$scratch/apt.log" >&2 && die "version $1 does not install"; }
    # shellcheck disable=SC2016  # of dpkg-query
    expect "$1" "$(inside dpkg-query --show --showformat '${Version}' miraft)" "installed version"
}

# Lists the machine's files, except logs and the package manager's own.
files() {
    inside find / -xdev \( -path /var/lib/dpkg -o -path /var/lib/apt -o -path /var/cache -o -path /var/log \) -prune \
        -o -print | sort
}

is_served() { [ "$(redis -p 6380 SET first value 2>/dev/null)" = OK ]; }

# Prints the links of the installed manual that lead to no file.
broken_links() {
    # shellcheck disable=SC2016  # of the container
    inside bash -c 'grep -roE --include="*.md" "\]\([^):# ]+[)#]" /usr/share/doc/miraft | while IFS=: read -r page link; do
        [ -e "${page%/*}/${link:2:-1}" ] || echo "$page: ${link:2:-1}"
    done'
}

check_install() {
    step "install"
    install_package 1.0
    ! inside systemctl --quiet is-active miraft || die "the service runs before anybody has started it"
    inside test -s /usr/share/doc/miraft/docs/guarantees.md || die "the manual is missing"
    expect '' "$(broken_links)" "broken links in the manual"
    inside systemd-analyze verify --man=no miraft.service miraft-meta.service miraft-storage.service miraft-proxy.service ||
        die "a unit file is wrong"
    # shellcheck disable=SC2016  # of the container
    inside sh -ec 'miraft server --check-config --config /etc/miraft/miraft.toml
        for part in meta storage proxy; do
            "miraft-$part" --check-config --config "/etc/miraft/$part.toml"
            test -s "/usr/share/man/man1/miraft-$part.1.gz"
            bash -n "/usr/share/bash-completion/completions/miraft-$part"
        done' || die "a configuration file, a manual page or a completion is wrong"
    inside systemctl --quiet enable --now miraft || die "the service does not start"
    wait_until 60 "the service answers" is_served
    expect value "$(redis -c -p 6380 GET first)" "as a cluster client"
    [[ $(redis -p 6379 INFO cluster) == *cluster_enabled:0* ]] || die "port 6379 is no standalone Redis"
    expect OK "$(redis -p 6379 MSET one 1 other 2)" "keys of two slots, as a plain client"
    expect miraft "$(inside stat --format %U /var/lib/miraft)" "owner of the data"
}

# Checks the example's commented options for Sentinel clients and for a cache.
check_examples() {
    local master
    step "the commented options"
    inside sed -i -E 's/^#(\[proxy\]|sentinel_listen|maxmemory)/\1/' /etc/miraft/miraft.toml
    inside systemctl restart miraft
    wait_until 60 "the service answers" is_served
    mapfile -t master < <(redis -p 26379 SENTINEL GET-MASTER-ADDR-BY-NAME mymaster)
    expect "127.0.0.1 6379" "${master[*]}" "the master"
    wait_until 30 "the eviction policy applies" evicts
}

evicts() { [[ $(redis CONFIG GET maxmemory-policy) == *allkeys-lru ]]; }

# Writes live:1, live:2, … each until it is answered OK; /tmp/live has the number of the last one.
write_live() {
    # shellcheck disable=SC2016  # of the container
    inside bash -c 'number=1
        while [ ! -e /tmp/enough ]; do
            if [ "$(timeout 15 redis-cli -p 6380 SET "live:$number" "value:$number" 2>&1)" = OK ]; then
                echo "$number" >/tmp/live
                number=$((number + 1))
            fi
            sleep 0.02
        done'
}

written() { inside cat /tmp/live 2>/dev/null || echo 0; }
wrote() { [ "$(written)" -ge "$1" ]; }
process() { inside systemctl show --property MainPID --value miraft; }

check_upgrade() {
    local before writer
    step "upgrade while a client writes"
    inside sh -c 'echo "# of the administrator" >>/etc/miraft/miraft.toml'
    before=$(process)
    write_live &
    writer=$!
    wait_until 30 "the client writes" wrote 20
    install_package 1.1
    [ "$(process)" != "$before" ] || die "the old program still runs"
    wait_until 60 "the client writes again" wrote $(($(written) + 20))
    inside touch /tmp/enough
    wait "$writer"
    expect "$(seq -f value:%g "$(written)")" "$(seq -f 'GET live:%g' "$(written)" | docker exec -i "$container" redis-cli -p 6380)" \
        "acknowledged writes"
    expect "# of the administrator" "$(inside tail -n 1 /etc/miraft/miraft.toml)" "configuration"
}

# Checks that the service reaches a real S3 server, set up as docs/operating/backup.md says.
check_s3() {
    has_s3 || return 0
    step "back up to S3"
    with_s3 "$container" /s3.sh || die "the S3 server does not start"
    # shellcheck disable=SC2016  # of the container
    inside sh -ec 'mkdir /run/systemd/system/miraft.service.d
        printf "%s\n" "$@" >/run/s3.env
        printf "[Service]\nEnvironmentFile=/run/s3.env\n" >/run/systemd/system/miraft.service.d/s3.conf
        systemctl daemon-reload
        systemctl restart miraft' sh "${S3_CREDENTIALS[@]}" "MIRAFT_STORAGE_ARCHIVE=$S3_ARCHIVE"
    wait_until 60 "the service answers" is_served
    check_s3_backup "$container"
}

# Checks that the separate services run on the data of `miraft server`.
check_separate_services() {
    step "a service for each part"
    inside systemctl --quiet disable --now miraft
    inside systemctl --quiet enable --now miraft-meta miraft-storage miraft-proxy
    wait_until 60 "the services answer" is_served
    expect "value:1" "$(redis -p 6380 GET live:1)" "data of before"
    [[ $(redis -p 6379 INFO cluster) == *cluster_enabled:0* ]] || die "port 6379 is no standalone Redis"
}

check_removal() {
    local said left
    step "remove and purge"
    inside apt-get remove --yes --quiet miraft >"$scratch/apt.log" 2>&1 || die "$(cat "$scratch/apt.log")"
    ! docker top "$container" | grep -q /usr/bin/miraft || die "the program still runs"
    inside test -e /etc/miraft/miraft.toml || die "removal took the configuration"
    said=$(inside apt-get purge --yes --quiet miraft 2>&1) || die "$said"
    [[ $said == *"the data is kept in /var/lib/miraft"* ]] || die "purge does not say where the data is: $said"
    left=$(comm -13 "$scratch/files" <(files))
    [[ $left == */var/lib/miraft/* ]] || die "the data is gone"
    expect '' "$(grep -v ^/var/lib/miraft <<<"$left")" "files left"
}

# Checks an installation without systemd, as in a container or during an image build.
check_without_systemd() {
    step "install and remove where no systemd runs"
    docker run --rm --volume "$scratch/packages:/packages:ro" "$base" sh -ec "
        apt-get update --option Acquire::Languages=none
        apt-get install --yes /packages/miraft_1.0_$architecture.deb
        test -s /etc/ssl/certs/ca-certificates.crt
        miraft-meta --version
        dpkg --purge miraft
        ! test -e /var/lib/miraft" >"$scratch/dpkg.log" 2>&1 || { cat "$scratch/dpkg.log" >&2 && die "failed"; }
}

container=''
scratch=$(mktemp -d)
trap clean_up EXIT
trap 'exit 143' TERM INT

need_tools
make_images
step "packages"
for package in packages:1.0 packages:1.1 again:1.0; do
    "$deploy_dir/package/build.sh" --prebuilt "$binaries" --out "$scratch/${package%:*}" --version "${package#*:}" >/dev/null
done
cmp "$scratch"/again/*.deb "$scratch"/packages/miraft_1.0_*.deb || die "the same program gives another package"
architecture=$(dpkg --print-architecture)
check_without_systemd
start_machine
files >"$scratch/files"
check_install
check_examples
check_upgrade
check_s3
check_separate_services
check_removal
step "passed"
