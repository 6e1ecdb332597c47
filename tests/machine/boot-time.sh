#!/usr/bin/env bash
# Measures the time from /init to PID 1's first unit in later boots of a disk, and the size of the image. The guest's
# clock counts one nanosecond for each instruction, so the load of the host matters little.
#
#   tests/machine/boot-time.sh [BOOTS]     the default is 3; LAB_BIN names prebuilt programs
set -uo pipefail

export APPLIANCE_KERNEL=${APPLIANCE_KERNEL:-linux-image-amd64}
# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"

first >/dev/null && appliance 1 >/dev/null || exit
echo "upgrade file: $(stat -c %s "$run/image.upgrade") bytes"
for ((boot = 1; boot <= ${1:-3}; boot++)); do
    inside sh -c 'initctl poweroff >/dev/null &' &&
        within "$generous" test -e "$run/node1/exit" &&
        appliance stop >/dev/null &&
        APPLIANCE_QEMU='-icount shift=0' appliance 1 >/dev/null || exit
    # Field 22 of stat is the start of a process, in hundredths of a second after the kernel's.
    # shellcheck disable=SC2016 # the guest's shell expands it
    started=$(inside sh -c 'cut -d " " -f 22 /proc/$(pidof logd)/stat')
    # The kernel logs the close of the watchdog, which is the end of /init's work.
    inside dmesg | tr -d '[]' | awk -v "started=$started" '
        / Run .init / { began = $1 }
        / virtio_blk / && !disk { disk = $1 }
        / mounted filesystem / { mounted = $1 }
        / watchdog did not stop/ { ended = $1 }
        END {
            printf "from /init to the first unit: %.2f s (to the disk %.2f, its mount %.2f, the configuration %.2f, PID 1 %.2f)\n",
                started / 100 - began, disk - began, mounted - disk, ended - mounted, started / 100 - ended
        }'
done
