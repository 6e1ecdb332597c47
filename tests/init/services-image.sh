#!/usr/bin/env bash
# Runs the services of src/docs/reference/recipes.md from Debian's packages under Podman, with the unit tables of that
# page. Each service gets requests, and is reloaded, killed, stopped and started. It needs root, podman and debootstrap.
#
#   tests/init/services-image.sh                 LAB_BIN names prebuilt programs; without it, cargo builds them
#   CHECKS='@(services-start|postgres)' tests/init/services-image.sh
#   CHECKS='application-*' tests/init/services-image.sh
#   SERVICES_ROOT=DIR tests/init/services-image.sh   keep the Debian root file system in DIR, and reuse it in later runs
#
# Prints `ok NAME` or `not ok NAME: why` for each service, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"

leave() {
    skip services "$*"
    summary
    exit
}
[ "$(id -u)" = 0 ] || leave "not root: no root of Debian can be made"
for program in podman debootstrap jq; do
    command -v "$program" >/dev/null || leave "there is no $program here"
done
# Podman keeps its locks and sockets in /run, so the test gets a private /run.
if [ "${IN_NAMESPACE:-}" != yes ]; then
    rm -rf "$checks"
    IN_NAMESPACE=yes exec unshare --fork --kill-child --pid --mount --uts --ipc --mount-proc -- "$0" "$@"
fi
mount -t tmpfs tmpfs /run || exit

scratch=$(mktemp -d /var/tmp/clusteros-services-XXXXXX)
root=${SERVICES_ROOT:-$scratch/root}
trap 'podman rm --force services >/dev/null 2>&1; rm -rf --one-file-system "$scratch" "$checks"' EXIT
mkdir -p "$scratch" "$root"
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/data"\nrunroot = "/run/containers"\n' "$scratch" >"$scratch/storage.conf"
export CONTAINERS_STORAGE_CONF=$scratch/storage.conf

bin=${LAB_BIN:-}
if [ -z "$bin" ]; then
    (cd "$repo" && cargo build --locked --release --bins) || leave "unable to build: cargo failed"
    bin=${CARGO_TARGET_DIR:-$repo/target}/$(rustc -vV | sed -n 's/^host: //p')/release
fi

# --- the container -------------------------------------------------------------------------------------------------

packages=nginx-light,php8.2-fpm,postgresql-15,pgbouncer,postfix,cron,openssh-server,unbound,dns-root-data,redis-server
packages+=,rsyslog,haproxy,gunicorn,curl,procps,bind9-dnsutils,netcat-openbsd
if [ ! -e "$root/usr/sbin/nginx" ]; then
    debootstrap --variant=minbase --include="$packages" bookworm "$root" >"$scratch/debootstrap.log" 2>&1 || {
        tail -n 20 "$scratch/debootstrap.log"
        check root because "unable to make a root of Debian: debootstrap failed, see above"
        summary
        exit
    }
fi
cp "$bin"/{clusteros-init,logd,initctl} "$root/usr/bin/"
mkdir -p "$root/etc/cluster-os" "$root/srv"
cat >"$root/srv/app.py" <<'PY'
import subprocess

def app(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    if environ["PATH_INFO"] == "/database":
        query = ["psql", "--host=localhost", "--username=app", "-tAc", "select 6 * 7", "app"]
        return [subprocess.run(query, capture_output=True).stdout]
    return [b"hello\n"]
PY
# By default, Debian's pgbouncer admits only the users in its auth_file.
sed -i 's/^;*auth_type = .*/auth_type = any/' "$root/etc/pgbouncer/pgbouncer.ini"

# `start NUMBER [CHANGES]` starts a container with the NUMBERth unit table of the page, and with CHANGES as a file in
# units.d. It sets resource limits, because Podman's defaults are higher than some hosts allow.
start() {
    podman rm --force services >/dev/null 2>&1 || true
    awk -v wanted="$1" '/^```toml/ { number++; inside = 1; next } /^```/ { inside = 0 } inside && number == wanted' \
        "$repo/src/docs/reference/recipes.md" >"$root/etc/cluster-os/units.toml"
    rm -rf "${root:?}"/run/* "$root/etc/cluster-os/units.d"
    if [ -n "${2:-}" ]; then
        install -D /dev/stdin "$root/etc/cluster-os/units.d/changes.toml" <<<"$2"
    fi
    podman run --detach --name services --ulimit nofile=1024:1024 --ulimit nproc=1000:1000 --systemd=false --network none --tmpfs /run:exec \
        --rootfs "$root" /usr/bin/clusteros-init --budget 50s || return
    init=$(podman inspect --format '{{.State.Pid}}' services)
}
# `in_container COMMAND...` runs COMMAND in the container, whose PID 1 is $init. It is faster than `podman exec`.
init=
in_container() { nsenter --target "$init" --all -- "$@"; }
services_are_up() { podman exec services initctl status >/dev/null; }
services_come_up() { within "$generous" services_are_up || because "$(in_container initctl status)"; }

# --- one request for each service ----------------------------------------------------------------------------------

ask_nginx() { in_container curl -sf http://127.0.0.1/ | grep -i nginx; }
ask_php() { in_container nc -zU /run/php/php8.2-fpm.sock; }
ask_postgres() { in_container su postgres -c 'psql -tAc "select 6 * 7"' | grep 42; }
ask_pgbouncer() { in_container su postgres -c 'psql -p 6432 -tAc "show version" pgbouncer' | grep -i pgbouncer; }
ask_postfix() { in_container sh -c 'echo QUIT | nc -w 5 127.0.0.1 25' | grep '^220'; }
ask_cron() { in_container pgrep -x cron; }
ask_sshd() { in_container sh -c 'echo | nc -w 5 127.0.0.1 22' | grep SSH-2; }
ask_unbound() { in_container dig +time=2 +tries=1 @127.0.0.1 localhost | grep NOERROR; }
ask_redis() { in_container redis-cli ping | grep PONG; }
ask_rsyslog() {
    local word=$RANDOM-$RANDOM
    in_container logger "$word" || return
    # This wait is short, because it runs out while the service is off. The callers repeat the request.
    within 5 in_container grep -q "$word" /var/log/syslog
}
ask_haproxy() { in_container sh -c 'echo "show info" | nc -w 5 -U /run/haproxy/admin.sock' | grep '^Name: HAProxy'; }
ask_gunicorn() { in_container curl -sf http://127.0.0.1:8000/ | grep hello; }

# `unit_field NAME FILTER` applies a jq filter to the JSON status of the unit NAME. The exit status of
# `initctl status` is ignored, because it reflects all units.
unit_field() { jq -er ".units[] | select(.name == \"$1\") | $2" < <(in_container initctl status --json); }
service_is_up() { [ "$(unit_field "$1" .state)" = up ]; }
# `has_new_process NAME PID` succeeds if the unit is up with a process other than PID.
has_new_process() { unit_field "$1" "select(.state == \"up\" and .pid != $2)"; }

# `has_reload_signal NAME` succeeds if the unit's section in the table has the key `reload-signal`.
has_reload_signal() {
    awk -v unit="[unit.$1]" '/^\[/ { inside = index($0, unit) == 1 } inside && /^reload-signal/ { found = 1 } END { exit !found }' \
        "$root/etc/cluster-os/units.toml"
}

# `service NAME` checks that the service answers after a reload, a crash, and a stop and a start.
service() {
    local name=$1 process
    within "$generous" "ask_$name" || because "it does not answer: $(in_container initctl status "$name")" || return
    if has_reload_signal "$name"; then
        in_container initctl reload "$name" || because "it cannot be reloaded" || return
        within "$generous" "ask_$name" ||
            because "it does not answer after a reload: $(in_container initctl status "$name")" || return
        service_is_up "$name" || because "a reload ended it: $(in_container initctl status "$name")" || return
    fi

    process=$(unit_field "$name" .pid) &&
        in_container kill -9 "$process" ||
        because "it has no process" || return
    within "$generous" has_new_process "$name" "$process" ||
        because "it is not up after a crash: $(in_container initctl status "$name")" || return
    within "$generous" "ask_$name" ||
        because "it does not answer after a crash: $(in_container initctl status "$name")" || return

    in_container initctl stop "$name" --wait ||
        because "it does not stop: $(in_container initctl status "$name")" || return
    ! "ask_$name" || because "it is off and answers" || return

    in_container initctl start "$name" --wait ||
        because "it does not start again: $(in_container initctl status "$name")" || return
    within "$generous" "ask_$name" || because "it does not answer after a start"
}

ends() {
    podman stop --time 60 services || return
    local status
    status=$(podman inspect --format '{{.State.ExitCode}}' services)
    [ "$status" = 0 ] || because "it ended with $status: $(podman logs services 2>&1 | tail -n 5)"
}

# --- the application of the last table -----------------------------------------------------------------------------

start_application() {
    mkdir -p "$root/etc/app" || return
    (umask 077 && echo "$password" >"$root/etc/app/password") || return
    # The daily backup runs every two seconds here.
    start 3 '
        [unit.backup]
        schedule = "every 2s"
        [unit.app]
        health = { probe = ["curl", "-sfo", "/dev/null", "http://127.0.0.1:8000/"], every = "200ms", timeout = "1s" }
    ' || return
    within "$generous" ask_postgres || return
    in_container su postgres -c 'psql --set=ON_ERROR_STOP=1' <<SQL
drop database if exists app;
drop role if exists app;
create role app login password '$password';
create database app owner app;
SQL
}
job_has_run() { in_container initctl status | grep -E '^backup +job .*exit 0; next in'; }
back_up() {
    local database
    database=$(unit_field postgres .pid)
    # The job must keep its schedule of two seconds.
    within 10 job_has_run || because "no run succeeds: $(in_container initctl status backup)" || return
    in_container grep 'dump complete' /var/backups/app/app.sql || because "the backup is not whole" || return
    [ "$(unit_field postgres .pid)" = "$database" ] || because "a backup ended the database"
}
shows_failed_probe() { in_container initctl status app | grep 'health probe has failed'; }
notice_a_hanging_worker() {
    local process
    process=$(unit_field app .pid) &&
        in_container pkill -STOP -P "$process" ||
        because "there is no worker" || return
    # These limits follow from the probe's interval.
    within 10 shows_failed_probe ||
        because "the status shows no failed probe: $(in_container initctl status app)" || return
    within 20 has_new_process app "$process" ||
        because "it is not started again: $(in_container initctl status app)" || return
    within "$generous" ask_gunicorn || because "it does not answer: $(in_container initctl status app)"
}
# `tracks_daemon NAME` checks that PID 1 tracks the main process of a service that daemonises, across a reload and a
# crash.
tracks_daemon() {
    local name=$1 process
    within "$generous" "ask_$name" || because "it does not answer: $(in_container initctl status "$name")" || return
    process=$(unit_field "$name" .pid) &&
        in_container initctl reload "$name" ||
        because "it cannot be reloaded" || return
    within "$generous" "ask_$name" ||
        because "it does not answer after a reload: $(in_container initctl status "$name")" || return
    [ "$(unit_field "$name" .pid)" = "$process" ] &&
        in_container kill -9 "$process" ||
        because "a reload ended it" || return
    # This wait is shorter than PID 1's timers of 30 s, which would hide a missed exit.
    within 20 has_new_process "$name" "$process" ||
        because "it is not up after a crash: $(in_container initctl status "$name")" || return
    within "$generous" "ask_$name" || because "it does not answer after a crash: $(in_container initctl status "$name")"
}
postfix_logs() { in_container initctl logs syslog | grep "postfix/master.*$1"; }
log_by_syslog() {
    local line
    for line in 'daemon started' reload; do
        within "$generous" postfix_logs "$line" || because "no line of postfix says: $line" || return
    done
}
# Checks that the password appears in no process list, status, log or runtime file. grep runs outside the container,
# because its own command line contains the password.
keep_the_password() {
    in_container curl -sf http://127.0.0.1:8000/database | grep 42 ||
        because "the application cannot use the password" || return
    in_container sh -c 'ps axww; initctl status; initctl status --json; initctl metrics; initctl logs
        find /run /var/log -type f -exec cat {} +' >"$scratch/shown" || true
    podman logs services >>"$scratch/shown" 2>&1
    grep -a 'gunicorn.*app:app' "$scratch/shown" || because "the output of ps is missing" || return
    ! grep -a "$password" "$scratch/shown" || because "the password is shown"
}
ends_in_order() {
    local order
    ends || return
    # The units that have stopped since the shutdown began, in their order.
    order=$(podman logs services 2>&1 | sed -En '/shutting down/,$ s/.*info: (nginx|app|post[a-z]*) is down after.*/\1/p' | xargs)
    [[ $order == 'nginx app post'* ]] || because "the order is $order"
}

check services-start start 1
check services-come-up services_come_up
for name in nginx php postgres pgbouncer postfix cron sshd unbound redis rsyslog haproxy gunicorn; do
    check "$name" service "$name"
done
check services-are-all-up services_come_up
check services-end ends
check services-start-as-other-users start 2
check services-come-up-as-other-users services_come_up
for name in nginx php haproxy; do
    check "$name-as-another-user" service "$name"
done
check services-end-as-other-users ends
password=secret-$RANDOM-$RANDOM
check application-starts start_application
check application-comes-up services_come_up
check application-backup back_up
check application-hanging-worker notice_a_hanging_worker
for name in postfix nginx; do
    check "application-$name-in-the-background" tracks_daemon "$name"
done
check application-syslog log_by_syslog
check application-password keep_the_password
check application-ends-in-order ends_in_order
summary
