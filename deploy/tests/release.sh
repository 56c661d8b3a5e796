#!/usr/bin/env bash
# Rehearses a release and inspects its files. Also checks what the release, the package and the image refuse.
#
#   release.sh [--prebuilt DIR]
#
# The exit status is 77 if a tool is missing, and the last line names it.
set -euo pipefail

readonly SECONDS_MAX=1200
if [ -z "${MIRAFT_TEST_BOUNDED:-}" ]; then
    MIRAFT_TEST_BOUNDED=1 exec timeout --kill-after=60 "$SECONDS_MAX" "$0" "$@"
fi

# shellcheck source=../release/common.sh
. "$(dirname "${BASH_SOURCE[0]}")/../release/common.sh"
# shellcheck source=support.sh
. "$deploy_dir/tests/support.sh"
[ "${1:-}" != --prebuilt ] || binaries=${2:?a directory}

need_tools() {
    local reason
    need_docker
    need_program
    command -v dpkg-shlibdeps >/dev/null || skip "dpkg-dev is not installed"
    git -C "$deploy_dir" rev-parse HEAD >/dev/null 2>&1 || skip "a release needs a git checkout"
    reason=$(can_make_debian_image) || skip "there is no Debian image: $reason"
    HELM=$(find_helm "$scratch") || skip "$HELM"
    export HELM
}

# refuses WANTED COMMAND…: checks that the command fails, and that its last line contains WANTED.
refuses() {
    local said
    ! said=$("${@:2}" 2>&1) || die "${*:2} does not refuse"
    [[ ${said##*$'\n'} == *"$1"* ]] || die "${*:2} does not say '$1': $said"
}

# mock FILE SCRIPT: makes a program below the scratch directory.
mock() { install -D <(printf '#!/bin/sh\n%s\n' "$2") "$scratch/$1"; }

# mock_miraft DIR VERSION KIND: makes a program that only tells its version and its kind.
mock_miraft() { mock "$1/miraft" "[ \$1 = --version ] && echo 'miraft $2' || echo $3"; }

release() { "$deploy_dir/release/make.sh" --prebuilt "$binaries" --out "$out" "$@"; }

check_wrong_programs() {
    step "wrong programs are refused"
    mock_miraft quick "$version (commit 0000000, quick build)" quick
    mock_miraft development "$version (commit 0000000)" development
    mock_miraft stale "$version (commit 0000000)" product
    mock_miraft old "0.0.1 (commit 0000000)" product
    refuses "is a quick build" "$deploy_dir/package/build.sh" --prebuilt "$scratch/quick" --out "$out"
    refuses "is a quick build" "$deploy_dir/build-image.sh" --prebuilt "$scratch/quick" --tag "miraft-test:$$"
    refuses "is a quick build" release --prebuilt "$scratch/quick" --rehearsal
    refuses "is a development build" release --prebuilt "$scratch/development"
    refuses "but the checkout is at" release --prebuilt "$scratch/stale"
    refuses "but Cargo.toml has $version" release --prebuilt "$scratch/old" --rehearsal
    refuses "there is no program" release --prebuilt "$scratch/none"
}

check_prerequisites() {
    step "--check finds wrong arguments and missing tools"
    quietly "--check needs the program" release --check --prebuilt "$scratch/none" --tag "v$version"
    refuses "unknown option" release --check --publish
    refuses "--out needs a value" release --out --check
    refuses "the tag is v0.0.1" release --check --tag v0.0.1
    refuses "there is no image" release --check --base "miraft-test:$$"
    refuses "is not a directory" release --check --out "$scratch/old/miraft/below"
    mock stopped/docker 'exit 1'
    PATH=$scratch/stopped:$PATH refuses "needs Docker" release --check
    HELM=$scratch/none refuses "the variable HELM" release --check
    [ ! -e "$out" ] || die "a check or a refusal has made $out"
}

git_in_copy() {
    GIT_CONFIG_GLOBAL=/dev/null git -C "$scratch/copy" -c user.name=test -c user.email=test@localhost "$@" >/dev/null
}

check_checkouts() {
    local check=("$scratch/copy/deploy/release/make.sh" --check --prebuilt "$binaries" --out "$out")
    step "the versions of a checkout must agree"
    mkdir -p "$scratch/copy/deploy"
    cp -R "$deploy_dir"/{*.sh,helm,release} "$scratch/copy/deploy/"
    cp "$deploy_dir/../Cargo.toml" "$scratch/copy/"
    git_in_copy init --quiet
    git_in_copy add .
    git_in_copy commit --message copy
    git_in_copy tag "v$version"
    expect '' "$("${check[@]}" 2>&1)" "messages about a clean checkout"
    echo >>"$scratch/copy/Cargo.toml"
    [[ $("${check[@]}" 2>&1) == *"checkout is modified"* ]] || die "a modified checkout is not named"
    git_in_copy tag v0.0.1
    refuses "the tag is v0.0.1" "${check[@]}"
    sed -i 's/^appVersion:.*/appVersion: "0.0.2"/' "$scratch/copy/deploy/helm/miraft/Chart.yaml"
    refuses "appVersion 0.0.2" "${check[@]}"
}

entries() { find "$1" -mindepth 1 -maxdepth 1 -printf '%P\n' | LC_ALL=C sort | xargs; }
named_image() { with_lock name docker image ls --quiet "$image"; }

check_rehearsal() {
    local before printed
    step "a release replaces an earlier one, and nothing else"
    mkdir -p "$made"
    echo earlier >"$made/$tarball"
    echo foreign >"$out/SHA256SUMS"
    before=$(named_image)
    printed=$(release --rehearsal)
    expect "$made" "$printed" "the printed directory"
    expect "$(printf '%s\n' SHA256SUMS "${files[@]}" | LC_ALL=C sort | xargs)" "$(entries "$made")" "files"
    expect "${files[*]}" "$(cut -d' ' -f3 "$made/SHA256SUMS" | xargs)" "files with a checksum"
    expect foreign "$(cat "$out/SHA256SUMS")" "a foreign file"
    expect "$before" "$(named_image)" "the engine's image $image"
}

check_tarball() {
    local root=$scratch/${tarball%.tar.gz}
    step "the contents of the tarball"
    tar --extract --file "$made/$tarball" --directory "$scratch"
    [[ ! $(readelf --sections --wide "$root/bin/miraft") =~ \.debug_line|\.symtab ]] || die "the program is not stripped"
    expect miraft "$(readlink "$root/bin/miraft-proxy")" "the link miraft-proxy"
    [ -s "$root/share/man/man1/miraft-server.1" ] || die "a manual page is missing"
    cmp "$deploy_dir/../LICENSE" "$root/share/doc/miraft/LICENSE" || die "the licence is missing"
    cmp "$deploy_dir/../NOTICE" "$root/share/doc/miraft/NOTICE" || die "the credits are missing"
    grep -q '^librocksdb-sys-' "$root/share/doc/miraft/THIRD-PARTY-NOTICES" || die "the notices lack RocksDB"
    ! grep '^turmoil-' "$root/share/doc/miraft/THIRD-PARTY-NOTICES" || die "the notices name a library of the tests"
}

# Looks at every layer, because a file that a later layer removes is still in the archive.
check_image() {
    local layer
    local private=' (etc/(hostname|resolv.conf|machine-id|apt/auth)|var/(log|lib/apt/lists)/|usr/local/share/ca-cert)'
    step "the image has the licences, and nothing of this machine"
    mkdir "$scratch/image"
    tar --extract --file "$made/$image_archive" --directory "$scratch/image"
    grep -o '"Layers":\[[^]]*' "$scratch/image/manifest.json" | cut -d[ -f2 | tr -d '"' | tr , '\n' |
        while IFS= read -r layer; do
            tar --list --verbose --file "$scratch/image/$layer" | awk '/^-/ && $3 > 0' >>"$scratch/listed"
            tar --extract --to-stdout --file "$scratch/image/$layer" etc/apt/sources.list 2>/dev/null || true
        done >"$scratch/sources"
    grep -q ' usr/share/doc/miraft/THIRD-PARTY-NOTICES' "$scratch/listed" || die "the image lacks the notices"
    grep -q ' etc/ssl/certs/ca-certificates.crt' "$scratch/listed" || die "the image lacks the public authorities"
    expect '' "$(grep -E "$private" "$scratch/listed")" "files of this machine"
    [ -s "$scratch/sources" ] || die "the image has no sources of packages"
    expect '' "$(grep -vE '^deb http://(deb.debian.org|(archive|ports).ubuntu.com)/' "$scratch/sources")" "mirrors"
}

check_failures() {
    step "a failed run changes nothing, and a damaged release is noticed"
    mock broken/helm 'exit 1'
    HELM=$scratch/broken/helm refuses "the chart cannot be packaged" release --rehearsal
    expect "SHA256SUMS ${made##*/}" "$(entries "$out")" "files after a failed run"
    (cd "$made" && sha256sum --check --quiet SHA256SUMS) || die "a failed run has damaged the earlier release"
    touch "$made/notes"
    refuses "contains notes" release --rehearsal
    echo >>"$made/$chart"
    refuses "do not match SHA256SUMS" "$deploy_dir/release/try.sh" "$made" "$(debian_image)"
}

scratch=$(realpath "$(mktemp -d)")
trap 'rm -rf "$scratch"' EXIT
trap 'exit 143' TERM INT
need_tools
version=$("$binaries/miraft" --version | cut -d' ' -f2)
name_files "$version"
out="$scratch/the releases"
made=$out/miraft-$version-rehearsal
check_wrong_programs
check_prerequisites
check_checkouts
check_rehearsal
check_tarball
check_image
check_failures
step "passed"
