#!/usr/bin/env bash
# Measures the time from the first power-on to a mesh, against the image of an earlier commit. Both clusters boot at once
# in QEMU, so they have the same share of the host. A busy guest's clock counts one nanosecond for each instruction, so
# the load of the host matters little. It needs root and the history.
#
#   tests/bench/power-on.sh [COMMIT [OPTION]]     the default is 0.1.0c; OPTION is for both builds, such as --k3s-tools
#
# BENCH_ROUNDS is 3, and BENCH_MACHINES is 2. BENCH_IMAGES names a directory that keeps the images for later runs.
# LAB_BIN and RELEASED_BIN name release programs of this checkout and of COMMIT; without them, cargo builds them.
set -uo pipefail

export APPLIANCE_KERNEL=${APPLIANCE_KERNEL:-linux-image-amd64}
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/../machine/machines.sh"
commit=${1:-0.1.0c} machines=${BENCH_MACHINES:-2} images=${BENCH_IMAGES:-$run}
# The date is later than that of the images, so no machine sets its clock.
power_on=2027-02-01T00:00:00
export APPLIANCE_QEMU="-icount shift=0 -rtc clock=vm,base=$power_on"

# This unit notes the uptime at each stage. The next tick of the hardware clock then tells when the kernel has started.
cat >"$run/stopwatch.toml" <<TOML
[unit.stopwatch]
exec = ["sh", "-c", '''
note() { read -r now _ </proc/uptime; times="\$times \$now"; }
note
until [ -e /run/cluster-os/peers.json ]; do sleep 0.1; done; note
until [ \$(grep -o '"verified": *true' /run/cluster-os/peers.json | wc -l) = $((machines - 1)) ]; do sleep 0.1; done; note
read -r first </sys/class/rtc/rtc0/since_epoch
while read -r tick </sys/class/rtc/rtc0/since_epoch; [ \$tick = \$first ]; do sleep 0.02; done; note
echo \$times \$tick >/run/stopwatch; exec sleep 86400''']
TOML

# `boot IMAGE` boots new machines, and prints the times of the one that has waited least for the others.
boot() {
    local k pid
    export APPLIANCE_RUN=$run/$1.run APPLIANCE_IMAGE=$images/$1
    mcopy -D o -i "$APPLIANCE_IMAGE@@513M" "$run/stopwatch.toml" ::units.d/ || return
    appliance "$machines" >"$run/$1.log" 2>&1 || return
    # Each machine gives one line: the CPU seconds of its QEMU, its uptime at four stages, and the tick of the hardware
    # clock. The last awk turns the uptimes into seconds since the power-on. The last uptime ($5) was noted at the tick
    # ($6), so their difference is the time at which the kernel started.
    for ((k = 1; k <= machines; k++)); do
        read -r pid _ <"$APPLIANCE_RUN/node$k/pid"
        # Fields 14 and 15 are the user and system time, in ticks of 10 ms.
        awk '{ printf "%s ", ($14 + $15) / 100 }' "/proc/$pid/stat"
        within "$generous" appliance exec "$k" grep -s . /run/stopwatch || exit
    done | awk -v "power_on=$(date -ud "$power_on" +%s)" '{ kernel = $6 - power_on - $5
        printf "%.2f\t%.2f\t%.2f\t%.2f\t%.0f\n", kernel, kernel + $2, kernel + $3, kernel + $4, $1 }' | sort -nk 4 | sed -n 1p
}
# `median IMAGE COLUMN` prints the median of the rounds.
median() { cut -f "$2" "$run/$1.times" | sort -n | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'; }

[ -e "$images/$commit" ] || { build_released "$commit" "${@:2}" && mv "$run/image" "$images/$commit"; } >&2 || exit
[ -e "$images/current" ] || { first "${@:2}" && mv "$run/image" "$images/current"; } >&2 || exit
echo "seconds from power-on to each stage, and the CPU seconds of one QEMU"
printf 'round\timage\tkernel\tunits\tagent\tmesh\tCPU\n'
for round in $(seq "${BENCH_ROUNDS:-3}"); do
    boot "$commit" >>"$run/$commit.times" &
    if ! (boot current >>"$run/current.times") || ! wait $!; then
        tail "$run"/*.log >&2
        exit 1
    fi
    for image in "$commit" current; do
        APPLIANCE_RUN=$run/$image.run appliance stop >/dev/null
        printf '%s\t%s\t%s\n' "$round" "$image" "$(tail -n 1 "$run/$image.times")"
    done
    rm -r "$run"/*.run
done
for image in "$commit" current; do
    printf 'median\t%s\t%s\n' "$image" "$(for column in {1..5}; do median "$image" "$column"; done | paste -s)"
done
