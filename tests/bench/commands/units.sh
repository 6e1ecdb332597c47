#!/usr/bin/env bash
# Times initctl below a real PID 1. Each unit needs the one with a tenth of its number, and ten of them have logs.
set -euo pipefail
here=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
# shellcheck source=tests/kit/network.sh
. "$here/../../kit/network.sh"
PATH=$(readlink -f "$LAB_BIN"):$PATH
if [ "${1:-}" != inside ]; then exec "${isolated[@]}" "$0" inside; fi
# shellcheck source=tests/kit/limits.sh
. "$here/../../kit/limits.sh"
# shellcheck source=tests/bench/commands/measure.sh
. "$here/measure.sh"

mount -t tmpfs none /run
mount -t tmpfs none /var/log
mkdir /var/log/cluster-os

write_table() {
    local k
    for k in $(seq "$(scaled 10 1000)"); do
        printf '[unit.u%d]\nexec = ["sleep", "86400"]\nlog = { size = "1G" }\n' "$k"
        [ "$k" -lt 10 ] || printf 'needs = ["u%d"]\n' $((k / 10))
    done >/run/units.toml
}

# The lines have 100 bytes, and span the last day.
write_logs() {
    local k
    awk -v lines="$(scaled 10000 1000000)" -v now="$EPOCHSECONDS" 'BEGIN {
        for (line = 0; line < lines; line++) {
            second = int(now - 86400 + line * 86400 / lines)
            if (second != last) stamp = strftime("%Y-%m-%dT%H:%M:%S", last = second, 1)
            printf "%s.000Z GET /photos/%07d.jpg 200 from 192.168.1.32 by Mozilla/5.0 (X11; Linux)\n", stamp, line
        } }' >/var/log/cluster-os/u1.log
    for k in {2..10}; do cp /var/log/cluster-os/u{1,"$k"}.log; done
}

write_table
write_logs
unshare --pid --fork --kill-child --mount-proc clusteros-init --units /run/units.toml >/run/console 2>&1 {samples}>&- &
container=$!
until init=$(pgrep -P "$container") && nsenter -t "$init" -p -m initctl status >/dev/null 2>&1; do
    if [ "$SECONDS" -ge "$generous" ] || ! kill -0 "$container"; then cat /run/console && exit 1; fi
    sleep 0.1
done
initctl() { nsenter -t "$init" -p -m initctl "$@"; }

typed initctl status
typed initctl status --json
typed initctl status u1
typed initctl list
typed initctl graph
typed initctl boot-chart
typed initctl metrics
typed initctl logs
typed initctl logs u1
typed initctl logs --since 10m
typed initctl logs u1 --lines all
typed initctl logs --lines all
typed initctl logs u1 --previous
typed initctl kill --signal CONT 'u*'
typed initctl restart u10 --wait
typed initctl stop 'u*' --wait
typed initctl start 'u*' --wait
typed initctl reload
typed initctl reexec
typed initctl shutdown
measure 'the shutdown' tail --pid="$init" --sleep-interval=0.01 -f /dev/null
