#!/usr/bin/env bash
# Runs inside a container of Debian or Ubuntu, whose files then become the base of the released image. It installs the
# security updates and what the package and the image need, and removes all traces of the machine that made the container.
#
# Each argument is SUITE=URL, and names a mirror to use instead of the public one during the installation.
set -euo pipefail
[[ -e /.dockerenv || -e /run/.containerenv ]] || { echo "This script only runs in a container." >&2 && exit 1; }
: "${MIRAFT_PREPARE_BASE:?Only make.sh starts this script, because it rewrites the settings of apt.}"
# shellcheck source=/dev/null
. /etc/os-release

# public_mirror SUITE
public_mirror() {
    case "$ID $(dpkg --print-architecture) $1" in
        debian*-security) echo http://deb.debian.org/debian-security ;;
        debian*) echo http://deb.debian.org/debian ;;
        'ubuntu amd64'*) echo http://archive.ubuntu.com/ubuntu ;;
        *) echo http://ports.ubuntu.com/ubuntu-ports ;;
    esac
}

# write_sources [SUITE=URL]…: replaces apt's sources.
write_sources() {
    local suite mirror components=main
    [ "$ID" != ubuntu ] || components+=' universe'
    rm -f /etc/apt/sources.list.d/*
    for suite in "$VERSION_CODENAME"{,-updates,-security}; do
        mirror=$(printf '%s\n' "$@" | sed -n "s/^$suite=//p")
        echo "deb ${mirror:-$(public_mirror "$suite")} $suite $components"
    done >/etc/apt/sources.list
}

export DEBIAN_FRONTEND=noninteractive
write_sources "$@"
apt-get update --error-on=any --option Acquire::Languages=none
apt-get upgrade --yes
apt-get install --yes --no-install-recommends adduser ca-certificates redis-tools

write_sources
rm -rf /etc/apt/auth.conf /etc/apt/auth.conf.d/* /etc/machine-id /var/lib/apt/lists/* /var/cache/apt/*
find /etc/apt -type f -path '*/apt.conf*' -exec grep -qi proxy {} \; -delete
if compgen -G '/usr/local/share/ca-certificates/*'; then
    rm -rf /usr/local/share/ca-certificates/*
    update-ca-certificates --fresh
fi
find /var/log -type f -delete
# Translations and manuals are a large part of the image. The licences stay.
find /usr/share/{doc,info,locale,man} -type f ! -name copyright -delete
