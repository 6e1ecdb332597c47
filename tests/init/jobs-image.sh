#!/usr/bin/env bash
# Runs nginx, php-fpm and three jobs under Docker with a read-only root and an arbitrary uid, from the README's
# Dockerfile. The container is restarted twice: during a run, and just before one. No run may be missed or doubled. It
# needs root, docker.io and debootstrap.
#
#   LAB_BIN=DIR tests/init/jobs-image.sh              an hour
#   MINUTES=8 LAB_BIN=DIR tests/init/jobs-image.sh    the shortest form
#
# Prints `ok NAME` or `not ok NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"

bin=${LAB_BIN:?name the directory of the programs}
minutes=${MINUTES:-60}
scratch=$(mktemp -d /var/tmp/clusteros-jobs-XXXXXX)
trap 'engine_stop; rm -rf --one-file-system "$scratch"' EXIT
trap 'exit 130' INT TERM HUP
context=$scratch/context runs=$scratch/runs

write_context() {
    mkdir -p "$context/srv" || return
    cp "$bin"/{clusteros-init,logd,initctl} "$context/" || return
    {
        printf 'FROM base\nCOPY srv /srv\nHEALTHCHECK --interval=20s CMD ["initctl", "status"]\n'
        sed -n '/^COPY clusteros-init logd initctl/,/^ENTRYPOINT/p' "$repo/README.md"
    } >"$context/Dockerfile"

    echo '<?php echo time(), PHP_EOL;' >"$context/srv/time.php"
    printf '%s\n' '[global]' 'error_log = /dev/stderr' '[www]' 'listen = 127.0.0.1:9000' 'pm = static' 'pm.max_children = 2' \
        >"$context/srv/php-fpm.conf"
    cat >"$context/srv/nginx.conf" <<'END'
pid /dev/shm/nginx.pid;
error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path /dev/shm/body; fastcgi_temp_path /dev/shm/fastcgi; proxy_temp_path /dev/shm/proxy;
    scgi_temp_path /dev/shm/scgi; uwsgi_temp_path /dev/shm/uwsgi;
    server {
        listen 8080;
        location / { include /etc/nginx/fastcgi_params; fastcgi_param SCRIPT_FILENAME /srv/time.php; fastcgi_pass 127.0.0.1:9000; }
    }
}
END
    cat >"$context/units.toml" <<'END'
[unit.php]
exec  = ["php-fpm8.2", "--nodaemonize", "--fpm-config", "/srv/php-fpm.conf", "-d", "opcache.enable=0"]
ready = "notify"
stop-signal = "QUIT"

[unit.nginx]
exec  = ["nginx", "-e", "stderr", "-c", "/srv/nginx.conf"]
needs = ["php", "report"]
pid-file = "/dev/shm/nginx.pid"
stop-signal = "QUIT"

[unit.request]
type  = "oneshot"
exec  = ["sh", "-c", "curl -sf http://127.0.0.1:8080/ >>/runs/request"]
needs = ["nginx"]
schedule = "* * * * *"
catch-up = true

[unit.backup]
type  = "oneshot"
exec  = ["sh", "-c", "began=$(date +%s); sleep 20; echo $began >>/runs/backup"]
schedule = "every 2m"
catch-up = true

[unit.report]
type  = "oneshot"
exec  = ["sh", "-c", "date +%s >>/runs/report; { sleep 2; echo >>/runs/tasks; } &"]
schedule     = "*/3 * * * *"
time-zone    = "Asia/Kathmandu"
run-at-start = true
END
}

builds() {
    debootstrap --variant=minbase --include=nginx-light,php8.2-fpm,curl,tzdata bookworm "$scratch/root" || return
    tar -C "$scratch/root" -c . | docker import - base || return
    write_context || return
    docker build --tag jobs "$context"
}

jobs_are_up() { docker exec jobs initctl status; }
# `sleep_until SECOND` waits until the clock shows that Unix time, which may have a fraction.
sleep_until() { sleep "$(awk -v at="$1" -v now="$EPOCHREALTIME" 'BEGIN { print (at > now ? at - now : 0) }')"; }

starts() {
    install -d -o 12345 "$runs" "$scratch/state" || return
    # The runs are counted from the next multiple of six minutes on, at which all three jobs are due.
    first=$(((EPOCHSECONDS + 30) / 360 * 360 + 360))
    sleep_until $((first - 20))
    # The container must be up before that time.
    docker run --detach --name jobs --read-only --user 12345 --network none --volume "$runs:/runs" \
        --volume "$scratch/state:/var/lib/cluster-os" jobs || return
    within 15 jobs_are_up
}

# `restarts SECOND` restarts the container at that time.
restarts() {
    sleep_until "$1"
    docker restart jobs || return
    within 30 jobs_are_up
}

stays_healthy() {
    # The last run of backup has ended by then.
    last=$((first + minutes * 60))
    while [ "$EPOCHSECONDS" -lt $((last + 25)) ]; do
        jobs_are_up || return
        sleep 5
    done
    [ "$(docker inspect --format '{{.State.Health.Status}}' jobs)" = healthy ] || return
    docker stop jobs || return
    [ "$(docker inspect --format '{{.State.ExitCode}}' jobs)" = 0 ]
}

# `once_each JOB PERIOD [TIME...]` checks that JOB has run exactly once in each PERIOD, and once more at each TIME.
once_each() {
    local job=$1 period=$2
    shift 2
    periods() { awk -v period="$period" '{ print int($1 / period) }' | sort -n; }
    # Compares the numbers of the periods in which a run was due with those in which the job has run.
    diff <({ seq "$first" "$period" "$last" && for at; do echo "$at"; done; } | periods) <(periods <"$runs/$job") ||
        because "< is missed, > is doubled"
}

# Each run of `report` leaves a background task, which writes one line when it ends.
tasks_end() { [ "$(wc -l <"$runs/tasks")" = "$(wc -l <"$runs/report")" ]; }

if [ "$(id -u)" != 0 ] || ! command -v debootstrap >/dev/null || ! engine_start "$scratch/engine"; then
    skip jobs "it needs root, debootstrap and a Docker engine"
    summary
    exit
fi
check image builds
check start starts
if [ "$failed" = 0 ]; then
    # The first restart comes 10 s into a run of backup, and the second 0.3 s before one. At neither time is report due.
    # The schedules repeat every 360 s. The restarts come after about one third and two thirds of the test.
    cycles=$((minutes / 18))
    during=$((first + cycles * 360 + 130)) before=$((first + cycles * 720 + 239))
    check restart-during-a-run restarts "$during"
    check restart-before-a-run restarts "$before.7"
    check healthy stays_healthy
    check request once_each request 60
    check backup once_each backup 120
    # With `run-at-start`, report also runs at the start of the container, and at both restarts.
    check report once_each report 180 $((first - 20)) "$during" "$before"
    check tasks tasks_end
fi
[ "$failed" = 0 ] || docker logs --tail 200 jobs
summary
