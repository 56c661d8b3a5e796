#!/usr/bin/env bash
# Prints the licence of Miraft, then the libraries that its programs are built from, with the texts of their licences.
# An argument replaces the path at which Debian has the Apache License.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
export LC_ALL=C

cat <<END
Miraft is under the Apache License 2.0: ${1:-/usr/share/common-licenses/Apache-2.0}

Its programs are built from these libraries. The texts of their licences follow.

END

# One "NAME-VERSION: LICENCE" line per library. Libraries with a path are Miraft's own crates.
libraries=$(cargo tree --locked --offline --package miraft-cli --edges normal,build --prefix none --format '{p}: {l}' |
    sed -n '/ (\//d; s/ (\*)$//; s/ (proc-macro)//; s/^\([^ ]*\) v/\1-/p' | sort -u)
echo "$libraries"

sources=()
while IFS= read -r library; do
    sources+=("${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"${library%%: *}")
done <<<"$libraries"

# Many libraries share a licence text, which is printed once. Debian already ships the Apache License.
declare -A users files
while read -r sum file; do
    # A COPYING file next to a LICENSE file is the GPL, offered as an alternative.
    [[ $file != */COPYING ]] || ! compgen -G "${file%COPYING}LICENSE*" >/dev/null || continue
    library=${file#*/registry/src/*/}
    users[$sum]+=" ${library%%/*}"
    files[$sum]=$file
done < <(find "${sources[@]}" -maxdepth 2 -type f \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) \
    ! -iname '*apache*' -exec sha256sum {} + | sort -k 2)
wait $! # and fail if a library is not there

for sum in $(printf '%s\n' "${!files[@]}" | sort); do
    printf '\n==== %s\n\n' "${users[$sum]# }"
    cat "${files[$sum]}"
done
