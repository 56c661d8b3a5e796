# shellcheck shell=bash
# Lets a checkout reuse what another one has built in the same target directory (ADR 6). Cargo judges a source by its modification
# time, so it would compile all of a fresh clone again, and would take another checkout's build for that of an older file.
: "${target:?build.sh must be loaded first}"

# Prints the directories of the workspace's crates.
members() { sed -n '/^members/,/^]/p' Cargo.toml | grep -o '"[^"]*"' | tr -d '"'; }

# Prints a line for each file of the crates: its checksum, its modification time and its path.
describe_sources() {
    local directories files
    mapfile -t directories < <(members)
    mapfile -t files < <(find "${directories[@]}" -type f | sort -u)
    paste -d ' ' <(sha1sum "${files[@]}" | cut -d ' ' -f 1) <(stat --format '%.9Y %n' "${files[@]}")
}

# tracked_cargo ARGUMENT…: runs cargo, and then records the sources for which the target directory is valid. A build that is
# interrupted leaves no record.
tracked_cargo() {
    local status=0 record="$target/sources.$BASHPID"
    rm -f "$target/sources"
    cargo "$@" || status=$?
    describe_sources >"$record" && mv "$record" "$target/sources"
    return "$status"
}

# Makes this the checkout of the target directory. If another one was, each source that is the same in both gets the modification
# time that it had there, and every other source gets the present time.
adopt_target() {
    local own checksum time path
    local -A recorded=()
    # The time of creation tells a new clone from an earlier one in the same place.
    own=$(stat --format '%n %w' "$PWD")
    [ -e "$target/checkout" ] || echo "$own" >"$target/checkout"
    [ "$own" != "$(cat "$target/checkout")" ] || return 0
    if [ -e "$target/sources" ]; then
        while read -r checksum time path; do recorded["$checksum $path"]="@$time"; done <"$target/sources"
    fi
    # This file reads the commit from the checkout's git directory.
    local stamped=cli/src/bin/program/mod.rs
    describe_sources | while read -r checksum time path; do
        time=${recorded["$checksum $path"]:-now}
        if [ "$path" = "$stamped" ]; then time=now; fi
        touch --date "$time" "$path"
    done
    echo "$own" >"$target/checkout"
}
