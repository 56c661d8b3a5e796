# shellcheck shell=bash
# Runs a tier of the tests through nextest, and prints the summary (ADR 64). The test programs are always the quick build.
: "${target:?build.sh must be loaded first}"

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
                    if may_match "$filter" "$path"; then found+=("--test=$(basename "$path")"); fi
                done
            elif may_match "$filter" "$member/tests"; then
                case "$member" in
                    cli) found+=(--test=cluster) ;;
                    tests/sim) found+=(--test=sim) ;;
                    *) found+=(--test=main) ;;
                esac
            fi
            [ ${#found[@]} = 0 ] ||
                targets+=("${found[@]}" "--package=$(sed -n '2s/^name = "\(.*\)"/\1/p' "$member/Cargo.toml")")
        done
        [ ${#targets[@]} -gt "$before" ] ||
            die "no test has \"$filter\" in its name; give a part of one, -p CRATE, or --test FOLDER of tests/tests"
    done
    mapfile -t selection < <(printf '%s\n' "${targets[@]}" | sort -u)
}

# Prints the tests that cargo ignores, each with its reason.
ignored_tests() {
    grep -rh --include='*.rs' --exclude-dir=target -A 1 '^ *#\[ignore = ' . |
        sed -n '/ignore = /{N;s/.*ignore = "\(.*\)".*fn \(\w*\).*/  \2: \1/p}' | sort
}

slow_tests() { ignored_tests | grep -v ': full: '; }

# Turns lines of ignored_tests into a filter of nextest.
as_filter() { echo "test(/(^|::)($(cut -d : -f 1 | xargs | tr ' ' '|'))\$/)"; }

# Prints nextest's filter for the full tier. With MIRAFT_AFTER_QUICK=1 it leaves out the tests that the quick tier
# has run, except those that now get more rounds or more stored data.
full_filter() {
    local added='all()'
    if [ "${MIRAFT_AFTER_QUICK:-0}" != 0 ]; then
        added="(rdeps(miraft-tests) - package(miraft-cli) - binary(repository)) | $(ignored_tests | as_filter)"
        added+=" | test(/random|fuzz|hostile|model|chaos|^formats::stored_|^transactions::/)"
    fi
    echo "($added) - $(slow_tests | as_filter)"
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

# prepare_tier TIER IS_WHOLE: installs what the tier needs, and tells the tests about it. A whole tier also has the quick checks.
prepare_tier() {
    if [ "$1" = quick ]; then prepare_cargo 10 debug; else prepare_cargo 18 .; fi
    need_rust_tool cargo-nextest 0.9.132
    has xz || need_packages xz-utils
    if [ "$1" = quick ]; then
        # The whole quick tier needs no tool, so none of its tests has a reason to skip.
        if $2; then export MIRAFT_SKIPS="${MIRAFT_SKIPS:-fail}"; else export_test_tools; fi
        return
    fi
    export MIRAFT_FULL_TESTS=1
    if [ "$(id -u)" = 0 ] && has micromamba && docker info >/dev/null 2>&1; then
        export MIRAFT_SKIPS="${MIRAFT_SKIPS:-fail}"
    fi
    if $2; then
        # Installing leaves a core idle. The two sides of a pipeline run at once, and both end on Ctrl-C.
        want_test_tools >&2 | { check_format && build --example sim; }
        export_test_tools
        check_other_files
        tracked_cargo test --workspace --doc --quiet
    else
        want_test_tools
    fi
    if [ "$1" = slow ]; then export MIRAFT_SLOW_TESTS=1 && want_slow_test_tools; fi
}

# build_tested_programs TIER SELECTION: builds the programs that the selected tests start, and names them to the tests.
build_tested_programs() {
    local programs simulation=()
    [[ $2 =~ --workspace|--package=(miraft-|simulation) ]] || return 0
    if [[ $2 == *--test=sim* || ($2 == *'--test=*'* && $2 =~ --workspace|--package=simulation) ]]; then
        simulation=(--example sim)
    fi
    if [ "${MIRAFT_SLOW_TESTS:-0}" != 0 ] && [ -z "${MIRAFT_EARLIER_PROGRAMS:-}" ]; then
        build_last_release
        export MIRAFT_EARLIER_PROGRAMS="$programs"
    fi
    if [ "$1" != quick ]; then
        build "${simulation[@]}"
    elif [[ $2 == *--tests* ]]; then
        # One call of cargo keeps all cores busy.
        build_quick --tests
    else
        build_quick "${simulation[@]}"
    fi
    export MIRAFT_PROGRAMS="$programs"
}

# lint_beside LOG: passes nextest's output on. Once the tests have started, and so cargo's directory is free, it runs clippy on the
# processor time that they leave. Fails if clippy does, whose output is then in LOG.
lint_beside() {
    local line
    while IFS= read -r line; do
        printf '%s\n' "$line"
        [[ $line =~ ^\ *Starting\ [0-9]+\ test ]] || continue
        { cat >&3 | lint_rust nice -n 19 >"$1" 2>&1; } 3>&1 || return
        rm "$1"
    done
}

# run_tests [quick|full|slow] [FILTER | -p CRATE | --test PROGRAM]… [-- ARGUMENT OF NEXTEST…]
run_tests() {
    local tier=quick filters=() selection=() options=() is_whole=true is_basic=false status=0 filter output=(cat)
    if [[ ${1:-} =~ ^(quick|full|slow)$ ]]; then tier=$1 && shift; fi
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
    if [ "$tier" = quick ] && [ ${#selection[@]} = 0 ]; then is_basic=true && selection=(--tests); fi
    if [[ ${selection[*]} == *--package=* ]]; then selection+=(--package=workspace-hack); else selection+=(--workspace); fi
    # Cargo builds the test programs of the full tier only if they are named.
    if [[ ${selection[*]} =~ --workspace|--package=(miraft-tests|simulation) && ! ${selection[*]} =~ --test|--lib ]]; then
        selection+=(--lib '--test=*')
    fi

    logs=$(mktemp -d)
    trap 'rm -rf "$logs"' EXIT
    export MIRAFT_SKIP_LOG="$logs/skips"
    touch "$MIRAFT_SKIP_LOG"
    prepare_tier "$tier" "$is_whole"
    if [ "${MIRAFT_SLOW_TESTS:-0}" != 0 ]; then
        options+=(--profile=slow --run-ignored=all)
    elif ! $is_basic && [[ ${options[*]} != *--run-ignored* ]]; then
        options+=(--run-ignored=all -E "$(full_filter)")
    fi
    build_tested_programs "$tier" "${selection[*]}"
    for filter in "${filters[@]}"; do
        tracked_cargo nextest list "${selection[@]}" --run-ignored=all "$filter" >"$logs/matches"
        [ -s "$logs/matches" ] || die "no test has \"$filter\" in its name; give a part of one"
    done

    if $is_whole && [ "$tier" != quick ]; then output=(lint_beside "$logs/lints"); fi
    # Each core has room for 12 units of the weights in .config/nextest.toml.
    NEXTEST_TEST_THREADS="${NEXTEST_TEST_THREADS:-$((12 * $(nproc)))}" \
        tracked_cargo nextest run --color=never --no-tests=fail "${selection[@]}" "${options[@]}" "${filters[@]}" 2>&1 |
        tee "$logs/tests" | "${output[@]}" || status=$?
    [ ! -e "$logs/lints" ] || { grep -vE '^ *(Checking|Compiling) ' "$logs/lints"; say "clippy has failed"; }
    grep -q '^ *Summary \[' "$logs/tests" || return "$status"
    if $is_basic; then
        cat <<'END'
./run test full adds the lints, more random rounds, the comparisons with Redis and Valkey, the simulation, and some 450
tests of the optimised program: with clients in other languages, a browser, containers, and faults of network and disk.
END
    elif [ "${MIRAFT_SLOW_TESTS:-0}" = 0 ] && { $is_whole || grep -q '^error: no tests to run' "$logs/tests"; }; then
        echo "Left to ./run test slow:" && slow_tests
    fi
    summarise "$logs/tests" "$MIRAFT_SKIP_LOG"
    return "$status"
}
