# shellcheck shell=bash
# Makes a base image without a registry, for the tests and the release, which source this file.
#
# The image has this machine's release of Debian or Ubuntu, because a program that is built here needs its glibc. It
# comes from this machine's package mirror and is kept for the next run.

# lock_path NAME: prints the path of a lock for `flock`. It ignores TMPDIR and is a directory, which every user can
# open, because all users of a machine share its ports and its Docker engine.
lock_path() {
    (umask 022 && mkdir -p "/tmp/miraft-$1.lock") && echo "/tmp/miraft-$1.lock"
}

# with_lock NAME COMMAND…: runs the command in a subshell, once no other script holds the lock NAME.
with_lock() (
    exec {lock}<"$(lock_path "$1")" && flock "$lock" || exit
    "${@:2}"
)

# remove_images NAME…: removes those of the images that exist. That also removes cached layers which a running build
# may be about to use, so builds hold the same lock.
remove_images() { with_lock layers docker image rm --force "$@" >/dev/null 2>&1 || true; }

has_image() { docker image inspect "$1" >/dev/null 2>&1; }

# os_release FIELD: prints a field of this machine's /etc/os-release.
os_release() { sed -n "s/^$1=//p" /etc/os-release | tr -d '"'; }

debian_image() { echo "${MIRAFT_TEST_BASE:-miraft-base:$(os_release VERSION_CODENAME)}"; }

# debian_mirror SUITE: prints the URL from which this machine gets that suite, or nothing if it has no plain URL for it.
debian_mirror() {
    apt-get indextargets --format "\$(REPO_URI) \$(RELEASE) \$(COMPONENT) \$(ORIGIN)" 'Identifier: Packages' |
        awk -v suite="$1" '/^https?:/ && $2 == suite && $3 == "main" && $4 ~ /^(Debian|Ubuntu)$/ && !n++ { print $1 }'
}

# Succeeds if the base image exists or can be made. Otherwise it prints what is missing.
can_make_debian_image() {
    ! has_image "$(debian_image)" || return 0
    [[ $(os_release ID) =~ ^(debian|ubuntu)$ ]] || { echo "this machine runs neither Debian nor Ubuntu" && return 1; }
    [ "$(id -u)" = 0 ] || { echo "only root can run debootstrap" && return 1; }
    command -v debootstrap >/dev/null || { echo "debootstrap is not installed" && return 1; }
}

# bootstrap_debian DIR: makes the base image in DIR unless it exists. If that fails, it prints the reason.
bootstrap_debian() {
    local release mirror components=main
    ! has_image "$(debian_image)" || return 0
    can_make_debian_image || return
    release=$(os_release VERSION_CODENAME)
    mirror=$(debian_mirror "$release")
    [ "$(os_release ID)" != ubuntu ] || components=main,universe
    debootstrap --variant=minbase --components="$components" "$release" "$1/rootfs" ${mirror:+"$mirror"} \
        >"$1/debootstrap.log" 2>&1 || { echo "debootstrap failed: $(tail -n 1 "$1/debootstrap.log")" && return 1; }
    (cd "$1/rootfs/var" && rm -rf cache/apt/archives lib/apt/lists)
    tar --directory "$1/rootfs" --create . | docker import - "$(debian_image)" >/dev/null ||
        { echo "docker import failed" && return 1; }
    rm -rf "$1/rootfs"
}

# make_debian_image DIR: prints the name of the base image, and first makes it in DIR if necessary. If that fails, it
# prints the reason instead and returns 1.
make_debian_image() { with_lock base bootstrap_debian "$1" && debian_image; }
