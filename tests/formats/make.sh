#!/usr/bin/env bash
# make.sh PROGRAMS FORMAT/COMMIT: archives data directories of a build in that folder of tests/formats.
# PROGRAMS is the directory with the miraft program of that commit. Needs redis-cli.
set -euo pipefail
programs=$(realpath "$1")
archives="$(dirname "$(realpath "$0")")/$2"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$archives"

# each LAST TEXT: prints TEXT for every number from 0 to LAST, with & replaced by the number.
each() { seq 0 "$1" | sed "s/.*/$2/"; }
on_one_line() { tr '\n' ' '; }

# Prints the commands that write the data which one.json and three.json expect.
commands() {
    each 199 'SET str:& "value &"'
    echo 'SET int 42'
    echo "SET big $(printf 'x%.0s' $(seq 200000))"
    echo 'SET exp soon PXAT 4102444800000'
    echo "RPUSH list:long $(each 599 '"element &"' | on_one_line)"
    echo 'RPUSH list a b c'
    echo "SADD set:long $(each 599 '"member &"' | on_one_line)"
    echo 'SADD set x 1 y'
    echo 'SADD intset 1 2 3'
    seq 0 599 | awk '{ printf "ZADD zset:long %s \"member %d\"\n", $1 * 1.5, $1 }'
    echo 'ZADD zset 1 a 2.5 b'
    echo 'PEXPIREAT zset 4102444800000'
    echo "HSET hash:long $(each 599 '"field &" "value &"' | on_one_line)"
    echo 'HSET hash f v g w'
    echo 'HPEXPIREAT hash 4102444800000 FIELDS 1 f'
    echo 'XADD stream 1-1 a 1'
    echo 'XADD stream 2-1 b 2'
    echo 'XGROUP CREATE stream g 0'
    echo 'XREADGROUP GROUP g c1 COUNT 1 STREAMS stream >'
    echo "PFADD hll $(each 99 'e&' | on_one_line)"
    echo 'SETBIT bits 100 1'
    echo 'GEOADD geo 13.361389 38.115556 Palermo'
    echo "JSON.SET json $ '{\"a\":[1,2,{\"b\":null}],\"c\":\"d\"}'"
    echo 'SET other value'
    echo 'ACL SETUSER alice on >secret ~app:* +@read'
    echo "FUNCTION LOAD \"#!lua name=numbers\\nredis.register_function('twice', function(keys, args) return args[1] * 2 end)\""
    echo 'CONFIG SET notify-keyspace-events AKE'
    echo 'SELECT 3'
    echo 'SET "in database 3" yes'
}

# start NAME SIZE GROUPS FLAG…: starts a cluster, and sets `directory`, `pid` and `port`.
start() {
    directory="$work/$1"
    # Empty the output first, or the wait below could see the "ready" line of the previous cluster.
    : >"$work/said"
    local layout=(--meta "$2" --nodes "$2" --proxies "$2")
    [[ $1 != servers* ]] || layout=(--servers "$2")
    "$programs/miraft" dev --dir "$directory" --port 0 --plain-port 0 "${layout[@]}" \
        --groups "$3" "${@:4}" >"$work/said" &
    pid=$!
    until grep -q '^ready' "$work/said"; do kill -0 "$pid" && sleep 0.1; done
    port=$(sed -n 's/.*-p \([0-9]*\) (plain).*/\1/p' "$work/said")
    if [ "$2" = 3 ]; then
        "$programs/miraft" cluster namespaces add 'users*' --dir "$directory"
        redis-cli -p "$port" HSET users alice 1 bob 2 carol 3
    fi
}

fill() {
    if commands | redis-cli -p "$port" | grep -E '^(\(error\)|ERR|WRONG)'; then exit 1; fi
}

# keep NAME SIZE SIGNAL GROUPS
keep() {
    start "$1" "$2" "$4"
    fill
    kill "-$3" "$pid"
    wait "$pid" || [ "$3" = KILL ]
    rm -rf "$directory"/{logs,lock,cluster.json}
    tar -C "$work" -cJf "$archives/$1.tar.xz" "$1"
}

# Keeps an encrypted backup archive with its key. The namespace of three.json is in its copy, and the other data
# in its tails.
keep_backup() {
    mkdir "$work/backup"
    local recipient
    recipient=$("$programs/miraft" backup keygen "$work/backup/key" | grep -o 'age1[a-z0-9]\{50,\}' | head -n 1)
    start backed-up 3 3 --archive "$work/backup/archive" --archive-recipients "$recipient"
    "$programs/miraft" backup policy --moment-every 1s --dir "$directory"
    until compgen -G "$work/backup/archive/*/copies/*" >/dev/null; do sleep 0.1; done
    fill
    sleep 3
    kill "$pid"
    wait "$pid"
    tar -C "$work" -cJf "$archives/backup.tar.xz" backup
}

keep one 1 TERM 1
keep one-killed 1 KILL 1
keep three 3 TERM 3
keep three-killed 3 KILL 3
keep servers-killed 3 KILL 3
keep_backup
ls -l "$archives"
