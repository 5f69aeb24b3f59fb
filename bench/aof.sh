#!/usr/bin/env bash
# Compares two servers with an AOF: SETs a second, processor time and file bytes for each SET.
# Usage: bench/aof.sh OLD-SERVER NEW-SERVER [ROUNDS]. The runs alternate, and medians are printed.
set -euo pipefail
port=7399
rounds=${3:-7}
export REDISCLI_AUTH=bench

# Prints the three figures of one run.
run() {
    local server=$1 policy=$2 clients=$3 pipeline=$4 count=$5 dir pid rate ticks
    dir=$(mktemp -d)
    "$server" --bind 127.0.0.1 --port $port --dir "$dir" --requirepass bench --appendonly yes \
        --appendfsync "$policy" --auto-aof-rewrite-percentage 0 >/dev/null &
    pid=$!
    until redis-cli -p $port PING >/dev/null 2>&1; do kill -0 $pid; sleep 0.05; done
    rate=$(redis-benchmark -p $port -a bench -t set -d 64 -r 100000 -c "$clients" -P "$pipeline" \
        -n "$count" --csv | tail -1 | cut -d'"' -f4)
    ticks=$(awk '{print $14 + $15}' /proc/$pid/stat)
    redis-cli -p $port SHUTDOWN NOSAVE
    wait $pid
    stat -c %s "$dir"/appendonlydir/*.incr.aof | awk "{print $rate, $ticks * 10000 / $count, \$1 / $count}"
    rm -r "$dir"
}

median() { cut -d' ' -f"$1" | sort -g | sed -n "$(((rounds + 1) / 2))p"; }

echo '| policy, clients, pipeline | SET/s, old | new | µs of CPU, old | new | bytes, old | new |'
echo '|---|---|---|---|---|---|---|'
for load in 'everysec 50 16 1500000' 'everysec 50 1 200000' 'everysec 1 1 40000' \
    'always 50 16 600000' 'always 50 1 80000' 'always 1 1 5000'; do
    old=()
    new=()
    for _ in $(seq "$rounds"); do
        old+=("$(run "$1" $load)")
        new+=("$(run "$2" $load)")
    done
    printf '| %s |' "${load% *}"
    for figure in 1 2 3; do
        printf ' %s |' "$(printf '%s\n' "${old[@]}" | median $figure)" "$(printf '%s\n' "${new[@]}" | median $figure)"
    done
    echo
done
