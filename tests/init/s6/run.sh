#!/usr/bin/env bash
# Tests `initctl run /etc/s6-overlay` with a real init and Debian's s6 and execline, each check in its own namespaces. It
# needs root.
#
#   LAB_BIN=DIR tests/init/s6/run.sh
#   LAB_BIN=DIR S6_OVERLAY=ROOT tests/init/s6/run.sh               with s6-overlay's tools, also s6-rc, which Debian 12 lacks
#   LAB_BIN=DIR S6_OVERLAY=ROOT tests/init/s6/run.sh --original    runs the checks of what both do under s6-overlay's /init
#
# ROOT is a directory into which s6-overlay's tarballs are unpacked. Prints `ok NAME` or `not ok NAME: why` for each
# check, and the totals as the last line.
# shellcheck disable=SC2016 # the scripts of the trees expand their variables
set -uo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=tests/kit/check.sh
. "$here/../../kit/check.sh"
# shellcheck source=tests/kit/network.sh
. "$here/../../kit/network.sh"
# shellcheck source=tests/init/s6/image.sh
. "$here/image.sh"
# shellcheck source=tests/init/s6/container.sh
. "$here/container.sh"

# The waits are shorter than the sleeps and long timeouts in the trees. So no check passes because one of those has run out.
patience=30
halt=/run/s6/basedir/bin/halt
exit_code=/run/s6-linux-init-container-results/exitcode

stages() {
    script /etc/hook 'note hook'
    script /etc/cont-init.d/20-second 'note second'
    script /etc/cont-init.d/10-first 'sleep 0.1; note first'
    script /etc/cont-finish.d/last 'note last'
    oneshot _migrate 'foreground { sleep 0.1 } note migrate'
    write "$sources/_migrate/down" 'note unmigrate'
    oneshot empty '# only a comment' _migrate

    # `Db` is reached only as a dependency, through a bundle, and by the old file `dependencies`.
    define Db longrun empty
    script "$sources/Db/run" 'sleep 0.1; exec serve db 0.1'
    write "$sources/Db/notification-fd" 3
    write "$sources/storage/type" bundle
    add_to storage Db
    daemon main
    rm -r "$image$sources/main/dependencies.d"
    write "$sources/main/dependencies" storage

    define unused longrun
    script "$sources/unused/run" 'note unused'
    script /etc/services.d/legacy/run 'exec serve legacy 0.1'
    write /etc/services.d/legacy/notification-fd 3
    define late oneshot legacy-services
    write "$sources/late/up" 'note late'
    add_to user2 late

    variables=(S6_STAGE2_HOOK=/etc/hook S6_CMD_WAIT_FOR_SERVICES=1)
    start note command
    ends_with 0
    events_are hook first second migrate 'db up' 'main up' 'legacy up' late command \
        'legacy TERM' 'legacy down' 'main TERM' 'db TERM' 'db down' unmigrate last
}

new_bundle_directory() {
    daemon web
    mkdir "$image/etc/s6-overlay/user-bundles.d"
    mv "$image$sources"/user{,2} "$image/etc/s6-overlay/user-bundles.d/"
    start true
    ends_with 0
    events_are 'web up' 'web TERM'
}

environment() {
    write /secret hunter2
    script /etc/cont-init.d/secrets 'cd /run/s6/container_environment
        printf %s "$(cat "$(cat FILE__PASSWORD)")" >PASSWORD
        rm FILE__PASSWORD'
    script /etc/show 'note "$1: $PASSWORD ${FILE__PASSWORD-unset} [$TEXT] [${EMPTY-unset}] ${PATH%%:*}"'
    program /etc/plain '#!/bin/sh
        note "$RC_NAME: ${TEXT-unset}"'
    oneshot with '/etc/show oneshot'
    oneshot without /etc/plain with

    variables=(FILE__PASSWORD=/secret $'TEXT=a "b"\n$c ' EMPTY=)
    start /etc/show command
    ends_with 0
    events_are $'oneshot: hunter2 unset [a "b"\n$c ] [] /command' 'without: unset' $'command: hunter2 unset [a "b"\n$c ] [] /command'

    rm "$image/etc/cont-init.d/secrets"
    oneshot directory 'importas directory PWD note $directory' without
    workdir=/data
    variables=(S6_KEEP_ENV=1 PASSWORD=kept TEXT=text)
    start true
    ends_with 0
    events_are 'oneshot: kept unset [text] [unset] /command' 'without: text' /data
}

# Scripts call their neighbours by relative paths, and some images decide by the directory whether to apply a umask.
service_directories() {
    longrun svc-web 'case $(pwd -P) in /run/s6-rc*/servicedirs/svc-web) touch own && exec $(cat data/command) ;; esac'
    write "$sources/svc-web/data/command" 'serve web'
    write "$sources/svc-web/notification-fd" 3
    chmod 644 "$image$sources/svc-web/run"
    script /etc/services.d/old/run 'exec ./neighbour'
    script /etc/services.d/old/neighbour 'exec serve "$(pwd -P)"'
    script /etc/services.d/off/run 'exec serve off'
    write /etc/services.d/off/down ''

    start
    wait_for_event '/run/s6/legacy-services/old up'
    events_are 'web up' '/run/s6/legacy-services/old up'
    [ ! -e "$image$sources/svc-web/own" ]
    inside /command/s6-svc -u /run/service/off
    wait_for_event 'off up'
    stop
}

image_command() {
    daemon web
    workdir=/data
    start sh -c 'note "$PWD [$1] [$2]"; exit 7' - 'a b' --help
    ends_with 7
    events_are 'web up' '/data [a b] [--help]' 'web TERM'

    start serve command
    wait_for_event 'command up'
    stop
    events_are 'web up' 'command up' 'web TERM' 'command TERM'
}

# `docker run IMAGE pg_dump >FILE`
output_of_command() {
    oneshot noisy 'sh -c "echo aside >&2"'
    parent=(sh -c 'exec "$@" >/data/dump' -)
    start echo data
    ends_with 0
    [ "$(cat /run/data/dump)" = data ]
    has_printed '^aside$'
}

# The container is idle for a while, so that the status document of PID 1 is old when the command exits.
late_exit_of_command() {
    oneshot background 'background { serve orphan 1000 }'
    daemon web
    script "$sources/web/finish" "echo 4 >$exit_code"
    variables=(S6_KILL_GRACETIME=100)
    start sleep 1
    ends_with 4
    has_printed 'after TERM and S6_KILL_GRACETIME'
}

signal_state() {
    script /etc/signals 'note "$1" $(grep -E "^Sig(Blk|Ign)" /proc/self/status | cut -f 2 | sort -u)'
    oneshot once '/etc/signals oneshot'
    start /etc/signals command
    ends_with 0
    events_are 'oneshot 0000000000000000' 'command 0000000000000000'
}

# What `run` leaves behind is not the service's daemon.
background_process() {
    longrun forks 'setsid sleep 1000 & sleep 0.1'
    script "$sources/forks/finish" 'note "finish $1"; exit 125'
    start
    wait_for_event 'finish 0'
    inside pgrep -x sleep
    stop
}

failed_set_up() {
    script /etc/cont-init.d/1 'note one; [ -n "$TZ" ] && echo "$TZ"'
    script /etc/cont-init.d/2 'note two'
    daemon web
    start true
    ends_with 0
    events_are one two 'web up' 'web TERM'

    variables=(S6_BEHAVIOUR_IF_STAGE2_FAILS=2)
    start note command
    ends_with 1
    events_are one two

    rm -r "$image/etc/cont-init.d"
    oneshot broken 'foreground { note broken } exit 3'
    write "$sources/web/dependencies.d/broken" ''
    start note command
    ends_with 1
    events_are broken

    variables=()
    start note command
    ends_with 0
    events_are broken command

    script /etc/hook 'exit 5'
    variables=(S6_BEHAVIOUR_IF_STAGE2_FAILS=2 S6_STAGE2_HOOK=/etc/hook)
    start note command
    ends_with 5
    events_are
}

stop_during_set_up() {
    script /etc/cont-init.d/slow 'note began; until [ -e /data/go ]; do sleep 0.05; done; note ended'
    start
    wait_for_event began
    kill "$(first_process)"
    touch /run/data/go
    ends_with 0
    events_are began ended
}

slow_set_up() {
    longrun mute 'exec sleep 1000'
    write "$sources/mute/notification-fd" 3
    variables=(S6_CMD_WAIT_FOR_SERVICES_MAXTIME=300)
    start note command
    wait_for_event command
    ends_with 0
    events_are command

    write "$sources/mute/timeout-up" 100
    variables=(S6_BEHAVIOUR_IF_STAGE2_FAILS=2)
    start note command
    ends_with 1
    events_are
}

finish() {
    longrun twice '[ -e ran ] && kill -USR2 $$; touch ran; exit 3'
    script "$sources/twice/finish" 'note "finish $1 $(($1 == 256 ? $2 : 0)) ${PWD##*/}"; [ "$1" = 3 ] || exit 125'
    start
    wait_for_event 'finish 256 12 twice'
    within "$patience" says 'false false' inside /command/s6-svstat -o up,wantedup /run/service/twice
    stop
    events_are 'finish 3 0 twice' 'finish 256 12 twice'
}

# As in Home Assistant's add-ons, each finish script halts, also during the shutdown.
halts() {
    longrun db 'exec serve db 0.3'
    write "$sources/db/notification-fd" 3
    longrun web 'note web; until [ -e /data/crash ]; do sleep 0.05; done; exit 9' db
    script "$sources/web/finish" "[ \$(cat $exit_code) = 0 ] && echo \$((\$1 == 256 ? 128 + \$2 : \$1)) >$exit_code; $halt; exec $halt"
    script "$sources/db/finish" "exec $halt"
    start
    wait_for_event web
    stop 143
    events_are 'db up' web 'db TERM' 'db down'

    start
    wait_for_event web
    touch /run/data/crash
    ends_with 9
    events_are 'db up' web 'db TERM' 'db down'

    rm /run/data/crash "$image$sources/web/finish"
    start
    wait_for_event web
    inside /command/s6-svscanctl -t /run/service
    ends_with 0

    : >/run/data/events
    start
    wait_for_event web
    inside "${halt%/*}/shutdown" -h now
    ends_with 0
}

stop_signals() {
    daemon quits
    write "$sources/quits/down-signal" SIGQUIT
    longrun shell 'serve child & wait' quits
    oneshot background 'background { serve orphan }'
    start
    wait_for_event 'child up'
    wait_for_event 'orphan up'
    events_in_any_order 'quits up' 'child up' 'orphan up'

    # Only the process of `run` gets the service's signal. The others get TERM after the last service.
    stop
    [ "$(head -n 1 /run/data/events)" = 'quits QUIT' ]
    events_in_any_order 'quits QUIT' 'child TERM' 'orphan TERM'
}

stop_timeouts() {
    longrun stubborn 'exec serve stubborn 1000'
    write "$sources/stubborn/timeout-kill" 100
    script "$sources/stubborn/finish" 'note "finish $1 $2"; exec sleep 1000'
    write "$sources/stubborn/timeout-finish" 100
    script /etc/services.d/old/run 'exec serve old 1000'
    script /etc/cont-finish.d/1 'exec sleep 1000'
    script /etc/cont-finish.d/2 'note last'

    variables=(S6_SERVICES_GRACETIME=100 S6_KILL_FINISH_MAXTIME=500 S6_KILL_GRACETIME=100)
    start
    wait_for_event 'stubborn up'
    wait_for_event 'old up'
    stop
    has_happened 'finish 256 9'
    has_happened last
}

readiness() {
    longrun by-file 'exec s6-notifyoncheck -d -s 1 -w 20 -n 0 sleep 1000'
    script "$sources/by-file/data/check" 'note checked; test -e /data/first'
    longrun by-option 'note option; exec s6-notifyoncheck -s 1 -w 20 -n 0 -c "test -e /data/second" sleep 1000' by-file
    longrun by-path 'note path; echo >/dev/fd/3; exec sleep 1000' by-option
    for name in by-file by-option by-path; do write "$sources/$name/notification-fd" 3; done

    start note command
    wait_for_event checked 3
    [ "$(count option)" = 0 ]
    touch /run/data/first
    wait_for_event option
    says 'true false' inside /command/s6-svstat -o up,ready /run/service/by-option
    [ "$(count path)" = 0 ]
    touch /run/data/second
    ends_with 0
    has_happened command
}

created_services() {
    daemon removed
    script /etc/hook "cd $sources && mv removed added && mv user/contents.d/removed user/contents.d/added
        sed -i s/removed/added/ added/run"
    script /etc/cont-init.d/create 'mkdir -p /etc/services.d/written && cd /etc/services.d/written
        printf "#!/command/execlineb -P\nwith-contenv\ns6-setuidgid nobody\nserve written\n" >run && chmod +x run'
    variables=(S6_STAGE2_HOOK=/etc/hook)
    start
    wait_for_event 'written up'
    stop
    events_are 'added up' 'written up' 'written TERM' 'added TERM'
}

commands() {
    daemon Web-UI
    longrun by-path 'note path; s6-svc -Od .; exec sleep 1000'
    longrun by-name 'note name; /command/s6-svc -O /var/run/service/by-name'
    # A finish script that stops another service also runs during the shutdown.
    script "$sources/Web-UI/finish" '/command/s6-svc -wD -d -T 20000 /run/service/by-name && note finish'
    local web=/run/service/Web-UI
    start
    wait_for_event path
    wait_for_event name
    wait_for_event 'Web-UI up'

    inside /command/s6-svwait -U -t 20000 "$web"
    says "up (pid $(inside pgrep -x serve)" inside /command/s6-svstat "$web"
    inside /command/s6-svc -h "$web"
    wait_for_event 'Web-UI HUP'
    inside /command/s6-svc -1 "$web"
    wait_for_event 'Web-UI USR1'

    inside /command/s6-svc -wD -d -T 20000 "$web"
    has_happened finish
    says 'down (exitcode 0)' inside /command/s6-svstat "$web"
    inside /command/s6-svc -wU -u -T 20000 "$web"
    has_happened 'Web-UI up' 2
    inside /command/s6-svc -t "$web"
    wait_for_event 'Web-UI up' 3

    stop
    [ "$(count path) $(count name) $(count finish)" = '1 1 3' ]
}

s6_rc() {
    daemon db
    daemon web db
    define extra oneshot web
    write "$sources/extra/up" 'note extra'
    start serve command
    wait_for_event 'command up'
    inside /command/s6-rc -d change db
    inside /command/s6-rc -u change extra
    says extra inside /command/s6-rc -a list
    inside /command/s6-rc diff
    events_are 'db up' 'web up' 'command up' 'web TERM' 'db TERM' 'db up' 'web up' extra
    stop
}

pipelines() {
    longrun first 'trap "echo last words; exit" TERM; echo one; echo aside >&2; note first; while sleep 0.05; do :; done'
    longrun second 'echo two; exec sleep 1000'
    define reader longrun
    script "$sources/reader/run" 'trap "" TERM; while read -r line; do note "read $line"; [ "$line" != "last words" ] || exit; done'
    write "$sources/reader/consumer-for" $'first\nsecond'
    write "$sources/reader/pipeline-name" both
    for name in first second; do
        write "$sources/$name/producer-for" reader
        rm "$image$sources/user/contents.d/$name"
    done
    add_to user both
    script /etc/services.d/old/run 'echo three; exec sleep 1000'
    script /etc/services.d/old/log/run 'exec s6-log /data/old'

    start
    wait_for_event first
    wait_for_event 'read two'
    within "$patience" grep -qs three /run/data/old/current
    stop
    events_in_any_order first 'read one' 'read two' 'read last words'
    has_printed '^aside$'
}

# A tree with each kind of file that is executed or written at run time.
make_app() {
    script /etc/cont-init.d/greet 'printf hello >/run/s6/container_environment/GREETING'
    oneshot prepare 'note prepare'
    longrun web 'exec s6-notifyoncheck -s 1 -w 20 -n 0 serve "$GREETING"' prepare
    write "$sources/web/notification-fd" 3
    script "$sources/web/data/check" 'grep -q "hello up" /data/events'
    script "$sources/web/finish" "echo 4 >$exit_code; exec $halt"
    script /etc/services.d/old/run 'exec ./neighbour'
    script /etc/services.d/old/neighbour 'exec serve old'
}

run_app() {
    start
    wait_for_event 'old up'
    within "$patience" inside initctl status
    stop 4
    events_are prepare 'hello up' 'old up' 'old TERM' 'hello TERM'
}

below_tini() {
    make_app
    parent=(tini --)
    run_app

    longrun job 'sleep 1; exit 5'
    script "$sources/job/finish" "echo \$1 >$exit_code; kill 1"
    rm "$image$sources/web/finish"
    start
    ends_with 5
}

# A pod with runAsUser, readOnlyRootFilesystem and an emptyDir, which is root's.
hardened() {
    make_app
    mount -t tmpfs -o mode=777 none "$image/run"
    mount -o remount,bind,ro "$image"
    user=(setpriv --reuid 1000 --regid 1000 --clear-groups --no-new-privs --bounding-set -all)
    run_app
}

# An image with USER, whose /run is root's.
user_of_image() {
    make_app
    if [ -z "${S6_OVERLAY:-}" ]; then
        install -m 4755 /usr/bin/chown "$image/command/chown-as-root"
        program /package/admin/s6-overlay/libexec/preinit $'#!/bin/sh\nchown-as-root 1000 /run'
        program /command/s6-overlay-suexec $'#!/bin/sh\n$1 && shift 2 && exec "$@"'
    fi
    user=(setpriv --reuid 1000 --regid 1000 --clear-groups)
    run_app
}

output_of_other_user() {
    script /etc/cont-init.d/logs 'chown nobody /proc/self/fd/1'
    longrun web 'exec s6-setuidgid nobody sh -c "echo by name >/proc/self/fd/1; exec sleep 1000"'
    start
    has_printed '^by name$'
    stop
}

noexec_run() {
    make_app
    chmod 644 "$image$sources/web/run"
    mount -t tmpfs -o noexec none "$image/run"
    run_app
}

status_and_logs() {
    daemon db
    longrun web 'echo "a line of web"; [ ! -e /data/broken ] || exit 1; exec serve web' db
    start
    wait_for_event 'web up'
    within "$patience" inside initctl status
    inside initctl status | grep -E '^web +up'
    within "$patience" says 'a line of web' inside initctl logs web
    has_printed '^a line of web$'

    inside initctl restart --wait web
    wait_for_event 'web up' 2
    says "(pid $(inside pgrep -f 'serve web')" inside /command/s6-svstat /run/service/web

    refuses supervises inside initctl run /etc/s6-overlay
    refuses 'shutdown -h now' inside "${halt%/*}/shutdown" -h +5

    touch /run/data/broken
    inside pkill -KILL -f 'serve web'
    within "$patience" refuses web inside initctl status
    rm /run/data/broken
    wait_for_event 'web up' 3
    within "$patience" inside initctl status
    stop
}

repeated_boot() {
    oneshot migrate 'foreground { note migrate } test -e /data/mended'
    daemon web migrate
    start
    within "$patience" refuses 's6-boot is failed' inside initctl status
    events_are migrate

    touch /run/data/mended
    inside initctl start --wait s6-boot
    within "$patience" inside initctl status
    stop
    events_are migrate 'web up' 'web TERM'
}

prompt_stop() {
    longrun shell 'serve child 0.2 & wait'
    variables=(S6_KILL_GRACETIME=1000000)
    start
    wait_for_event 'child up'
    stop
    events_are 'child up' 'child TERM' 'child down'
}

check_image() { chroot "$image" env -i PATH="$image_path" "${variables[@]}" initctl check /etc/s6-overlay; }

# `is_refused TEXT...` passes if the build's check and the start both name each TEXT, and no script has run.
is_refused() {
    local text
    : >/run/output
    start note command
    ends_with 78
    for text; do
        refuses "$text" check_image
        has_printed "$text"
    done
    events_are
}

refusals() {
    script /etc/cont-init.d/first 'note started'
    daemon web
    check_image
    refuses --root chroot "$image" /usr/local/bin/initctl check --root /tmp /etc/s6-overlay
    refuses --only chroot "$image" /usr/local/bin/initctl run /etc/s6-overlay --only web
    events_are

    oneshot absent $'# a comment\n/etc/absent --now'
    says '/etc/absent: the script is missing' check_image
    oneshot absent true

    write "$sources/web/dependencies.d/missing" ''
    is_refused "$sources/web/dependencies.d" missing
    daemon missing web
    is_refused web missing
    rm "$image$sources/web/dependencies.d/missing"

    write "$sources/web/type" daemon
    is_refused "$sources/web/type" longrun
    write "$sources/web/type" longrun

    write "$sources/web/notification-fd" three
    is_refused "$sources/web/notification-fd"
    write "$sources/web/notification-fd" 3

    write "$sources/web/flag-newpidns" ''
    is_refused "$sources/web/flag-newpidns"
    rm "$image$sources/web/flag-newpidns"

    variables=(S6_LOGGING=1)
    is_refused S6_LOGGING
    variables=()

    sed -i 's/$/\r/' "$image$sources/web/run"
    is_refused "$sources/web/run" CR
}

# `run_checks NAME...`
run_checks() { for name; do check "$name" "$0" --isolated "$name"; done; }

alike=(stages new_bundle_directory environment service_directories image_command failed_set_up slow_set_up finish halts
    stop_during_set_up stop_signals stop_timeouts readiness created_services commands pipelines background_process
    output_of_command output_of_other_user)
[ -z "${S6_OVERLAY:-}" ] || alike+=(s6_rc)

case ${1:-} in
--isolated) rm -r "$checks" && exec "${isolated[@]}" "$0" --inside "$2" ;;
--inside)
    set -eE
    trap 'echo "line $LINENO: $BASH_COMMAND" >&2' ERR
    trap '[ $? = 0 ] || tail -n 15 /run/output /run/data/events >&2' EXIT
    rm -r "$checks"
    read -ra entrypoint <<<"${ENTRYPOINT:-initctl run /etc/s6-overlay}"
    make_image "$LAB_BIN"
    install_recorders
    "$2"
    report_mistakes "$2" >&2
    ;;
--original)
    : "${LAB_BIN:?name the directory of the programs}" "${S6_OVERLAY:?name the root of s6-overlay}"
    ENTRYPOINT=/init run_checks "${alike[@]}"
    summary
    ;;
*)
    : "${LAB_BIN:?name the directory of the programs}"
    if "${isolated[@]}" true 2>/dev/null; then
        run_checks "${alike[@]}" below_tini hardened noexec_run status_and_logs repeated_boot prompt_stop refusals \
            signal_state late_exit_of_command user_of_image
    else
        skip s6 "it needs root and namespaces"
    fi
    summary
    ;;
esac
