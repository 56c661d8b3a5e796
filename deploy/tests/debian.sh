# shellcheck shell=bash
# Builds images of this machine's Debian release, whose glibc the locally built programs need. Sourced by tests. The
# images come from this machine's package mirror and are kept for the next run.

# Prints the URL of this machine's Debian mirror.
debian_mirror() {
    apt-get indextargets --format "\$(REPO_URI) \$(CODENAME) \$(COMPONENT)" 'Identifier: Packages' |
        awk -v release="$1" '$2 == release && $3 == "main" { print $1; exit }'
}

# make_debian_image DIR: prints the name of a minimal Debian image, building it in DIR if necessary. If a prerequisite
# is missing, prints that instead and returns 1.
make_debian_image() {
    local release mirror image
    release=$(. /etc/os-release && echo "${VERSION_CODENAME:-}")
    image=${MIRAFT_TEST_BASE:-miraft-test-base:$release}
    if ! docker image inspect "$image" >/dev/null 2>&1; then
        command -v debootstrap >/dev/null || { echo "debootstrap is not installed" && return 1; }
        [ "$(id -u)" = 0 ] || { echo "only root can run debootstrap" && return 1; }
        mirror=$(debian_mirror "$release")
        [ -n "$mirror" ] || { echo "no source of Debian packages is configured" && return 1; }
        debootstrap --variant=minbase "$release" "$1/rootfs" "$mirror" >"$1/debootstrap.log" 2>&1 ||
            { echo "debootstrap failed: $(tail -n 1 "$1/debootstrap.log")" && return 1; }
        (cd "$1/rootfs/var" && rm -rf cache/apt/archives lib/apt/lists)
        tar --directory "$1/rootfs" --create . | docker import - "$image" >/dev/null
        rm -rf "$1/rootfs"
    fi
    echo "$image"
}
