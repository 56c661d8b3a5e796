# shellcheck shell=bash
# Functions that both making and trying a release need. Source this file; do not run it.

# shellcheck source=../lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
# shellcheck source=../debian.sh
. "$deploy_dir/debian.sh"

# name_files VERSION: sets the names of a release's image and files. `files` lists those that SHA256SUMS covers.
# shellcheck disable=SC2034  # The scripts that source this file use the variables.
name_files() {
    local architecture
    architecture=$(dpkg --print-architecture)
    image=miraft:$1
    tarball=miraft-$1-linux-$architecture.tar.gz
    package=miraft_${1//-/\~}_$architecture.deb
    image_archive=miraft-$1-image-$architecture.tar.gz
    chart=miraft-$1.tgz
    files=(BUILD.txt "$tarball" "$package" "$image_archive" "$chart")
}

# find_helm DIR: prints the path of helm, which it may unpack into DIR. If there is none, it prints why and fails.
find_helm() { "${MIRAFT_PYTHON:-python3}" "$deploy_dir/helm/find_helm.py" "$1" 2>&1; }

# quietly FAILURE COMMAND…: runs the command. If it fails, shows its output and ends the script with that message.
quietly() {
    local said
    said=$("${@:2}" 2>&1) && return
    tail -n 30 <<<"$said" >&2
    die "$1"
}

# borrowing_name COMMAND…: runs a command that gives an image the release's name, and then takes the name away again.
# An image that had the name before gets it back, since the user's containers may be started from it.
borrowing_name() (
    previous=$(docker image inspect --format '{{.Id}}' "$image" 2>/dev/null) || previous=''
    if [ -n "$previous" ]; then
        # Some engines delete an image that loses its last name.
        docker tag "$previous" "miraft-release:$$-kept" || exit
        trap 'docker tag "$previous" "$image" && docker image rm "miraft-release:$$-kept" >/dev/null' EXIT
    else
        trap 'docker image rm "$image" >/dev/null' EXIT
    fi
    "$@"
)
