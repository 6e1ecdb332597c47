#!/usr/bin/env bash
# Runs PID 1 under gVisor, with daemons, a job and the requests of initctl. It needs root, python3, procps, and gVisor's
# runsc, which Debian 13 has as a package. The sandbox has no network, and its changes to files stay in memory.
#
#   LAB_BIN=DIR tests/init/gvisor.sh     DIR holds the built programs; RUNSC names a runsc that is not in PATH
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$repo/tests/kit/network.sh"

initctl_shows_up() { initctl status "$1" --json | grep "\"name\": *\"$1\".*\"state\": *\"up\""; }
# `has_copies SECONDS COUNT` succeeds if exactly COUNT processes run `sleep SECONDS`.
has_copies() { [ "$(pgrep -fc "^sleep $1\$")" = "$2" ]; }
# `unit_log_has UNIT PATTERN [COUNT]` succeeds if the unit's log has at least COUNT such lines.
unit_log_has() { [ "$(initctl logs -n all "$1" | grep -c "$2")" -ge "${3:-1}" ]; }

# `supervised UNIT SECONDS` checks a unit whose main process is `sleep SECONDS`.
supervised() {
    local pid
    within "$generous" initctl_shows_up "$1" || return
    within "$generous" unit_log_has init "$1 goes on as" || return
    within "$generous" has_copies "$2" 1 || return
    pid=$(pgrep -f "^sleep $2\$") || return
    kill -9 "$pid" || return
    within "$generous" unit_log_has init "$1 is up" 2 || return
    within "$generous" has_copies "$2" 1 || return
    initctl stop "$1" --wait || return
    has_copies "$2" 0
}
replaced() {
    within "$generous" initctl_shows_up replaced || return
    initctl reload replaced || return
    within "$generous" unit_log_has init 'has replaced its main process'
}
job() { within "$generous" unit_log_has job saved 3 && ! unit_log_has init 'keep up jobd'; }
has_got_sigterm() { [ -n "${is_stopped:-}" ]; }
shut_down() { initctl shutdown && within "$generous" has_got_sigterm; }

if [ "${1:-}" = inside ]; then
    check job job
    check dev-stdout within "$generous" unit_log_has user 'as a user'
    check ready-from-a-thread within "$generous" initctl_shows_up threads
    check restart initctl restart threads --wait
    check reexec initctl reexec
    check pid-file supervised daemon 1001
    check no-pid-file supervised guessed 1002
    check foreground supervised foreground 1003
    check mainpid supervised named 1004
    check pid-file-again replaced
    trap 'is_stopped=yes' TERM
    check shutdown shut_down
    summary
    exit
fi

bin=$(readlink -f "${LAB_BIN:?it must name the directory of the programs}")
trap 'rm -rf "$checks"' EXIT
cat >"$checks/service.py" <<'PY'
import os, signal, socket, sys, threading, time

def notify(text):
    init = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    init.connect(os.environ["NOTIFY_SOCKET"])
    # PID 1 has to get past an empty message, and one with a descriptor.
    init.send(b"")
    socket.send_fds(init, [b"BARRIER=1"], [0])
    init.send(text.encode())

def detach(*_):
    if os.fork():
        os._exit(0)
    os.setsid()
    with open("/run/replaced.pid", "w") as file:
        print(os.getpid(), file=file)

if sys.argv[1] == "threads":
    threading.Thread(target=lambda: (notify("READY=1"), time.sleep(1000))).start()
elif sys.argv[1] == "named":
    notify(f"MAINPID={os.spawnlp(os.P_NOWAIT, 'sleep', 'sleep', '1004')}\nREADY=1")
    os.wait()
else:
    signal.signal(signal.SIGUSR2, detach)
    detach()
time.sleep(1000)
PY
cat >"$checks/units.toml" <<TOML
[unit]
job = { type = "oneshot", exec = ["echo", "saved"], schedule = "every 2s" }
user = { exec = ["sh", "-c", "echo as a user >/dev/stdout; exec sleep 1000"], user = "nobody" }
daemon = { exec = ["setsid", "-w", "sh", "-c", "sleep 1001 & echo \$! >/run/d.pid"], pid-file = "/run/d.pid" }
guessed = { exec = ["setsid", "-f", "sleep", "1002"] }
foreground = { exec = ["sh", "-c", "echo \$\$ >/run/f.pid; exec sleep 1003"], pid-file = "/run/f.pid" }
threads = { exec = ["python3", "$checks/service.py", "threads"], ready = "notify" }
named = { exec = ["python3", "$checks/service.py", "named"], ready = "notify" }
replaced = { exec = ["python3", "$checks/service.py", "replaced"], pid-file = "/run/replaced.pid", reload-signal = "USR2" }
TOML
PATH=$bin:/usr/bin:/bin:$PATH "${own_network[@]}" "${RUNSC:-runsc}" --root "$checks/state" --network=none --ignore-cgroups 'do' \
    "$bin/clusteros-init" --units "$checks/units.toml" --budget 1m -- "$repo/tests/init/gvisor.sh" inside 2>&1 |
    tee "$checks/out"
grep -q ' passed, 0 failed' "$checks/out"
