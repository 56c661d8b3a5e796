#!/usr/bin/env bash
# Makes a release: a tarball, the Debian package, the image, the chart and their checksums. It then tries each of them,
# and prints their directory, OUT/miraft-VERSION. It publishes nothing. `./run release` builds the program first.
#
#   make.sh --prebuilt DIR --out OUT [OPTION]…
#
#   --prebuilt DIR    take the program miraft from DIR
#   --out OUT         put the release's directory into OUT
#   --tag TAG         require that this git tag, such as v1.2.3, names the version
#   --base IMAGE      start from this image of Debian or Ubuntu, instead of running debootstrap as root
#   --rehearsal       accept a development build, and name the directory miraft-VERSION-rehearsal
#   --check           only check the arguments, the versions and the tools; the program need not exist yet
set -euo pipefail
export LC_ALL=C
umask 022

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=common.sh
. "$here/common.sh"
# shellcheck source=../program.sh
. "$deploy_dir/program.sh"
repository=$(dirname "$deploy_dir")

prebuilt='' out='' tag='' base='' rehearsal=false only_check=false
while [ $# -gt 0 ]; do
    case "$1" in
        --prebuilt | --out | --tag | --base)
            [[ ${2:-} == [!-]* ]] || die "$1 needs a value (--help)"
            printf -v "${1#--}" %s "$2"
            shift
            ;;
        --rehearsal) rehearsal=true ;;
        --check) only_check=true ;;
        --help | -h) sed -n '2,/^set/{/^set/!s/^# \{0,1\}//p}' "$0" && exit ;;
        *) die "unknown option $1 (--help)" ;;
    esac
    shift
done
[[ -n $prebuilt && -n $out ]] || die "both --prebuilt and --out are needed; './run release' gives them"

# ---- checks before anything is made --------------------------------------------------------------

check_tools() {
    local tool reason missing=()
    for tool in docker:Docker git:git cargo:Rust strip:binutils dpkg-shlibdeps:dpkg-dev flock:util-linux; do
        command -v "${tool%:*}" >/dev/null || missing+=("${tool#*:}")
    done
    [ ${#missing[@]} = 0 ] || die "a release needs tools that are missing; please install: ${missing[*]}"
    timeout 20 docker info >/dev/null 2>&1 ||
        die "a release needs Docker, but no engine answers; start one, or make only the package with './run package'"
    if [ -n "$base" ]; then
        has_image "$base" || die "there is no image $base; get it with 'docker pull $base'"
    else
        reason=$(can_make_debian_image) ||
            die "no base image can be made, because $reason; change that, or name an image of Debian with --base"
    fi
    HELM=$(find_helm "$scratch") || die "the chart cannot be packaged: $HELM"
    export HELM
}

# Sets `commit`, and `modified` to the changes that it lacks. Checks that the chart and the tags name the version.
check_checkout() {
    local field found
    commit=$(git -C "$repository" rev-parse HEAD) || die "a release is made from a git checkout; clone the repository"
    for field in version appVersion; do
        found=$(sed -n "s/^$field: *//p" "$deploy_dir/helm/miraft/Chart.yaml" | tr -d '"')
        [ "$found" = "$version" ] ||
            die "Chart.yaml has the $field $found, but Cargo.toml has $version; give both the same version"
    done
    for found in ${tag:+"$tag"} $(git -C "$repository" tag --points-at HEAD --list 'v[0-9]*' '[0-9]*.*.*'); do
        [ "${found#v}" = "$version" ] ||
            die "the tag is $found, but Cargo.toml has $version; use the tag v$version, or change the version"
    done
    modified=$(git -C "$repository" --no-optional-locks status --porcelain)
    [ -z "$modified" ] || say "warning: the checkout is modified ('git status'), and the release will say so"
}

# Checks that the release's directory can be made, or has only the files of an earlier run.
check_destination() {
    local foreign parent=$out
    until [ -e "$parent" ]; do parent=$(dirname "$parent"); done
    [[ -d $parent && -w $parent ]] || die "$parent is not a directory that you can write to; choose another --out"
    [[ -e $destination || -L $destination ]] || return 0
    [[ -d $destination && ! -L $destination ]] || die "$destination is in the way; move it, or choose another --out"
    foreign=$(find "$destination" -mindepth 1 -printf '%P\n' |
        grep -vxFf <(printf '%s\n' SHA256SUMS "${files[@]}")) || return 0
    die "$destination contains ${foreign%%$'\n'*}, which is not part of a release; move it, or choose another --out"
}

# Checks the program's kind, version and commit, and copies it, so that a build meanwhile cannot change it.
take_program() {
    local program=$prebuilt/miraft said
    need_optimised "$program" release
    said=$("$program" --version) || die "$program does not run on this machine; './run release' builds one that does"
    [[ $said == "miraft $version "* ]] ||
        die "the program is $said, but Cargo.toml has $version; './run release' builds the right one"
    if ! $rehearsal; then
        [ "$(build_kind "$program")" = product ] ||
            die "$program is a development build, which contains test features; use './run release', or --rehearsal"
        [[ $said =~ commit\ ([0-9a-f]+) && $commit == "${BASH_REMATCH[1]}"* ]] ||
            die "the program is $said, but the checkout is at ${commit:0:7}; './run release' builds the right one"
    fi
    mkdir "$scratch/bin"
    strip --strip-debug -o "$scratch/bin/miraft" "$program"
}

# ---- the files of the release --------------------------------------------------------------------

describe_build() {
    echo "version: $version"
    echo "commit: $commit"
    echo "program: $("$scratch/bin/miraft" --version)"
    echo "build: $(build_kind "$scratch/bin/miraft")"
    echo "optimisation: $(cat "$prebuilt/optimisation" 2>/dev/null || echo "not profile-guided")"
    echo "built on: $(os_release PRETTY_NAME), $(getconf GNU_LIBC_VERSION)"
    if [ -z "$modified" ]; then echo "checkout: clean"; else printf 'checkout: modified\n%s\n' "$modified"; fi
}

make_notices() {
    install -D --mode=0644 --target-directory="$scratch/notices/miraft" "$repository"/{LICENSE,NOTICE}
    "$deploy_dir/package/copyright.sh" "see the file LICENSE" >"$scratch/notices/miraft/THIRD-PARTY-NOTICES"
}

make_tarball() {
    local name=${tarball%.tar.gz} part
    local root=$scratch/$name
    mkdir -p "$root/bin" "$root/share/doc"
    strip -o "$root/bin/miraft" "$scratch/bin/miraft"
    for part in meta storage proxy; do ln -s miraft "$root/bin/miraft-$part"; done
    "$root/bin/miraft" manual "$root/share"
    cp -R "$scratch/notices/miraft" "$root/share/doc/"
    tar --directory "$scratch" --create --sort=name --owner=0 --group=0 --numeric-owner --mode=u+w,go=rX \
        --mtime="@$SOURCE_DATE_EPOCH" "$name" | gzip -3n >"$staging/$tarball"
}

# Makes the image `clean_base` unless it exists. It has one layer, because a lower one would keep what was removed.
make_clean_base() {
    local suite mirrors=()
    ! has_image "$clean_base" || return 0
    [ -n "$base" ] || base=$(make_debian_image "$scratch") || die "no base image can be made: $base"
    for suite in "$(os_release VERSION_CODENAME)"{,-updates,-security}; do
        mirrors+=("$suite=$(debian_mirror "$suite")")
    done
    quietly "the packages of the base image cannot be updated" docker run --name "miraft-release-$$" \
        --env MIRAFT_PREPARE_BASE=1 "$base" bash -c "$(cat "$here/prepare-base.sh")" prepare-base.sh "${mirrors[@]}"
    docker export "miraft-release-$$" | docker import - "$clean_base" >/dev/null
}

save_image() { docker tag "miraft-release:$$" "$image" && docker save "$image" | gzip -1n >"$staging/$image_archive"; }

make_image() {
    quietly "the image cannot be built" with_lock layers "$deploy_dir/build-image.sh" --prebuilt "$scratch/bin" \
        --tag "miraft-release:$$-program" --force-rm --build-arg "RUNTIME_IMAGE=$clean_base"
    cat >"$scratch/notices/Dockerfile" <<END
FROM miraft-release:$$-program
COPY miraft /usr/share/doc/miraft
LABEL org.opencontainers.image.version=$version org.opencontainers.image.revision=$commit${modified:+-modified}
END
    quietly "the licences cannot be added to the image" \
        with_lock layers docker build --force-rm --tag "miraft-release:$$" "$scratch/notices"
    quietly "the image cannot be saved" with_lock name borrowing_name save_image
    # The image that is tried must come from the archive.
    remove_images "miraft-release:$$"{,-program}
}

# Gives the finished directory its name. The result of an earlier run stays until then.
finish() {
    check_destination
    [ ! -e "$destination" ] || mv "$destination" "$unfinished/earlier"
    mv --no-target-directory "$staging" "$destination"
}

clean_up() {
    rm -rf "$scratch" ${unfinished:+"$unfinished"}
    [ -n "$unfinished" ] || return 0
    docker rm --force --volumes "miraft-release-$$" >/dev/null 2>&1 || true
    remove_images "miraft-release:$$"{,-program,-base}
}

scratch=$(mktemp -d) unfinished=''
trap clean_up EXIT
trap 'exit 143' TERM INT HUP

version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' "$repository/Cargo.toml")
out=$(realpath --canonicalize-missing "$out")
destination=$out/miraft-$version
! $rehearsal || destination+=-rehearsal
check_tools
name_files "$version"
check_checkout
check_destination
! $only_check || exit 0
take_program

# A release gets today's security updates. Rehearsals share one base image, to save time.
clean_base=miraft-release:$$-base
if $rehearsal && [ -z "$base" ]; then
    clean_base=miraft-rehearsal-base:$({ debian_image && cat "$here/prepare-base.sh"; } | cksum | tr ' ' -)
fi
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$repository" log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
mkdir -p "$out"
unfinished=$(mktemp -d "$out/.unfinished.XXXXXX")
staging=$unfinished/files
mkdir "$staging"

describe_build >"$staging/BUILD.txt"
say "making $chart"
quietly "the chart cannot be packaged" "$HELM" package "$deploy_dir/helm/miraft" --destination "$staging"
say "making $tarball"
make_notices
make_tarball
say "making $package"
quietly "the package cannot be built" "$deploy_dir/package/build.sh" --prebuilt "$scratch/bin" --out "$staging"
say "making $image_archive, which can take a few minutes"
with_lock clean-base make_clean_base
make_image
(cd "$staging" && sha256sum "${files[@]}" >SHA256SUMS)
"$here/try.sh" "$staging" "$clean_base"
finish
say "version $version is made${modified:+ from a modified checkout} and works; nothing was published"
echo "$destination"
