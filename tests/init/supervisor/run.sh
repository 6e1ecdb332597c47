#!/usr/bin/env bash
# Tests `initctl run`, `supervisord` and `supervisorctl` with a real init, each check in its own namespaces. It needs root.
#
#   LAB_BIN=DIR tests/init/supervisor/run.sh
#   LAB_BIN=DIR tests/init/supervisor/run.sh --clients    tests Debian's supervisorctl and superlance's memmon against us
#   tests/init/supervisor/run.sh --record      writes session.txt with the real Supervisor, which must be in PATH
#
# Prints `ok NAME` or `not ok NAME: why` for each check, and the totals as the last line.
set -uo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/kit/check.sh
. "$here/../../kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$here/../../kit/network.sh"

# `transcribe LINE...` prints each command of supervisorctl, its output without pids and times, and its exit code.
transcribe() {
    local line words code
    for line; do
        echo "\$ $line"
        read -ra words <<<"$line"
        code=0
        supervisorctl "${words[@]}" >said 2>/dev/null || code=$?
        sed -E 's/pid [0-9]+, uptime 0:[0-9]{2}:[0-9]{2}$/pid PID, uptime TIME/; s/^[1-9][0-9]*$/PID/
            s/[A-Z][a-z]{2} [0-9]{2} [0-9]{2}:[0-9]{2} [AP]M$/DATE/' said
        echo "exit $code"
    done
}
# `output_matches PATTERN COMMAND...` succeeds if the output of COMMAND matches, whatever its status.
output_matches() {
    local output
    output=$("${@:2}" 2>&1 || true)
    grep -q "$1" <<<"$output" || because "${*:2}: $output" >&2
}
# The waits of 30 s are shorter than the `startsecs`, `stopwaitsecs` and sleeps of the programs. So no check passes
# merely because one of those has run out.
await_state() { within 30 output_matches " $2 " supervisorctl status "$1"; }
await_line() { within 30 grep -qs "$2" "$1" || because "$1 lacks $2" >&2; }
unit_pid() { initctl status | awk -v unit="$1" '$1 == unit { print $3 }'; }
children() { xargs -rn 1 <"/proc/$1/task/$1/children"; }

session() {
    cp "$here/supervisord.conf" .
    export GREETING=hello
    supervisord 2>/dev/null
    # An update must use the environment of supervisord.
    GREETING=other

    for name in web worker:worker_0{0,1}; do await_state "$name" RUNNING; done
    await_state Once EXITED
    await_line /var/log/web.err trouble
    within 30 output_matches 'I am' supervisorctl tail worker:worker_01
    transcribe status '-c supervisord.conf status web worker:*' 'status worker' 'status no:* Once' pid 'pid web broken' 'pid no' 'pid all' \
        'start web' 'start no' 'start no:*' 'stop broken' 'stop no:' 'signal hup web' 'signal NO web' 'signal 1 broken'

    await_line /var/log/web.out hangup
    transcribe 'tail web' 'tail -4 web stderr' 'tail worker:worker_01' 'tail no' 'tail web other' 'signal CONT all' 'stop web' 'status web' \
        'restart web' 'restart worker:worker_00' 'start broken'
    await_state broken FATAL
    transcribe 'status broken' 'start missing' 'start text' reread

    printf '[program:new]\ncommand=sleep 1000\nstartsecs=0\n[program:worker]\nnumprocs=1\n' >more.ini
    local before
    before=$(supervisorctl pid web)
    transcribe reread 'update new no' reread update
    await_state new RUNNING
    await_state worker:worker_00 RUNNING
    transcribe 'status new worker:' 'restart worker:*'

    rm more.ini
    transcribe update
    [ "$(supervisorctl pid web)" = "$before" ]

    transcribe avail 'remove web' 'remove Once no' 'add Once web no' 'clear web' 'tail web'
    transcribe shutdown
}
their_session() {
    ln -sf /usr/bin/supervisorctl /run/bin/
    session
}
same_session() { "$0" --isolated "$1" | diff "$here/session.txt" -; }

# The init runs below this shell, as under `docker run --init`.
any_uid() {
    local as=(setpriv --reuid 12345 --regid 12345 --clear-groups)
    printf '[program:a]\ncommand=sh -c "echo kept; exec sleep 1000"\nuser=root\nstdout_logfile=/var/log/a.log\n' >s.conf
    printf 'worker-1: echo migrated && echo served && sleep 1000\nworker-2: sleep 1000\n' >Procfile
    printf '@reboot echo booted\n0 3 * * * echo nightly\n' >./crontab
    printf '[unit.on]\nexec = ["sleep", "1000"]\nwhen.env = "A=b"\n[unit.not]\nexec = ["false"]\nwhen.env = "A=c"\n' >own.toml
    mount -o remount,bind,ro /run
    mount -o remount,bind,ro /var/log
    mount -o remount,bind,ro /tmp

    A=b "${as[@]}" initctl run s.conf Procfile crontab own.toml >/dev/shm/out 2>&1 &
    for text in kept '| served' '| booted' 'user is ignored'; do await_line /dev/shm/out "$text"; done
    "${as[@]}" supervisorctl status
    within 30 output_matches '^served' "${as[@]}" supervisorctl tail worker-1
    output_matches '^0$' grep -c /var/log/cluster-os /dev/shm/out

    initctl start --pid $! crontab-2
    await_line /dev/shm/out '| nightly'
    within 30 output_matches '^on  *up' initctl status --pid $!
    output_matches '^not  *skipped' initctl status --pid $!
    [ "$(initctl stop --wait --pid $! 'worker-*' | sort | xargs)" = 'worker-1 is off worker-2 is off' ]
}

fatal() {
    cat >s.conf <<'END'
[program:db]
command=sh -c 'trap "echo db >>order; exit" TERM; touch db; while :; do sleep 0.1; done'
priority=1
[program:web]
command=sh -c 'trap "sleep 0.3; echo web >>order; echo bye; exit" USR1; touch web; while :; do sleep 0.1; done'
stopsignal=USR1
stdout_logfile=web.log
[program:broken]
command=sh -c 'until [ -e db -a -e web ]; do sleep 0.1; done; echo try >>order; exit 5'
startsecs=30
startretries=1
[eventlistener:exit]
command=sh -c 'echo READY; read event; kill $(cat supervisord.pid); exec cat'
events=PROCESS_STATE_FATAL
END
    local code=0
    timeout -s KILL 60 unshare -pf --kill-child --mount-proc supervisord -c s.conf || code=$?
    # The exit status is that of the broken program, which was tried twice. web stops before db, and its last line is
    # logged.
    [ "$code" = 5 ]
    [ "$(cat order web.log | xargs)" = 'try try web db bye' ]
}

# `status_after COMMAND PATTERN` runs COMMAND as a program, and prints the exit status of the init. An event listener
# ends the init at the first event that matches PATTERN.
status_after() {
    cat >listen <<'END'
while echo READY && read -r header && read -rN "${header##*len:}" payload; do
    printf 'RESULT 2\nOK'
    [[ $payload != $1 ]] || kill $PPID
done
END
    printf '[eventlistener:l]\ncommand=bash listen %s\nevents=PROCESS_STATE_EXITED,PROCESS_STATE_RUNNING\n' "$2" >s.conf
    printf '[program:a]\ncommand=%s\nstartsecs=0\nautorestart=false\n[program:late]\ncommand=cat\nstartsecs=5\n' "$1" >>s.conf
    timeout -s KILL 60 supervisord -n -c s.conf >&2 && echo 0 || echo $?
}

exit_status() {
    [ "$(status_after 'sh -c "exit 7"' '*expected:*')" = 7 ]
    [ "$(status_after true '*expected:*')" = 1 ]
    [ "$(status_after false '*late*')" = 0 ]
}

hangup() {
    printf '[unix_http_server]\nfile=sock\n[program:a]\ncommand=cat\nstartsecs=0\n' >s.conf
    supervisord -n -c s.conf >out 2>&1 &
    await_state a RUNNING
    local before
    before=$(supervisorctl pid a)
    kill -HUP $!
    await_line out 'nothing changed'
    [ "$(supervisorctl pid a)" = "$before" ]
}

# A worker that has left a child is restarted, although a program with a lower priority keeps failing.
restarts() {
    cat >1.conf <<'END'
[program:db]
command=false
priority=1
startsecs=600
startretries=90
[program:worker]
command=sh -c 'sleep 1000 & echo $$ >>runs; sleep 1.1; mkdir once || wait'
autorestart=true
END
    initctl run '*.conf' >out 2>&1 &
    within 20 output_matches '^2 ' wc -l runs
    # The new program must not take the name of the running unit.
    printf '[program:Worker]\ncommand=sleep 1000\n' >2.conf
    output_matches '^Worker: added' supervisorctl update
    [ "$(supervisorctl pid worker)" = "$(sed -n 2p runs)" ]
}

rotation() {
    printf '[program:a]\ncommand=seq 100000\nstartsecs=0\nstdout_logfile=a\nstdout_logfile_maxbytes=64KB\nstdout_logfile_backups=2\n' >s.conf
    supervisord -c s.conf
    await_state a EXITED
    initctl stop --wait log-files
    [ ! -e a.3 ]
    cat a.2 a.1 a >all
    seq 100000 | tail -c "$(wc -c <all)" | cmp - all
}

# The last byte of the program rotates its automatic log.
rotated_tail() {
    printf '[program:a]\ncommand=seq -f %%%%063g 2048\nstartsecs=0\nstderr_logfile=/dev/stderr\n' >s.conf
    supervisord -c s.conf
    await_state a EXITED
    initctl stop --wait log-files
    output_matches 02048 supervisorctl tail a
}

reload() {
    printf '[unix_http_server]\nfile=sock\n[program:a]\ncommand=sleep 1000\n' >s.conf
    supervisord -c s.conf
    output_matches 'another supervisord' supervisord -c s.conf

    printf '[program:b]\ncommand=sleep 1000\n' >>s.conf
    initctl check s.conf >units.toml
    output_matches '^2 units' initctl check units.toml
    initctl reload
    await_state b RUNNING

    local before
    before=$(supervisorctl pid a)
    printf '[program:c]\ncommand=cat\n' >>s.conf
    supervisorctl reload
    # c stays RUNNING only if its stdin stays open, because cat exits at the end of its input.
    for name in c b a; do await_state $name RUNNING; done
    [ "$(supervisorctl pid a)" != "$before" ]

    echo 'autostart=perhaps' >>s.conf
    output_matches 's.conf:9: ' supervisorctl update
    output_matches 's.conf:9: ' initctl reload
    supervisorctl status
}

# The reader of the container's output begins only when the program is blocked.
output() {
    cat >s.conf <<'END'
[supervisord]
silent=true
[program:lines]
command=sh -c 'echo $$ >pid; exec seq -f %%080g 50000 >&2'
startsecs=0
redirect_stderr=true
stdout_logfile=/dev/stdout
[program:fifo]
command=sh -c 'echo one; until grep -q one got; do sleep 0.1; done; echo two; exec sleep 1000'
stdout_logfile=fifo
END

    mkfifo fifo
    cat fifo >got &
    supervisord -n -c s.conf 2>errors | { await_line go yes && cat >out; } &
    await_line pid .
    await_line "/proc/$(<pid)/stat" '(seq) S'

    echo yes >go
    await_line out 050000
    await_line got two

    supervisorctl shutdown
    wait
    seq -f %080g 50000 | cmp - out
}

# `relay` waits in splice(2), and so holds the lock of its FIFO, in which a line is unread.
locked_fifo() {
    cat >relay.py <<'END'
import os, socket
ours, theirs = socket.socketpair()
os.write(1, b"unread\n")
print(os.getpid(), file=open("pid", "w"), flush=True)
os.splice(ours.fileno(), 1, 4096)
END
    cat >s.conf <<'END'
[DEFAULT]
startsecs=0
autostart=false
stdout_logfile=%(program_name)s.log
[program:relay]
command=python3 relay.py
[program:other]
command=seq 50000
END
    supervisord -c s.conf
    within "$generous" test -e other.log
    local copier
    copier=$(pgrep -f 'initctl log-file[s]')
    kill -STOP "$copier"
    supervisorctl start relay
    await_line pid .
    await_line "/proc/$(<pid)/stat" ') S'
    kill -CONT "$copier"

    supervisorctl start other
    await_line other.log '^50000'
    supervisorctl stop relay
    await_line relay.log '^unread'
}

# The automatic log of `noisy` is copied to stderr. Its reader pauses at first, which holds up no other program.
unread_stderr() {
    cat >s.conf <<'END'
[DEFAULT]
startsecs=0
[program:noisy]
command=sh -c 'seq -f %%060g 20000 >&2'
stdout_logfile=/dev/stdout
[program:other]
command=seq 50000
autostart=false
stdout_logfile=other
END
    mkfifo errors
    supervisord -n -s -c s.conf >out 2<>errors &
    await_state noisy RUNNING
    supervisorctl start other
    await_line other '^50000'
    seq 50000 | cmp - other

    cat errors >>copy &
    await_line copy 020000
    seq -f %060g 20000 | cmp - copy
    output_matches 020000 supervisorctl tail noisy stderr
}

# Replaces /dev by one that has only /dev/null, and so no /dev/log.
empty_dev() {
    cp -a /dev/null .
    mount -t tmpfs -o mode=755 none /dev
    cp -a null /dev/
}

# Since the output is also copied to syslog, it passes through the unit `log-files` on its way to the FIFO.
copied_fifo() {
    empty_dev
    mkfifo fifo
    cat fifo >got &
    await_line /proc/$!/stat '(cat) S'
    printf '[program:a]\ncommand=echo line\nstartsecs=0\nstdout_logfile=fifo\nstdout_syslog=true\n' >s.conf
    supervisord -c s.conf
    await_line got line
    await_state a EXITED
    supervisorctl start a
    within 30 output_matches '^2 ' wc -l got
}

# logd is the daemon behind /dev/log.
copies() {
    empty_dev
    cat >s.conf <<'END'
[supervisord]
logfile=syslog
[program:a]
command=sh -c 'until [ -S /dev/log ]; do sleep 0.1; done; echo shown; seq 2 >&2; exec cat'
stdout_logfile=a.out
stdout_events_enabled=true
stderr_logfile=a.err
stderr_syslog=true
[eventlistener:stdout]
command=supervisor_stdout
events=PROCESS_LOG
result_handler=supervisor_stdout:event_handler
END
    unshare -pf --mount-proc supervisord -c s.conf >>out 2>&1 &
    for text in '^shown' 'supervisord.* a '{1,2}'$' 'INFO success: a'; do await_line out "$text"; done
    await_line a.out shown
    await_line a.err 2
    output_matches '^0$' grep -c 'supervisord: warning' out
}

pid_proxy() {
    echo 'trap "echo HUP >>got" HUP; trap "echo TERM >>got; exit" TERM; echo $$ >pid; while :; do sleep 0.1; done' >daemon
    printf '[program:a]\ncommand=/missing/pidproxy pid sh -c "sh daemon; echo wrapper >>got"\nstartsecs=0\n' >s.conf
    supervisord -c s.conf
    await_line pid .
    supervisorctl signal hup a
    await_line got HUP
    supervisorctl stop a
    [ "$(xargs <got)" = 'HUP TERM wrapper' ]

    sh -c 'echo $$ >stale; exec initctl pidproxy -- stale sleep 1000' &
    await_line /proc/$!/stat '(initctl) S'
    kill $!
    within 30 test ! -e /proc/$!

    # The wrapper signals the proxy as its first act, and has no signal blocked.
    # shellcheck disable=SC2016 # the variable is the wrapper's
    initctl pidproxy -- none sh -c 'trap "echo USR1 >early; exit" USR1; kill -USR1 $PPID; while :; do sleep 0.1; done'
    await_line early USR1
    output_matches ':.0*$' initctl pidproxy -- none grep SigBlk /proc/self/status
}

debug_log() {
    printf '[supervisord]\nloglevel=debug\nlogfile=log\n[program:a]\ncommand=echo shown\nstartsecs=0\nstdout_logfile=a\n' >s.conf
    printf '[program:b]\ncommand=echo unfiled\nstartsecs=0\nstdout_logfile=NONE\n' >>s.conf
    supervisord -n -c s.conf >out 2>&1 &
    for file in a log out; do await_line $file '^shown'; done
    for file in log out; do await_line $file '^unfiled'; done
    await_line log 'INFO exited: a (exit status 0; expected)'
}

# Debian's main file is missing, there is no locale, and the first process is a shell.
surroundings() {
    cp /etc/passwd /etc/group .
    mount -t tmpfs none /etc
    mkdir -p /etc/supervisor/conf.d
    cp passwd group /etc/
    cat >/etc/supervisor/conf.d/a.conf <<'END'
[program:a]
command=sh -c 'echo "$LC_CTYPE" $(cat /proc/$PPID/comm) $(cut -d "" -f 1 /proc/$PPID/cmdline) $(ls /run/*.sock); exec cat'
stdout_logfile=/proc/1/fd/1
END
    env -i PATH="$PATH" unshare -pf --mount-proc sh -c 'supervisord; exec sleep 1000' >>out 2>&1 &
    await_line out sock
    [ "$(<out)" = 'C.UTF-8 supervisord /run/bin/supervisord /run/supervisor.sock' ]
    chmod 666 /run/supervisor.sock
    within 30 output_matches RUNNING setpriv --reuid 12345 supervisorctl status
}

instances() {
    printf '[program:a]\ncommand=cat\nstartsecs=0\n' >a.conf
    printf '[supervisord]\nuser=nobody\n[program:b]\ncommand=cat\nstartsecs=0\n' >b.conf
    for name in a b; do supervisord -n -c $name.conf >$name.out 2>&1 & done
    for name in a b; do within 30 output_matches "^$name .*RUNNING" supervisorctl -c $name.conf status; done
    output_matches '^b: stopped' supervisorctl -c b.conf <<<'stop b'
    supervisorctl -c b.conf shutdown
    wait $!
    output_matches 'unable to reach' supervisorctl -c b.conf shutdown
    await_state a RUNNING
}

# A stop of `stubborn` kills its child, and the server that `setup` has left keeps running. At the shutdown the worker
# stops before redis, although it sends the init a second TERM.
stops() {
    cat >s.conf <<'END'
[DEFAULT]
startsecs=0
[program:redis]
command=sh -c 'trap "echo redis >>order; exit" TERM; echo up >redis; while :; do sleep 0.1; done'
[program:worker]
command=sh -c 'trap "kill $PPID; sleep 1.5; echo worker >>order; exit" TERM; echo up >worker; while :; do sleep 0.1; done'
stopwaitsecs=60
[program:setup]
command=sh -c 'sleep 1000 & echo $! >server'
stopasgroup=true
[program:stubborn]
command=sh -c 'trap "" TERM; sleep 1000 & echo $! >child; wait'
killasgroup=true
stopwaitsecs=0
END
    supervisord -n -c s.conf >out 2>&1 &
    for file in redis worker child; do await_line $file .; done
    await_state setup EXITED
    supervisorctl stop stubborn
    within 30 test ! -e "/proc/$(<child)"
    kill -0 "$(<server)"
    kill $!
    wait $!
    [ "$(xargs <order)" = 'worker redis' ]
}

# The listener rejects its first event. The count of failed starts must survive a new PID 1.
listener() {
    cat >listen <<'END'
result=NO
while echo READY && read -r header </dev/stdin && read -rN "${header##*len:}" payload; do
    name=${header#*eventname:}
    [[ $payload = processname:a* ]] && echo "${name% *} ${payload#*from_state:}" >>events || result=OK
    printf 'RESULT 2\n%s' $result
    [ -e events ] && result=OK || result=NO
done
END
    printf '[eventlistener:l]\ncommand=bash listen\nevents=PROCESS_STATE\n' >s.conf
    printf '[program:a]\ncommand=true\nautorestart=false\nstartsecs=60\nstartretries=1\n' >>s.conf

    supervisord -c s.conf
    await_line events BACKOFF
    initctl reexec
    await_line events FATAL

    printf 'PROCESS_STATE_%s\n' 'STARTING STOPPED tries:0'{,} 'BACKOFF STARTING tries:1' 'STARTING BACKOFF tries:1' \
        'BACKOFF STARTING tries:2' 'FATAL BACKOFF' | diff - events
}

# `post LENGTH BODY` sends a request with the login a:b, and prints the response.
post() {
    {
        printf 'POST /RPC2 HTTP/1.0\r\nAuthorization: Basic YTpi\r\nContent-Length: %s\r\n\r\n%s' "$1" "$2" >&3
        timeout 30 cat <&3
    } 3<>/dev/tcp/127.0.0.1/9001
}

# `as UID URL ARGUMENT...` runs supervisorctl.
as() { setpriv --reuid "$1" --regid "$1" --clear-groups supervisorctl -s "${@:2}"; }

socket() {
    ip link set lo up
    printf '[unix_http_server]\nfile=sock\nchown=12345:7\nchmod=0760\n[program:a]\ncommand=cat\nstartsecs=0\n' >s.conf
    supervisord -c s.conf
    # The socket has the configured owner and mode, and no TCP port is open: /proc/net/tcp has only its heading.
    [ "$(stat -c '%u %g %a' sock) $(wc -l </proc/net/tcp)" = '12345 7 760 1' ]
    output_matches '^a: stopped' as 12345 unix:///run/app/sock stop a
    output_matches 'ermission denied' as 12346 unix:///run/app/sock status

    printf '[inet_http_server]\nport=127.0.0.1:9001\nusername=a\npassword=b\n' >>s.conf
    supervisorctl reload
    within 30 output_matches RUNNING as 12346 http://127.0.0.1:9001 -u a -p b status
    output_matches 'refuses the login' as 12346 http://127.0.0.1:9001 -u a -p c status
    output_matches 'refuses the login' as 12346 http://127.0.0.1:9001 status

    # A hundred clients that never finish their requests must not block others.
    local silent
    for _ in {1..100}; do
        exec {silent}<>/dev/tcp/127.0.0.1/9001
        printf POST >&"$silent"
    done
    output_matches '^HTTP/1.1 413' post $((1 << 20 | 1)) ''
    output_matches '^HTTP/1.1 400' post 3 '<a>'
    output_matches '^HTTP/1.1 400' post 150000 "$(printf '%.0s<a>' {1..50000})"
    output_matches '<string>RUNNING<' call supervisor.getAllProcessInfo
}

# `call METHOD [VALUE...]` sends a call, and prints the response.
call() {
    local body
    body="<methodCall><methodName>$1</methodName><params>$(printf '<param><value>%s</value></param>' "${@:2}")</params></methodCall>"
    post ${#body} "$body"
}

# Writes s.conf: a section that opens the port which `post` uses, followed by the standard input.
with_port() {
    ip link set lo up
    { printf '[inet_http_server]\nport=127.0.0.1:9001\nusername=a\npassword=b\n' && cat; } >s.conf
}

# This program ignores TERM once it has written the file `up`.
stubborn='[program:a]
command=sh -c "trap \"\" TERM; echo $$ >up; exec cat"
startsecs=0
stopwaitsecs=600'

# While a call waits for a stop, the same call is answered again, and a new password takes effect.
long_call() {
    with_port <<<"$stubborn"
    supervisord -c s.conf
    await_line up .
    call supervisor.stopProcess a >/dev/null &
    await_state a STOPPING
    output_matches NOT_RUNNING call supervisor.stopProcess a

    sed -i s/password=b/password=c/ s.conf
    initctl reload
    within 30 output_matches STOPPING as 12346 http://127.0.0.1:9001 -u a -p c status
    output_matches '^HTTP/1.1 401' call supervisor.getState
}

# Two kinds of small request could take much memory: many reads of a log in one multicall, and many XML namespaces.
costly_calls() {
    with_port <<<$'[supervisord]\nlogfile=log\n[program:a]\ncommand=cat'
    seq 300000 >log
    supervisord -c s.conf
    local read='<value><struct><member><name>methodName</name><value>supervisor.readLog</value></member><member>
        <name>params</name><value><array><data><value>0</value><value>0</value></data></array></value></member></struct></value>'
    call system.multicall "<array><data>$read$read$read</data></array>" >out
    [ "$(grep -cx 300000 out) $(grep -c 'too large' out)" = '2 1' ]
    output_matches '^HTTP/1.1 400' call supervisor.getState '<string xmlns:a="'{1..17}'"/>'
    output_matches RUNNING call supervisor.getState 'xmlns:a='{1..17}
}

# Each log has 40 MB, in lines of 1000 bytes. The program writes whole lines, because logd ends a line at a pause.
large_logs() {
    with_port <<'END'
[supervisord]
logfile=log
[program:a]
command=dd if=log bs=4000 count=10000 status=none
startsecs=0
stdout_logfile_maxbytes=100MB
END
    seq -f %0999g 40000 >log
    supervisord -c s.conf
    within "$generous" output_matches 040000 supervisorctl tail a
    output_matches '>020000<' call supervisor.readLog 19999993 6
    output_matches '>020000<' call supervisor.readProcessStdoutLog a 19999993 6
    output_matches '040000$' call supervisor.readProcessStdoutLog a -50000 0
    call supervisor.tailProcessStdoutLog a 0 7 >out
    [ "$(grep -c -e '>040000$' -e '<int>40000000<' out)" = 2 ]
    # The server's peak memory, in kB, stays far below the size of one log.
    [ "$(awk '$1 == "VmHWM:" { print $2 }' "/proc/$(unit_pid supervisor-server)/status")" -lt 25000 ]
}

crash_during_reload() {
    with_port <<<"$stubborn"
    supervisord -c s.conf
    await_line up .
    call supervisor.restart
    await_state a STOPPING
    kill -KILL "$(unit_pid supervisor-server)"
    within 30 output_matches STOPPING call supervisor.getProcessInfo a
    kill -KILL "$(<up)"
    await_state a RUNNING
}

# Nobody reads the container's output, one program makes it non-blocking, and a listener takes no events.
full_output() {
    with_port <<'END'
[program:lines]
command=sh -c 'until [ -e flagged ]; do sleep 0.1; done; echo $$ >pid; exec seq -f %%063g 50000'
stdout_logfile=/dev/stdout
startsecs=0
autorestart=false
[program:node]
command=sh -c 'dd oflag=nonblock count=0 status=none && touch flagged; exec cat'
stdout_logfile=/dev/stdout
[eventlistener:l]
command=sleep 1000
events=REMOTE_COMMUNICATION
buffer_size=1
END
    supervisord -n -s -c s.conf 2>&1 | { within "$generous" test -e go && cat >out; } &
    await_line pid .
    await_line "/proc/$(<pid)/stat" '(seq) S'
    for _ in 1 2 3; do output_matches '<boolean>1' call supervisor.sendRemoteCommEvent a b; done
    touch go
    await_line out 050000
}

# Root needs no password, even if it names the socket by another URL. If the lock file is removed, initctl still finds
# the init by the name of its process.
other_names() {
    with_port <<<$'[unix_http_server]\nfile=sock\nusername=a\npassword=b\n[program:a]\ncommand=cat'
    ln -s app /run/link
    supervisord -c s.conf
    for url in http://localhost:9001 unix:///run/link/sock; do supervisorctl -s $url status; done
    rm /run/cluster-os/notify/lock
    initctl stop --wait a
}

reload_by_a_program() {
    printf '[program:a]\ncommand=sh -c "mkdir once && supervisorctl reload || echo again >a; cat"\nstopasgroup=true\n' >s.conf
    supervisord -c s.conf
    await_line a again
    await_state a RUNNING
    output_matches '"restarts": *1' initctl status --json a
}

crontab_and_procfile() {
    printf '0 2 1 1 * true\n0 3 1 1 * cd /run/app; echo up >job; cat fifo >>job\n' >./crontab
    printf 'web: false\nbackup: touch backup\n' >Procfile
    mkfifo fifo

    initctl run --only web crontab Procfile >out 2>&1 &
    within 30 initctl start crontab-2
    await_line job up

    sed -i 1d crontab
    initctl reload
    timeout 30 tee fifo <<<finished
    await_line job finished

    await_state web FATAL
    [ ! -e backup ]
}

# `file_lacks FILE PATTERN` succeeds if no line of FILE matches.
file_lacks() { ! grep "$2" "$1" >&2 || because "$1 has $2" >&2; }

own_lines() {
    empty_dev
    cat >s.conf <<'END'
[program:web]
command=cat
depends_on=worker
[program:worker]
command=sh -c 'echo >>runs; exit $(($(wc -l <runs) %% 2 * 2))'
startsecs=0
autorestart=true
exitcodes=0,2
END
    unshare -pf --kill-child --mount-proc supervisord -c s.conf >out 2>errors &
    await_line out '^[-0-9]* [0-9:,]* INFO success: web entered RUNNING state'
    for code in 0 2; do await_line out "INFO exited: worker (exit status $code; expected)"; done
    await_line errors 'depends_on is ignored: .* needs'
    [ ! -e /dev/log ]

    kill "$(children $!)"
    wait $!
    for text in 'started with pid 1$' 'WARN received SIGTERM indicating exit request' 'stopped: web'; do await_line out "$text"; done
    file_lacks out 'warn.*worker\|cgroup'

    CLUSTEROS_LOG=json supervisord -n -c s.conf >out 2>errors &
    await_line out '"level":"info","message":"success: web entered RUNNING'
    file_lacks out '^[^{]'
}

nobody=(setpriv --reuid 65534 --regid 65534 --clear-groups)

# Starts s.conf with a secret, as a user who can write only to /dev/shm and the working directory.
start_in_shm() {
    chmod 755 /run /var/log /tmp
    chmod 777 .
    cat >s.conf <<'END'
[program:a]
command=sh -c 'echo $$ | tee -a starts; exec cat'
stdout_logfile=a.log
autorestart=true
startsecs=0
startretries=0
[eventlistener:l]
command=bash -c 'while echo READY && read -r line && read -rN "${line##*len:}" line; do echo >>events; printf "RESULT 2\nOK"; done'
events=PROCESS_STATE_EXITED
autorestart=true
startsecs=0
END
    PASSWORD=secret-value "${nobody[@]}" supervisord -n -c s.conf >out 2>&1 &
    await_line a.log .
    await_state l RUNNING
}

# `restart_after_a_crash COUNT` kills the program, and waits for that number of starts, and for the event.
restart_after_a_crash() {
    kill "$(tail -n 1 starts)"
    within 30 output_matches "^$1 " wc -l a.log
    within 30 output_matches "^$(($1 - 1)) " wc -l events
    await_state a RUNNING
    "${nobody[@]}" initctl status
}

emptied_directory() {
    start_in_shm
    for count in 2 3; do
        # rm is retried: it fails if a file is restored in a directory that rm is about to remove.
        within 30 sh -c 'rm -rf /dev/shm/*'
        restart_after_a_crash $count
    done
    within 30 sh -c 'rm -rf /dev/shm/*'
    within 30 supervisorctl restart l

    # A further log file restarts log-files, while the program still has the removed FIFO.
    printf '[program:b]\ncommand=sh -c "echo %%(ENV_PASSWORD)s; exec cat"\nstdout_logfile=b\n' >>s.conf
    supervisorctl update
    await_line b secret-value
    echo later >"/proc/$(supervisorctl pid a)/fd/0"
    await_line a.log later
    [ "$(stat -c %a /dev/shm/initctl-run-*)" = 700 ]
}

emptied_at_the_start() {
    chmod 755 /run /var/log /tmp
    chmod 777 .
    echo 'web: rm -rf /dev/shm/*; echo up >web; exec sleep 1000' >Procfile
    for count in 1 2 3 4 5 6; do echo "other$count: sleep 1000"; done >>Procfile
    "${nobody[@]}" initctl run Procfile >out 2>&1 &
    await_line web up
    await_state web RUNNING
    within 30 "${nobody[@]}" initctl status
}

# Starts a program whose output goes through a FIFO.
start_with_log_file() {
    printf '[program:a]\ncommand=sh -c "echo up; exec cat"\nstdout_logfile=a.log\nstartsecs=0\n' >s.conf
    supervisord -n -c s.conf >out 2>&1 &
    await_state a RUNNING
}

# /run and /tmp belong to another user before the start.
given_away_before() {
    local count
    for count in 1 2 3 4; do
        chown -R nobody /run /tmp
        start_with_log_file
        within 30 output_matches "^$count " wc -l a.log
        initctl status
        # The runtime directory must be in /dev/shm: the owner of /run and /tmp could rename it in those.
        [ "$(find /run /tmp /dev/shm -maxdepth 1 -name 'initctl-run-*' -printf %h)" = /dev/shm ]
        kill $!
        wait $!
    done
}

# The owner or the mode of /run changes while the init runs. Each request follows the change at once, and so has to wait
# until the init has repaired its directory.
given_away_later() {
    start_with_log_file
    local change count=1
    for change in 'chown -R nobody' 'chmod -R 777' 'chmod -R go=' 'chown -R nobody'; do
        # The change fails for a file that is replaced meanwhile.
        $change /run || true
        supervisorctl restart a
        count=$((count + 1))
        within 30 output_matches "^$count " wc -l a.log
        [ "$(stat -c '%u %a' /run/initctl-run-*)" = '0 700' ]
    done

    printf '[program:b]\ncommand=cat\nstartsecs=0\n' >>s.conf
    chown -R nobody /run || true
    supervisorctl update
    await_state b RUNNING
}

made_readable() {
    printf '[program:a]\ncommand=sh -c "echo kept; exec cat"\nstdout_logfile=AUTO\nstderr_logfile=a.err\n' >s.conf
    supervisord -n -c s.conf >out 2>&1 &
    within 30 output_matches kept supervisorctl tail a

    chmod -R g+rX /run || true
    within 30 output_matches 700 stat -c %a /run/initctl-run-*
    output_matches kept supervisorctl tail a
}

replaced_table() {
    start_with_log_file
    local directory
    directory=$(echo /run/initctl-run-*)
    # Our units could restore the directory before PID 1 has seen the other user's.
    pkill -STOP --parent $! --exact initctl
    chown nobody /run
    "${nobody[@]}" mv "$directory" /run/moved
    "${nobody[@]}" mkdir "$directory"
    echo 'unit.theirs = { exec = ["touch", "/run/app/ran"] }' | "${nobody[@]}" tee "$directory/units.toml"

    kill -HUP $!
    await_line out 'units.toml: another user may have changed it'
    [ ! -e ran ]
}

odd_scripts() {
    echo "echo plain \$1; exec cat" >plain
    printf '#!/bin/sh\r\necho windows\r\n' >windows
    printf '#!/usr/bin/env sh\r\necho windows\r\n' >by-env
    chmod +x plain windows by-env
    printf '[program:plain]\ncommand=./plain word\nstdout_logfile=plain.log\n[program:windows]\ncommand=./windows\n' >s.conf
    printf '[program:by-env]\ncommand=./by-env\n' >>s.conf
    supervisord -n -c s.conf >out 2>&1 &

    await_line plain.log '^plain word$'
    await_line out 'unable to execute .*windows: .*its first line ends in CR LF'
    await_line out 'by-env: its first line ends in CR LF'
}

# The shell exits only after the server has recorded a signal: the kernel would merge two that are pending at once.
one_stop_signal() {
    cat >server <<'END'
trap 'echo TERM >>$1' TERM
touch "$1.up"
until [ -e end ]; do sleep 0.02; done
END
    cat >shell <<'END'
trap 'until [ -s member ]; do sleep 0.02; done; exit' TERM
sh server member &
setsid sh server daemon &
wait
END
    printf '[program:a]\ncommand=sh shell\nstopasgroup=true\n' >s.conf
    supervisord -n -c s.conf >out 2>&1 &
    within 30 test -e member.up -a -e daemon.up
    # A process that has started in the same clock tick as a signal counts as started after it.
    sleep 0.01

    kill $!
    await_line daemon TERM
    touch end
    wait $!
    [ "$(cat member)" = TERM ]
}

# Like a JVM, the member of the group catches QUIT without stopping.
term_after_quit() {
    cat >jvm <<'END'
trap 'echo QUIT >>got' QUIT
trap 'echo TERM >>got; exit' TERM
touch up
while :; do sleep 0.02; done
END
    printf '[program:a]\ncommand=sh -c "env --default-signal sh jvm & wait"\nstopasgroup=true\nstopsignal=QUIT\n' >s.conf
    supervisord -n -c s.conf >out 2>&1 &
    within 30 test -e up
    sleep 0.01

    kill $!
    wait $!
    [ "$(cat got)" = $'QUIT\nTERM' ]
}

# The init must not remove a table whose directory is merely named like one of `initctl run`.
similar_directory() {
    mkdir initctl-run-123456 /tmp/initctl-run-123456
    touch initctl-run-123456/record.json
    for table in {.,/tmp}/initctl-run-123456/units.toml; do
        echo 'unit.a = { exec = ["sleep", "1000"] }' >"$table"
        unshare -pf --mount-proc clusteros-init --units "$table" -- true
        [ -e "$table" ]
    done
}

full_directory() {
    mount -o remount,size=1m /dev/shm
    start_in_shm
    for count in 2 3 4; do
        cat /dev/zero >>/dev/shm/browser || true
        restart_after_a_crash $count
    done
}

# No file in /dev/shm has the secret. A start removes the directory of a killed init, and a shutdown removes its own.
leftovers() {
    start_in_shm
    [ -z "$(grep -rls -D skip secret-value /dev/shm || true)" ]
    local first pid pids
    first=$(echo /dev/shm/initctl-run-*)
    mapfile -t pids < <(echo $! && children $!)
    kill -KILL "${pids[@]}" || true
    for pid in "${pids[@]}"; do within 30 test ! -e "/proc/$pid"; done

    rm a.log
    start_in_shm
    [ ! -e "$first" ]
    kill $!
    wait $!
    [ -z "$(ls -A /dev/shm)" ]

    supervisord -n -c s.conf >out 2>&1 &
    await_state a RUNNING
    [ -z "$(ls -A /dev/shm)" ]
    kill $!
    wait $!
    [ "$(find /run/cluster-os /run -maxdepth 1 -name 'initctl*' -o -name 'status*' -o -name table)" = /run/cluster-os/status.json ]
}

few_capabilities() {
    local root=(setpriv '--bounding-set=-all,+setuid,+setgid')
    chmod 755 /run
    printf '[supervisord]\nuser=nobody\n[program:a]\ncommand=cat\nstartsecs=0\n' >s.conf
    "${root[@]}" supervisord -n -c s.conf >out 2>&1 &
    within 30 output_matches RUNNING "${root[@]}" supervisorctl status
    "${root[@]}" supervisorctl shutdown
    wait $!
    [ -z "$(find /tmp /dev/shm -mindepth 1)" ]
}

# `lose_directories COMMAND...` gives /run, and then /tmp, to another user. COMMAND takes from the init a privilege that
# it would need to take its directories back.
lose_directories() {
    mkdir -m 777 /var/log/app
    cd /var/log/app
    printf '[supervisord]\nlogfile=s.log\n[program:a]\ncommand=sh -c "echo $$; exec cat"\nstdout_logfile=a.log\n' >s.conf
    printf 'autorestart=true\nstartsecs=0\n' >>s.conf
    "$@" supervisord -n -c s.conf >out 2>&1 &
    await_line a.log .
    await_line s.log 'success: a'

    local directory count=1
    for directory in /run /tmp; do
        # chown fails for a file that is replaced meanwhile.
        chown -R 12345 $directory || true
        kill "$(tail -n 1 a.log)"
        count=$((count + 1))
        within 30 output_matches "^$count " wc -l a.log
        # The unit supervisor-server writes this line, which shows that it can still read the init's status.
        within 30 output_matches "^$count$" grep -c 'success: a' s.log
        await_state a RUNNING
    done

    printf '[program:b]\ncommand=sh -c "echo kept; exec cat"\nstdout_logfile=AUTO\nstderr_logfile=b.err\nstartsecs=0\n' >>s.conf
    supervisorctl update
    within 30 output_matches kept supervisorctl tail b
    within 30 "$@" initctl status

    kill $!
    wait $!
    [ -z "$(ls -A /dev/shm)" ]
}
lost_by_a_user() { lose_directories "${nobody[@]}"; }
lost_without_chown() { lose_directories setpriv --bounding-set=-chown; }
lost_without_dac_override() { lose_directories setpriv --bounding-set=-all,+chown; }

# The directory that was given away stays in /run, and root can act as its new owner.
lost_in_a_hardened_container() {
    local hardened=(setpriv '--bounding-set=-all,+chown,+setuid,+setgid,+kill')
    chmod 755 /run
    mkdir /var/log/app
    cd /var/log/app
    printf '[program:a]\ncommand=sh -c "echo line; exec cat"\nstartsecs=0\n' >s.conf
    unshare --pid --fork --mount-proc --kill-child "${hardened[@]}" supervisord -n -c s.conf >out 2>&1 &
    await_line out 'success: a'
    local inside=(nsenter --target "$(children $!)" --pid --mount --wd "${hardened[@]}")

    compgen -G '/run/initctl-run-*/record.json'
    chown -R 33:33 /run || true
    within 30 compgen -G '/tmp/initctl-run-*/record.json'
    "${inside[@]}" supervisorctl restart a
    within 30 output_matches line "${inside[@]}" supervisorctl tail a

    printf '[program:b]\ncommand=cat\nstartsecs=0\n' >>s.conf
    "${inside[@]}" supervisorctl update
    await_line out 'success: b'
}

lost_and_given_back() {
    chmod 755 /run
    chmod 777 .
    printf '[program:a]\ncommand=cat\nstdout_logfile=a.log\nstartsecs=0\n' >s.conf
    "${nobody[@]}" supervisord -n -c s.conf >out 2>&1 &
    await_state a RUNNING

    # The program still writes to the FIFO that was given away.
    chown -R 12345 /tmp
    within 30 compgen -G '/dev/shm/initctl-run-*/record.json'
    "${nobody[@]}" initctl restart --wait log-files
    echo kept >"/proc/$(supervisorctl pid a)/fd/1"
    await_line a.log kept

    printf '[program:b]\ncommand=cat\nstartsecs=0\n' >>s.conf
    supervisorctl update
    await_state b RUNNING

    # The first directory, whose table lacks b, must stay unused.
    chown -R nobody /tmp
    supervisorctl restart b
    printf '[program:c]\ncommand=cat\nstartsecs=0\n' >>s.conf
    supervisorctl update
    await_state c RUNNING
}

given_away_after_kills() {
    local count pid pids
    for count in 1 2 3; do
        rm -f a.log
        start_in_shm
        within 30 "${nobody[@]}" initctl status

        mapfile -t pids < <(echo $! && children $!)
        kill -KILL "${pids[@]}" || true
        for pid in "${pids[@]}"; do within 30 test ! -e "/proc/$pid"; done
        chown -R 12345 /dev/shm
    done
}

# PID 1 is stopped, so a call that waited for it would fail. A stalled logd fails the health check.
prompt_calls() {
    with_port <<<$'[program:a]\ncommand=sh -c "until [ -e go ]; do sleep 0.1; done; echo line; exec cat"'
    supervisord -n -c s.conf >out 2>&1 &
    within 30 output_matches '<string>RUNNING<' call supervisor.getProcessInfo a
    kill -STOP $!
    within 30 output_matches 'uptime 0:00:0[3-9]\|uptime 0:00:[1-5]' call supervisor.getProcessInfo a
    kill -CONT $!

    kill -STOP "$(unit_pid logd)"
    touch go
    within "$generous" output_matches 'logd: it makes no progress' supervisorctl status
}

# memmon gets a tick, asks for the processes, and restarts one by XML-RPC.
superlance() {
    /usr/bin/python3 -c 'import superlance' || {
        echo 'superlance is missing; run "pip install --no-deps --target DIR superlance", and set PYTHONPATH=DIR'
        exit 1
    }

    cat >supervisord.conf <<'END'
[unix_http_server]
file=/run/sock
[supervisorctl]
serverurl=unix:///run/sock
[program:a]
command=sh -c 'echo start $$ | tee -a starts; exec sleep 1000'
[eventlistener:memmon]
command=/usr/bin/python3 -m superlance.memmon -p a=1KB
events=TICK_5
END

    supervisord
    await_state a RUNNING
    PYTHONUNBUFFERED=1 /usr/bin/supervisorctl tail -f a >followed &
    within "$generous" output_matches '^[2-9] ' wc -l starts
    await_line followed "$(tail -n 1 starts)"

    local before
    before=$(supervisorctl pid memmon)
    /usr/bin/supervisorctl reload
    within 30 test ! -e "/proc/$before"
    await_state memmon RUNNING
}

case ${1:-} in
--clients)
    check supervisorctl same_session their_session
    check superlance "$0" --isolated superlance
    summary
    ;;
--record) LAB_BIN='' "$0" --isolated session >"$here/session.txt" && rm -r "$checks" ;;
--isolated) rm -r "$checks" && exec "${isolated[@]}" "$0" --inside "$2" ;;
--inside)
    set -eE
    trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
    rm -r "$checks"
    for directory in /run /var/log /dev/shm; do mount -t tmpfs none "$directory"; done
    mkdir /run/bin /run/app
    if [ -n "$LAB_BIN" ]; then
        cp "$LAB_BIN"/{clusteros-init,logd,initctl} /run/bin/
        for name in supervisord supervisorctl; do ln -s initctl "/run/bin/$name"; done
    fi
    mount -t tmpfs none /tmp
    cd /run/app
    PATH=/run/bin:$PATH TMPDIR=/dev/shm "$2"
    report_mistakes "$2" >&2
    ;;
*)
    : "${LAB_BIN:?name the directory of the programs}"
    if "${isolated[@]}" true 2>/dev/null; then
        check session same_session session
        for name in any_uid fatal restarts rotation reload output debug_log surroundings instances stops listener socket \
            copies pid_proxy exit_status hangup unread_stderr locked_fifo copied_fifo large_logs rotated_tail \
            long_call costly_calls crash_during_reload full_output other_names reload_by_a_program crontab_and_procfile \
            own_lines emptied_directory emptied_at_the_start similar_directory full_directory leftovers \
            few_capabilities prompt_calls given_away_before given_away_later made_readable replaced_table odd_scripts \
            one_stop_signal lost_by_a_user lost_without_chown lost_without_dac_override lost_and_given_back \
            lost_in_a_hardened_container term_after_quit given_away_after_kills; do
            check "$name" "$0" --isolated "$name"
        done
    else
        skip supervisor "it needs root and namespaces"
    fi
    summary
    ;;
esac
