# shellcheck shell=bash
# Finds what would make a long build useless, before it begins.
: "${target:?build.sh must be loaded first}"

# need_space GIGABYTES DIRECTORY: ends the run unless this directory of the target directory can grow to that size.
need_space() {
    local free used=0
    free=$(df --output=avail --block-size=GB "$target" | tail -n 1 | tr -dc 0-9)
    [ "$free" -lt "$1" ] || return 0
    [ ! -d "$2" ] || used=$(du --summarize --block-size=GB "$2" | cut -f 1 | tr -dc 0-9)
    [ $((free + used)) -ge "$1" ] ||
        die "this build needs $(($1 - used)) GB in $target, and only $free GB are free:" \
            "make room, or set CARGO_TARGET_DIR to a directory on another disk"
}

# is_taken PORT: succeeds if a program listens on that port of 127.0.0.1 or of all addresses.
is_taken() { grep -qsE "^ *[0-9]+: (0100007F|0+):$(printf %04X "$1") 0+:0000 0A" /proc/net/tcp /proc/net/tcp6; }

# need_dev_ports ARGUMENT…: ends the run if a port is taken that `miraft dev` would give to clients. The ports that a data
# directory remembers, and those of other addresses, are left to the program.
need_dev_ports() {
    local -A given=()
    local word option=none count first port entry
    for word; do
        case "$word" in
            -h | --help | --bind | --bind=*) return ;;
            --*=*) given[${word%%=*}]=${word#*=} ;;
            --*) option=$word ;;
            *) given[$option]=$word ;;
        esac
    done
    count=${given[--servers]:-${given[--proxies]:-3}}
    for entry in --port:7000 --plain-port:7100; do
        option=${entry%:*}
        first=${given[$option]:-}
        [ -e "${given[--dir]:-miraft-data}/layout.json" ] || first=${first:-${entry#*:}}
        [[ $first =~ ^[1-9][0-9]{0,4}$ && $count =~ ^[1-9][0-9]?$ ]] || continue
        for ((port = first; port < first + count; port++)); do
            ! is_taken "$port" ||
                die "port $port is taken: stop the program that listens there, or add $option 0 to pick free ports"
        done
    done
}
