# shellcheck shell=bash
# Tells the builds of the program `miraft` apart, so that none is shipped by mistake. Source this file after lib.sh.

# build_kind PROGRAM: prints quick, development or product. A program that is too old to tell is a development build.
build_kind() {
    if [[ $("$1" --version) == *quick* ]]; then
        echo quick
    else
        "$1" build-kind 2>/dev/null || echo development
    fi
}

# need_optimised PROGRAM COMMAND: ends the script if the program is missing or is a quick build. The message recommends
# `./run COMMAND`.
need_optimised() {
    [[ -f $1 && -x $1 ]] || die "there is no program $1; './run $2' builds one"
    [ "$(build_kind "$1")" != quick ] ||
        die "$1 is a quick build, which is too slow to ship; use './run $2', which builds the product"
}

# check_prebuilt PROGRAM COMMAND: refuses a quick build, and warns of a development build.
check_prebuilt() {
    need_optimised "$1" "$2"
    [ "$(build_kind "$1")" = product ] ||
        say "warning: $1 is a development build, which contains test features; './run $2' builds the product"
}
