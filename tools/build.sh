# shellcheck shell=bash
# Builds the programs (ADR 6). All builds share the compiled crates of one target directory, and each puts its programs
# into a directory of its own, so that none replaces another's.
: "${cache:?install.sh must be loaded first}"

target=$(realpath -m "${CARGO_TARGET_DIR:-$cache/target}")
export CARGO_TARGET_DIR="$target" CARGO_BUILD_BUILD_DIR="$target"

# link_roles DIRECTORY: gives the program miraft the names under which it runs one role.
link_roles() {
    local role
    mkdir -p "$1"
    for role in meta storage proxy; do
        [ -L "$1/miraft-$role" ] || ln -sf miraft "$1/miraft-$role"
    done
}

# prepare_cargo [GIGABYTES DIRECTORY]: provides the compilers and RocksDB, and takes over the target directory. First it checks
# that this directory of the target directory can grow to that size.
prepare_cargo() {
    mkdir -p "$target"
    [ $# = 0 ] || need_space "$1" "$target/$2"
    need_build_tools
    adopt_target
    choose_rocksdb "$target"
}

# announce WHAT CPU_MINUTES: says how long a build takes on this machine. Large crates keep only a few cores busy.
announce() {
    local cores minutes
    cores=$(nproc)
    minutes=$(($2 / (cores < 6 ? cores : 6) + 1))
    say "$1 takes about $minutes to $((3 * minutes / 2)) minutes on these $cores cores"
}

# is_outdated PROGRAM: succeeds if the program is missing, or older than one of its sources.
is_outdated() {
    [ ! -e "$1" ] || [ -n "$(find Cargo.lock cli crates meta proto proxy storage-node -name tests -prune -o \
        -type f -newer "$1" -print -quit)" ]
}

# Each of the following functions sets `programs` to the directory of what it has built.

# build ARGUMENT…: builds the optimised program. `--workspace` selects the features of the tests, and not what is built.
# If MIRAFT_PROGRAMS names the directory of a program, that is used instead.
build() {
    programs=${MIRAFT_PROGRAMS:-}
    if [ -n "$programs" ]; then
        [ -x "$programs/miraft" ] || die "MIRAFT_PROGRAMS must name a directory with the program miraft, and $programs has none"
        programs=$(realpath "$programs")
        return
    fi
    programs="$target/release"
    prepare_cargo 4 release
    link_roles "$programs"
    if [ ! -e "$programs/miraft" ]; then
        announce "the first optimised build" 34
    elif is_outdated "$programs/miraft"; then
        say "building what has changed, which takes from seconds to a few minutes"
    fi
    tracked_cargo build --release --workspace --bin miraft "$@"
}

build_quick() {
    programs="$target/debug"
    prepare_cargo 5 debug
    [ -e "$programs/miraft" ] || announce "the first unoptimised build" 12
    tracked_cargo build --workspace --bins "$@"
}

# compile_product ARGUMENT…: compiles the program that ships: without the features of the tests, and with RocksDB from its source.
compile_product() (
    use_compiled_rocksdb "$target"
    # A differing profile makes cargo keep the bindings of this RocksDB beside those of the prebuilt one.
    tracked_cargo build --release --locked -p miraft-cli --bin miraft \
        --config profile.release.package.librocksdb-sys.codegen-units=2 "$@"
)

build_product() {
    programs="$target/product/release"
    prepare_cargo 6 release
    link_roles "$programs"
    [ -e "$programs/miraft" ] || announce "the first build of the program that ships" 28
    compile_product --target-dir "$target/product"
}

# Builds the last commit of tests/formats/releases.txt, once. Fails if git does not have that commit.
build_last_release() {
    local commit source package apart=()
    commit=$(sed -n '$s/.* //p' tests/formats/releases.txt)
    programs="$target/$commit/release"
    [ ! -e "$programs/miraft" ] || return 0
    git cat-file -e "$commit^{commit}" 2>/dev/null ||
        die "the upgrade tests need the released commit $commit: use a full clone, or run git fetch --unshallow"
    announce "building the release $commit" 15
    link_roles "$programs"
    source=$(mktemp -d)
    git archive "$commit" | tar -xm -C "$source"
    # With our profile and variables, the release shares our foreign crates.
    sed -i '/^\[profile\./,$d' "$source/Cargo.toml"
    sed -n '/^\[profile\./,$p' Cargo.toml >>"$source/Cargo.toml"
    cp .cargo/config.toml "$source/.cargo/"
    # Cargo would take the release's own crates for ours, were it not for a difference in their profile.
    while read -r package; do
        apart+=("--config=profile.release.package.$package.debug=false")
    done < <(cd "$source" && cargo tree --workspace --depth 0 | sed -n 's/ v.*//p')
    (
        trap 'rm -rf "$source"' EXIT
        cd "$source" || exit
        [ "$(locked_rocksdb)" = "$(cd "$OLDPWD" && locked_rocksdb)" ] || unset ROCKSDB_LIB_DIR
        MIRAFT_COMMIT=$commit cargo build --release --locked --workspace --bin miraft --target-dir "$target/$commit" "${apart[@]}"
    )
}

# run_cargo ARGUMENT…: runs cargo. For single packages it also selects the crate that has the workspace's features, which
# `cargo test` gets as a dev-dependency.
run_cargo() {
    if [[ ${1:-} =~ ^(build|check|clippy)$ && " $* " =~ \ (-p|--package)[\ =] ]]; then
        set -- "$1" -p workspace-hack "${@:2}"
    fi
    tracked_cargo "$@"
}
