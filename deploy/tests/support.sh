# shellcheck shell=bash
# Functions shared by the container tests, which source this file after lib.sh and define `die` themselves.

# shellcheck source=deploy/program.sh
. "$deploy_dir/program.sh"

readonly STATUS_SKIPPED=77
# Directory of the programs that are tested.
# shellcheck disable=SC2034  # used by the tests
binaries=${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/miraft/target}/release

step() { echo "== $*" >&2; }
# skip_part REASON: reports that some checks are left out. The test runner looks for this prefix.
skip_part() { echo "skipped: $*" >&2; }
skip() {
    skip_part "$@"
    exit "$STATUS_SKIPPED"
}

# expect WANTED GOT WHAT
expect() { [ "$1" = "$2" ] || die "$3: expected '$1', got '$2'"; }

need_docker() {
    command -v docker >/dev/null || skip "docker is not installed"
    docker info >/dev/null 2>&1 || skip "no Docker engine answers"
}

need_program() {
    [ -x "$binaries/miraft" ] || die "$binaries/miraft is not built"
    [ "$(build_kind "$binaries/miraft")" != quick ] || skip "a quick build cannot be packaged; './run test' runs this test"
}

# The archive in the S3 server of s3.sh, and the dummy credentials for it.
readonly S3_ARCHIVE='s3://acme/backups?endpoint=http://127.0.0.1:8333'
readonly S3_CREDENTIALS=(AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=dummy-secret)
# The arguments of `docker run` that put SeaweedFS and s3.sh into a container; none without MIRAFT_WEED.
s3_volumes=()
# shellcheck disable=SC2154  # of lib.sh
[ -z "${MIRAFT_WEED:-}" ] || s3_volumes=(--volume "$MIRAFT_WEED:/weed:ro" --volume "$deploy_dir/tests/s3.sh:/s3.sh:ro")

# Succeeds if there is an S3 server to test with, and says so otherwise.
has_s3() {
    [ ${#s3_volumes[@]} -gt 0 ] && return
    skip_part "backups to S3 need SeaweedFS; name its program weed in MIRAFT_WEED"
    return 1
}

# with_s3 CONTAINER COMMAND…: runs a command in a container, with the dummy credentials.
with_s3() { docker exec "$1" env "${S3_CREDENTIALS[@]}" "${@:2}"; }

# check_s3_backup CONTAINER: makes and reads a backup of the server in the container, whose archive is S3_ARCHIVE.
check_s3_backup() {
    local said
    said=$(with_s3 "$1" miraft backup now --meta 127.0.0.1:7300 2>&1) || die "backup now: $said"
    said=$(with_s3 "$1" miraft backup verify --read --archive "$S3_ARCHIVE" 2>&1) || die "backup verify: $said"
    # Without authorities the command would stop before it finds that this port does not speak TLS.
    said=$(with_s3 "$1" miraft backup list --archive "${S3_ARCHIVE/http/https}" 2>&1) || true
    [[ $said == *"cannot be used"* ]] || die "there are no authorities for https: $said"
}
