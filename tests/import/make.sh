#!/usr/bin/env bash
# make.sh PROGRAMS NAME: has the redis-server in the directory PROGRAMS execute commands.txt and NAME.txt, if that
# exists, and keeps its RDB file as NAME.rdb. tests/tests/backup/import reads these files.
set -euo pipefail
programs=$(realpath "$1")
cd "$(dirname "$(realpath "$0")")"
work=$(mktemp -d)
"$programs/redis-server" --port 0 --unixsocket "$work/socket" --dir "$work" >/dev/null &
trap 'kill $!; wait; rm -rf "$work"' EXIT
until [ -S "$work/socket" ]; do sleep 0.1; done
if { cat commands.txt && { [ ! -e "$2.txt" ] || cat "$2.txt"; } && echo SAVE; } |
    "$programs/redis-cli" -s "$work/socket" | grep '^ERR'; then exit 1; fi
cp "$work/dump.rdb" "$2.rdb"
