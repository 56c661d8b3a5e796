# shellcheck shell=bash
# Checks formatting, lints, types, licences and workflows, and builds the manual.
: "${cache:?install.sh must be loaded first}" "${target:?build.sh must be loaded first}"

# skip_check NAME REASON: reports a check that cannot run on this machine, as a test reports its skip.
skip_check() {
    [ "${MIRAFT_SKIPS:-}" != fail ] || die "the check of $1 would be skipped, which MIRAFT_SKIPS=fail forbids: $2"
    say "the check of $1 is skipped: $2"
    printf 'check of %s\t%s\n' "$1" "$2" >>"${MIRAFT_SKIP_LOG:-/dev/null}"
}

# Prints the scripts whose name matches the pattern NAME or whose first line matches SHEBANG, except the exempt ones.
scripts() {
    local name="$1" shebang="$2"
    {
        find . -name .git -prune -o -type f -name "$name" -print
        find . -name .git -prune -o -type f ! -name '*.*' -exec awk "/$shebang/ { print FILENAME } { nextfile }" {} +
    } | sed 's|^\./||' | sort | grep -vxFf tests/lint/exempt.txt
}

# Lints the Python and shell files, and checks the types of the Python that is not a test.
check_scripts() {
    local venv="$cache/lint" python shell typed
    make_venv lint tests/lint/requirements.txt || { skip_check scripts "Python's linters cannot be installed" && return; }
    mapfile -t python < <(scripts '*.py' '^#!.*python')
    mapfile -t shell < <(scripts '*.sh' '^#!.*sh$')
    mapfile -t typed < <(printf '%s\n' "${python[@]}" | grep -vE '^(tests/(clients|python)|deploy/tests)/')
    "$venv/bin/ruff" check --no-cache "${python[@]}"
    "$venv/bin/mypy" --strict --cache-dir "$venv/cache" "${typed[@]}"
    "$venv/bin/shellcheck" --external-sources --source-path SCRIPTDIR "${shell[@]}"
}

mdbook_version=0.5.2

# Builds the manual, which also checks its table of contents and its links. Prints the path of its first page.
build_manual() {
    need_python
    need_rust_tool mdbook "$mdbook_version"
    python3 -B docs/book/build.py "${1:-$target/manual}"
}

check_format() {
    need_lint_tools
    cargo fmt --all --check
}

# lint_rust [COMMAND…]: runs clippy, under a command such as `nice` if one is given.
lint_rust() {
    # Clippy would otherwise go on watching the clippy.toml of the checkout in which it last ran.
    local -x CLIPPY_CONF_DIR=$PWD
    # Cargo leaves the test programs of the full tier out of "all targets".
    "$@" cargo clippy --workspace --all-targets -- -D warnings && "$@" cargo clippy --workspace --test '*' -- -D warnings
}

# Checks the scripts, the workflows and the manual.
check_other_files() {
    check_scripts
    if has actionlint || find_tool actionlint 1.7.12; then
        actionlint .github/workflows/*.yml
    else
        skip_check workflows "actionlint is missing, and only micromamba installs it"
    fi
    if find_tool mdbook "$mdbook_version" || has mdbook; then
        build_manual "$target/manual" >/dev/null
    else
        skip_check "the manual" "mdbook is missing; ./run docs installs it"
    fi
}

# Checks the dependencies against deny.toml and the public security advisories, which it downloads.
audit() {
    need_rust_tool cargo-deny 0.19.0
    cargo deny check "$@"
}
