# shellcheck shell=bash
# Functions shared by the container tests, which source this file after lib.sh and define `die` themselves.

readonly STATUS_SKIPPED=77
# Directory of the programs that are tested.
# shellcheck disable=SC2034  # used by the tests
binaries=${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/miraft/target}/release

step() { echo "== $*" >&2; }
skip() {
    echo "SKIPPED: $*" >&2
    exit "$STATUS_SKIPPED"
}

# expect WANTED GOT WHAT
expect() { [ "$1" = "$2" ] || die "$3: expected '$1', got '$2'"; }

need_docker() {
    command -v docker >/dev/null || skip "docker is not installed"
    docker info >/dev/null 2>&1 || skip "no Docker engine answers"
}
