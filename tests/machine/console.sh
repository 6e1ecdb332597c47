#!/usr/bin/env bash
# Boots a machine with a screen, in QEMU with UEFI firmware. Checks the page and the login on that screen, the commands
# that shut down, a device that is plugged in later, the kernel's log, a NoCloud volume, the clock, and the guest
# agent. The machine then gets a new identity, which reboots it, and is switched off by its power button.
#
#   tests/machine/console.sh           LAB_BIN names prebuilt programs; without it, cargo builds release ones
#
# Prints `ok NAME`, `not ok NAME: why` or `skipped NAME: why` for each check, and the totals as the last line.
set -uo pipefail

# shellcheck source=tests/machine/machines.sh
. "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
# shellcheck source=tests/machine/time.sh
. "$repo/tests/machine/time.sh"
# shellcheck source=tests/machine/guest-agent.sh
. "$repo/tests/machine/guest-agent.sh"

screen() { inside cat /dev/vcs1; }
on_screen() { [[ $(screen) == *"$1"* ]]; }
# `displays TEXT` waits until the screen shows TEXT.
displays() {
    within "$generous" on_screen "$1" || because "the screen does not say \"$1\", but: $(screen | tr -s ' ')"
}

host_key() { inside dropbearkey -y -f /var/lib/cluster-os/ssh_host_key | sed -n 's/^Fingerprint: //p'; }
# Prints the lines of the kernel's log that contain $1.
kernel_lines() { inside grep -F -e "$1" /var/log/cluster-os/kernel-events.log; }
is_logged() { kernel_lines "$1" >/dev/null; }

start() {
    local key
    mkfifo "$run"/monitor.{in,out} || return
    key=$(dropbearkey -t ed25519 -f "$run/key" | grep '^ssh-') || return
    printf '#cloud-config\nssh_authorized_keys: [%s]\n' "$key" >"$run/user-data"
    printf 'version: 2\nethernets:\n  ens3: {dhcp4: true, routes: [{to: 10.7.0.0/16}]}\n' >"$run/network-config"
    mformat -C -i "$run/cidata" -v CIDATA -T 4096 :: || return
    mcopy -i "$run/cidata" "$run"/{user-data,network-config} :: || return
    local devices="-device VGA,romfile= -device pcie-root-port,id=spare -drive if=virtio,format=raw,file=$run/cidata"
    APPLIANCE_QEMU="-monitor pipe:$run/monitor $devices $agent_devices" appliance 1
}
nocloud() {
    inside test -s /root/.ssh/authorized_keys || because "the volume's SSH key has no login" || return
    within "$generous" node1_has_route 10.7.0.0/16 ||
        because "the volume's route is missing: $(inside ip route)"
}
guest_agent() { agent_answers 10.99.0.1 && agent_freezes; }

page() {
    displays 'node1 is healthy' || return
    displays 'eth0       10.99.0.1/24' || return
    displays 'host key SHA256:' || return
    displays "$(host_key)" || return
    within "$generous" shows '| node1 is healthy' || because "the page is not in the log" || return

    # A problem in the status document reaches the screen and the check.
    # shellcheck disable=SC2016 # the guest's shell expands it
    inside sh -c 'cd /run/appliance &&
        cp status.json saved &&
        echo "$1" >new &&
        mv new status.json' sh \
        '{"problems": [{"subsystem": "login", "severity": "error", "text": "a planted problem"}]}' || return
    displays 'node1 is NOT healthy' || return
    displays 'wrong      a planted problem' || return
    [[ $(inside node-agent status --check) == *'not healthy: a planted problem'* ]] ||
        because "the check misses it" || return

    inside mv /run/appliance/saved /run/appliance/status.json || return
    displays 'node1 is healthy' || return

    # The pattern begins with the `m` that ends a colour sequence, so it does not match the uncoloured page in the log.
    types ''
    within "$generous" shows 'mnode1 is healthy' || because "the serial port does not answer Enter"
}
# The file that allows a login appears while the unit runs. Its hash matches no password.
login() {
    local before
    before=$(inside systemctl show --property MainPID screen) || return
    monitor 'sendkey ctrl-c' || return
    inside sh -c 'echo "root:*:20000::::::" >/etc/shadow' || return
    displays 'Press Enter' || return
    monitor 'sendkey ret' || return
    displays 'node1 login:' || return
    inside sh -c 'rm /etc/shadow; killall getty' &&
        within "$generous" has_no_login ||
        because "the page does not return" || return
    [ "$(inside systemctl show --property MainPID screen)" = "$before" ] || because "the unit screen has restarted"
}

has_no_login() {
    on_screen 'node1 is healthy' || return
    ! on_screen 'login:' || return
    ! on_screen 'Press Enter'
}

# `signals COMMAND NUMBER` checks that COMMAND, typed in a shell, sends that signal to PID 1. A shell in a new pid
# namespace stands in for PID 1.
signals() {
    local said
    said=$(inside unshare -p -f sh -c "trap 'echo got $2' $2; $1; true") || true
    [ "$said" = "got $2" ] || because "'$1' does not send signal $2: $said"
}
commands() {
    signals reboot 39 || return
    signals 'shutdown -r now' 39 || return
    signals poweroff 38 || return
    signals 'shutdown -h now' 38 || return
    signals halt 37 || return
    # No applet of busybox may shadow a program.
    # shellcheck disable=SC2016 # the guest's shell expands it
    inside sh -c 'for name in $(busybox --list); do
        case $(type "$name") in "$name is $name") echo "$name is an applet"; exit 1 ;; esac; done' || return
    inside sh -c 'truncate -s 8M /run/image &&
        mke2fs -q -t ext4 /run/image &&
        rm /run/image'
}

# `shell_prints TEXT COMMAND` checks that the shell command prints TEXT on the machine.
shell_prints() {
    local said
    said=$(inside sh -c "$2 2>&1") || true
    [[ $said == *"$1"* ]] || because "'$2' prints: $said"
}
tools() {
    shell_prints 'Virtio' lspci || return
    shell_prints 'driver: virtio_net' 'ethtool -i eth0' || return
    shell_prints smartmontools 'smartctl --version' || return
    shell_prints 'Usage: crontab' 'busybox crontab --help' || return
    shell_prints 'Usage: telnetd' 'busybox telnetd --help' || return
    shell_prints 111/tcp 'grep ^sunrpc /etc/services' || return
    shell_prints 10.99.0.254 'ping -c 1 10.99.0.254 >/dev/null; ipneigh'
}

trim() {
    inside initctl start ssd-trim &&
        within "$generous" shell_prints 'trimmed on /dev/dm-0' 'initctl logs ssd-trim'
}

has_driver() { inside test -e /sys/module/virtio_scsi; }
hotplug() {
    ! has_driver || because "the driver is loaded without its device" || return
    monitor 'device_add virtio-scsi-pci,bus=spare'
    within "$generous" has_driver || because "the driver is not loaded: $(inside dmesg | tail -n 5)"
}

# `log_by_kernel TEXT` has the kernel log TEXT, and waits until it is in the unit's log.
log_by_kernel() {
    inside sh -c "echo '$1' >/dev/kmsg" &&
        { within "$generous" is_logged "$1" || because "\"$1\" is not logged"; }
}

kernel_log() {
    log_by_kernel 'first note' || return
    log_by_kernel 'second note' || return
    inside initctl restart kernel-events --wait || return
    log_by_kernel 'third note' || return
    [ "$(kernel_lines 'first note' | wc -l)" = 1 ] || because "a restart repeats lines: $(kernel_lines note)"
}

new_identity() {
    local before key
    before=$(inside node-agent info | grep '^node id') || return
    key=$(host_key) || return
    # The command runs in the background, since the shell of a machine that reboots never answers.
    inside sh -c 'node-agent new-identity >/var/said 2>&1 &'
    within "$generous" has_started 2 || because "the machine does not reboot: $(inside cat /var/said)" || return
    within "$generous" is_node1_healthy || because "the new node is not healthy: $(is_node1_healthy)" || return
    [[ $(inside node-agent info) != *"$before"* ]] || because "it has kept its identity" || return
    displays 'host key SHA256:' &&
        [ "$(host_key)" != "$key" ] ||
        because "it has kept its SSH host key" || return
    inside sh -c 'cd /var/lib/cluster-os/copied-* && test -s identity.json && test -s ssh_host_key' ||
        because "the old files are lost"
}
has_both_boots() { [ "$(kernel_lines '] Linux version' | wc -l)" = 2 ]; }
kept() {
    within "$generous" has_both_boots || because "the log has: $(kernel_lines '] Linux version')" || return
    is_logged 'third note' || because "the last line of the first boot is lost"
}

# `pause AHEAD` stops the machine for PAUSE_SECONDS. Its clock must again get AHEAD seconds ahead of the host's.
pause() {
    monitor stop || return
    sleep "${PAUSE_SECONDS:-20}" || return
    monitor cont || return
    gets_ahead "$1"
}

time_of_the_host() {
    local ahead=7200
    ask_guest_agent set-time '.error.desc | contains("before this program was built")' '"time":1' || return
    ask_guest_agent set-time '.return == {}' "\"time\":$((EPOCHSECONDS + ahead))000000000" || return
    # The reply is in nanoseconds, and must be within ten minutes of the time that was set.
    ask_guest_agent get-time ".return / 1e9 - now - $ahead | fabs < 600" || return
    # Without an argument, the time comes from the hardware clock, which the request above has set.
    inside date -s "@$EPOCHSECONDS" || return
    ask_guest_agent set-time '.return == {}' || return
    ask_guest_agent get-time ".return / 1e9 - now - $ahead | fabs < 600"
}
# The time server is this many seconds ahead of the host: four years, so that its date is past 2030.
years=$((4 * 365 * 86400))
time_of_a_server() {
    set_server_ahead "$years"
    serve_time &
    apply_network '{ntp: 10.99.0.254}' || return
    gets_ahead "$years"
}
# To the machine, this looks like a pause that has also stopped its hardware clock.
server_jumps() { set_server_ahead $((years + 7200)) && gets_ahead $((years + 7200)); }

has_button() { inside sh -c 'ls -l /proc/[0-9]*/fd | grep -q /dev/input/event'; }
button() {
    within "$generous" has_button || because "no process reads the button" || return
    monitor system_powerdown
    within "$generous" test -e "$run/node1/exit" || because "the machine stays on" || return
    [[ $(<"$run/node1/console.log") == *'the power button was pressed'*'gossip is down'*'Power down'* ]] ||
        because "it does not shut down in order: $(tail -n 5 "$run/node1/console.log")"
}

check disk first
step start start
if [ "$failed" = 0 ]; then
    check grub-says-that-it-loads shows 'Loading ClusterOS'
    check the-page page
    check a-nocloud-volume nocloud
    check the-guest-agent guest_agent
    check a-login-on-the-screen login
    check commands-that-shut-down commands
    check tools tools
    check the-disk-is-trimmed trim
    check a-device-that-comes-later hotplug
    check the-kernel-log kernel_log
    check a-pause-without-a-time-server pause 0
    check a-new-identity new_identity
    check the-kernel-log-is-kept kept
    check the-host-sets-the-time time_of_the_host
    check a-time-server-after-2030 time_of_a_server
    check the-clock-is-stepped-again server_jumps
    check a-pause-with-a-time-server pause $((years + 7200))
    check the-power-button button
fi
summary
