#!/usr/bin/env bash
# Tests the init under qemu-user, as in an image for another processor: a part of the suite `ns`, and some checks of
# tests/init/supervisor/run.sh. It needs root, and Linux 6.7 for a binfmt_misc of its own.
#
#   LAB_BIN=DIR tests/init/ns/emulated.sh [TAG...]     DIR has the programs for amd64 or arm64; the default tag is `emulated`
#
# The kernel hands only our programs to QEMU, also at a re-exec. It knows them by a mark in the padding of the ELF header.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
mark=EMULATE mark_offset=9

if [ "${1:-}" = --inside ]; then
    mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    echo ":clusteros:M:$mark_offset:$mark::$2:PF" >/proc/sys/fs/binfmt_misc/register

    status=0
    RELEASED=$LAB_BIN/clusteros-init tests/suite.sh ns "${@:3}" || status=1
    RELEASED=$LAB_BIN/clusteros-wrap tests/suite.sh ns command::pid_1_exits stop_signals::a_server || status=1
    CHECKS=${CHECKS:-@(fatal|crontab_and_procfile|odd_scripts)} tests/init/supervisor/run.sh || status=1
    exit $status
fi

# The field e_machine of the ELF header. 183 is arm64.
case $(od -An -tu1 -j18 -N1 "${LAB_BIN:?name the directory of the programs}/clusteros-init" | tr -d ' ') in
183) emulator=$(command -v qemu-aarch64) ;;
*) emulator=$(command -v qemu-x86_64) ;;
esac

marked=$(mktemp -d -p /var/tmp)
chmod 755 "$marked"
for name in clusteros-init clusteros-wrap logd initctl; do
    install "$LAB_BIN/$name" "$marked/"
    printf %s $mark | dd of="$marked/$name" bs=1 seek=$mark_offset conv=notrunc status=none
done

# Only a process outside of a user namespace can map all users into it.
coproc HOLDER { exec unshare --user sh -c 'echo; read -r _'; }
trap 'rm -r "$marked"' EXIT
read -r <&"${HOLDER[0]}"
for map in uid_map gid_map; do echo '0 0 4294967295' >"/proc/$HOLDER_PID/$map"; done

# The nodes bind /tmp, which a user namespace may not do if it has inherited mounts below it.
LAB_BIN=$marked unshare --mount sh -c 'mount --bind /tmp /tmp && exec "$@"' sh \
    nsenter --target "$HOLDER_PID" --user unshare --mount tests/init/ns/emulated.sh --inside "$emulator" "${@:-emulated}"
