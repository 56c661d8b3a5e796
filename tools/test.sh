# shellcheck shell=bash
# Runs a tier of the tests through nextest, and prints the summary (ADR 64). The test programs are always the quick build.
: "${target:?build.sh must be loaded first}" "${quick:?}"

# Prints the directories of the workspace's crates.
members() { sed -n '/^members/,/^]/p' Cargo.toml | grep -o '"[^"]*"' | tr -d '"'; }

# may_match FILTER PATH: succeeds if each part of a name such as `scripts::long` occurs in a function or module there.
may_match() {
    local part
    for part in ${1//::/ }; do
        grep -rqsE --include='*.rs' "\b(fn|mod) \w*$part" "$2" || return 1
    done
}

# select_programs FILTER…: adds the test programs that may have such tests to `selection`, so that no others are built.
select_programs() {
    local filter member path targets=()
    for filter; do
        local before=${#targets[@]}
        for member in $(members); do
            local found=()
            if may_match "$filter" "$member/src"; then found+=(--lib); fi
            if [ "$member" = tests ]; then
                for path in tests/tests/*; do
                    if may_match "$filter" "$path"; then found+=("--test=$(basename "$path" .rs)"); fi
                done
            elif may_match "$filter" "$member/tests"; then
                found+=(--test=main)
            fi
            [ ${#found[@]} = 0 ] ||
                targets+=("${found[@]}" "--package=$(sed -n '2s/^name = "\(.*\)"/\1/p' "$member/Cargo.toml")")
        done
        [ ${#targets[@]} -gt "$before" ] ||
            die "no test has \"$filter\" in its name; give a part of one, -p CRATE, or --test FOLDER of tests/tests"
    done
    mapfile -t selection < <(printf '%s\n' "${targets[@]}" | sort -u)
}

# Prints the tests that only the slow tier runs, each with its reason.
slow_tests() {
    grep -rh --include='*.rs' --exclude-dir=target -A 1 '^ *#\[ignore = ' . |
        sed -n '/ignore = /{N;s/.*ignore = "\(.*\)".*fn \(\w*\).*/  \2: \1/p}' | sort
}

# summarise LOG SKIPS: lists the slowest, skipped and failed tests of nextest's log, and ends with the counts.
summarise() {
    awk -F '\t' -v slowest='sort -rn | sed -n 1,10p' '
        FILENAME == ARGV[1] {
            if (!seen[$0]++) reasons = reasons "  " $1 ": " $2 "\n"
            is_skipped[$1] = 1
        }
        FILENAME == ARGV[2] && /^ *[A-Z][A-Z+ -]* \[ *[0-9.]+s\] / {
            words = split($0, word, " ")
            name = word[words - 1] " " word[words]
            outcome[name] = word[1]
            seconds[name] = substr($0, index($0, "[") + 1) + 0
        }
        END {
            print "The slowest tests:"
            fflush()
            for (name in outcome) {
                printf "%7.1f s  %s\n", seconds[name], name | slowest
                if (outcome[name] !~ /^(PASS|LEAK|SLOW)$/) {
                    failures = failures "  " name (outcome[name] == "TIMEOUT" ? ": it hung, and was ended" : "") "\n"
                    failed++
                    delete is_skipped[name]
                } else if (!(name in is_skipped)) passed++
            }
            close(slowest)
            for (name in is_skipped) skipped++
            if (reasons) printf "Skipped, wholly or partly:\n%s", reasons
            if (failures) printf "Failed:\n%s", failures
            printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
        }' "$2" "$1"
}

# run_tests [quick|slow] [FILTER | -p CRATE | --test PROGRAM]… [-- ARGUMENT OF NEXTEST…]
run_tests() {
    local tier=full filters=() selection=() options=() is_whole=true status=0 programs filter
    if [[ ${1:-} =~ ^(quick|slow)$ ]]; then tier=$1 && shift; fi
    [ $# = 0 ] || is_whole=false
    while [ $# -gt 0 ]; do
        case "$1" in
            -p | --package | --test)
                [ $# -gt 1 ] || die "$1 needs a name"
                selection+=("${1/#-p/--package}=$2") && shift
                ;;
            --package=* | --test=* | --lib) selection+=("$1") ;;
            --) options=("${@:2}") && break ;;
            -*) die "the option $1 is unknown; see ./run help, or pass it to nextest after --" ;;
            *) filters+=("$1") ;;
        esac
        shift
    done
    if [ ${#selection[@]} = 0 ] && [ ${#filters[@]} -gt 0 ]; then select_programs "${filters[@]}"; fi
    [[ ${selection[*]} == *--package=* ]] || selection+=(--workspace)

    logs=$(mktemp -d)
    trap 'rm -rf "$logs"' EXIT
    export MIRAFT_SKIP_LOG="$logs/skips"
    touch "$MIRAFT_SKIP_LOG"
    prepare_cargo
    need_rust_tool cargo-nextest 0.9.132
    export_test_tools
    if [ "$tier" != quick ]; then
        if [ "$(id -u)" = 0 ] && has micromamba && docker info >/dev/null 2>&1; then
            export MIRAFT_SKIPS="${MIRAFT_SKIPS:-fail}"
        fi
        if $is_whole; then
            # Installing leaves a core idle. The two sides of a pipeline run at once, and both end on Ctrl-C.
            want_test_tools >&2 | check_rust
            export_test_tools
            check_other_files
        else
            want_test_tools
        fi
    fi
    if [ "$tier" = slow ]; then export MIRAFT_SLOW_TESTS=1 && want_slow_test_tools; fi
    if [ "${MIRAFT_SLOW_TESTS:-0}" != 0 ]; then options+=(--profile=slow --run-ignored=all); fi
    if [[ ${selection[*]} =~ --workspace|--package=miraft-tests ]]; then
        if [ "${MIRAFT_SLOW_TESTS:-0}" != 0 ] && [ -z "${MIRAFT_EARLIER_PROGRAMS:-}" ]; then
            build_last_release
            export MIRAFT_EARLIER_PROGRAMS="$programs"
        fi
        if [ "$tier" = quick ]; then build_quick --bin sim; else build --bin sim; fi
        export MIRAFT_PROGRAMS="$programs"
    fi
    for filter in "${filters[@]}"; do
        cargo nextest list "${quick[@]}" "${selection[@]}" --run-ignored=all "$filter" >"$logs/matches"
        [ -s "$logs/matches" ] || die "no test has \"$filter\" in its name; give a part of one"
    done
    if $is_whole && [ "$tier" != quick ]; then cargo test "${quick[@]}" --workspace --doc --quiet; fi

    # Each core has room for 12 units of the weights in .config/nextest.toml.
    NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$((12 * $(nproc)))}" \
        cargo nextest run --color=never --no-tests=fail "${quick[@]}" "${selection[@]}" "${options[@]}" "${filters[@]}" 2>&1 |
        tee "$logs/tests" || status=$?
    grep -q '^ *Summary \[' "$logs/tests" || return "$status"
    if [ "${MIRAFT_SLOW_TESTS:-0}" = 0 ] && { $is_whole || grep -q '^error: no tests to run' "$logs/tests"; }; then
        echo "Left to ./run test slow:" && slow_tests
    fi
    summarise "$logs/tests" "$MIRAFT_SKIP_LOG"
    return "$status"
}
