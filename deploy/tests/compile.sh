#!/usr/bin/env bash
# Builds the Dockerfile up to its foreign crates, changes the source, and builds the whole image. The second build must
# compile no foreign crate, and its program must have the change.
#
# It needs no registry: the build image gets this machine's Rust and downloaded crates, and the RocksDB in
# ROCKSDB_LIB_DIR if that is set. Exit status 77: skipped, because something it needs is not on this machine.
set -euo pipefail
# shellcheck source=deploy/tests/image.sh
. "$(dirname "${BASH_SOURCE[0]}")/image.sh"

image=miraft-test:$$

clean_up() {
    docker rm --force "miraft-test-$$" >/dev/null 2>&1 || true
    remove_images "$image-"{runtime,build,foreign-crates,skeleton,skeleton-before,rust}
}

# Prints the files of this machine that the build needs.
tools() {
    printf '%s\n' "$sysroot"/{bin/{cargo,rustc},lib} "$cargo_home"/registry/{cache,index}
    [ ! -e "$cargo_home/config.toml" ] || echo "$cargo_home/config.toml"
    [ -n "${ROCKSDB_LIB_DIR:-}" ] || return 0
    echo "$ROCKSDB_LIB_DIR"
    # A library may be a linker script that names others.
    grep -rIho '"/[^"]*"' "$ROCKSDB_LIB_DIR" | tr -d '"' || true
}

# Makes the image that stands for Rust's. Its files have the same paths as on this machine.
make_rust_image() {
    local sysroot cargo_home=${CARGO_HOME:-$HOME/.cargo}
    sysroot=$(rustc --print sysroot)
    [ "$sysroot" != /usr ] || skip "Rust is not in a directory of its own; install it with rustup"
    cargo fetch --quiet --locked --target "$(rustc --print host-tuple)"
    docker create --name "miraft-test-$$" --env "PATH=$sysroot/bin:/usr/sbin:/usr/bin:/sbin:/bin" \
        --env "CARGO_HOME=$cargo_home" --env CARGO_NET_OFFLINE=true \
        ${ROCKSDB_LIB_DIR:+--env ROCKSDB_LIB_DIR} ${ROCKSDB_STATIC:+--env ROCKSDB_STATIC} "$base" true >/dev/null
    tools | cut -c 2- | tar --create --dereference --directory / --files-from - | docker cp - "miraft-test-$$:/"
    docker commit "miraft-test-$$" "$image-rust" >/dev/null
}

# build TARGET: builds and names a stage. Its output also goes to $scratch/TARGET.log.
build() {
    BUILDKIT_PROGRESS=plain with_lock layers docker build --force-rm --file deploy/Dockerfile --target "$1" \
        --tag "$image-$1" --build-arg "BUILD_IMAGE=$image-rust" --build-arg "RUNTIME_IMAGE=$base" \
        --build-arg PROFILE=dev . 2>&1 | tee "$scratch/$1.log" >&2 || die "the stage $1 cannot be built"
}

# foreign_crates TARGET: prints the crates outside the workspace that the build of this stage has compiled. The
# classic builder puts colour codes anywhere in a line.
foreign_crates() { sed -n 's/\x1b\[[0-9;]*m//g; / (\/src\//!s/.*Compiling \([^ ]*\) v.*/\1/p' "$scratch/$1.log" | xargs; }

# Changes a library and adds a file. The change looks older than the first build, as after unpacking an archive.
change_source() {
    sed -i 's/(commit {commit})/(edited, commit {commit})/' crates/daemon/src/build.rs
    touch --date 2001-01-01 crates/daemon/src/{build,added}.rs
}

need_docker
begin_test
base=$(make_debian_image "$scratch") || skip "there is no Debian image: $base"
mkdir "$scratch/checkout"
cd "$deploy_dir/.."
sed -n 's/^!//p' .dockerignore | xargs cp --archive --parents --target-directory "$scratch/checkout" .dockerignore deploy/Dockerfile
cd "$scratch/checkout"

step "an image with Rust"
make_rust_image

# Every stage gets a name, by which its layers are removed at the end.
step "the foreign crates"
build skeleton
docker tag "$image-skeleton"{,-before}
build foreign-crates
[ -n "$(foreign_crates foreign-crates)" ] || die "the first build names no foreign crate"

step "a changed source file"
change_source
build skeleton
build build
expect '' "$(foreign_crates build)" "foreign crates that were compiled again"
build runtime
version=$(docker run --rm --network none "$image-runtime" miraft --version)
[[ $version == *'(edited, commit'* ]] || die "the program lacks the change: $version"
step "passed"
