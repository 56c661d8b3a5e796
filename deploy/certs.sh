#!/usr/bin/env bash
# Makes the certificates of a cluster with TLS in the directory certs beside this file, with `miraft certs` from the
# image. Those that exist are kept. start.sh and upgrade.sh run this themselves.
#
#   certs.sh --renew     replaces all but the authority, as after a change of MIRAFT_ANNOUNCE_HOST; needs no restart
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
read_settings

renew=()
while [ $# -gt 0 ]; do
    case "$1" in
        --renew) renew=(--renew) && shift ;;
        --help | -h) sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit ;;
        *) die "unknown option $1 (--help)" ;;
    esac
done
need_engine

# Only the owner can enter this directory, so the copies that the containers' user must read are safe in it.
install -d -m 0700 "$certs_dir"
hosts=$(echo "${MIRAFT_ANNOUNCE_HOST:-127.0.0.1}" server-{1..3} proxy-{1..6} | tr ' ' ,)
# The files travel through pipes, so that they belong to the caller whichever way the engine maps users.
# shellcheck disable=SC2016  # of the container
tar --directory "$certs_dir" --create --exclude ./mounted . |
    docker run --rm --interactive --network none --no-healthcheck --log-driver none "${MIRAFT_IMAGE:-miraft:latest}" \
        bash -c 'mkdir certs && tar -x -C certs && miraft certs --dir certs "$@" >/dev/null && tar -c -C certs .' \
        certs --days 3650 --hosts "$hosts" "${renew[@]}" |
    tar --directory "$certs_dir" --extract --no-same-owner --touch

# A container only gets its own certificate. One with a meta node controls the cluster anyway, so also the CLI's.
for names in 'server admin' 'meta admin' storage proxy; do
    mounted=$certs_dir/mounted/${names%% *}
    install -d -m 0755 "$mounted"
    install -C -m 0644 "$certs_dir/ca.crt" "$mounted"
    for name in $names; do install -C -m 0644 "$certs_dir/$name".{crt,key} "$mounted"; done
done
