#!/usr/bin/env bash
# Runs an image with nginx, php-fpm and two workers under Docker: both with Debian's supervisord and without
# Python, with the lines from the guide. The configuration and the health check stay the same. It needs root, docker.io
# and debootstrap.
#
# The guide's lines for Alpine run on a root that has only BusyBox and Alpine's directories. It has no apk, so the optional
# line that keeps Alpine's main file is not tested.
#
#   LAB_BIN=DIR tests/init/supervisor-image.sh
#
# Prints `ok NAME` or `not ok NAME: why` for each check, and the totals as the last line.
set -uo pipefail

repo=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/kit/check.sh
. "$repo/tests/kit/check.sh"
# shellcheck source=tests/kit/engine.sh
. "$repo/tests/kit/engine.sh"
# shellcheck source=tests/kit/debian.sh
. "$repo/tests/kit/debian.sh"

bin=${LAB_BIN:?name the directory of the programs}
scratch=$(mktemp -d /var/tmp/clusteros-supervisor-XXXXXX)
trap 'engine_stop; rm -rf --one-file-system "$scratch"' EXIT
trap 'exit 130' INT TERM HUP
root=$scratch/root

write_application() {
    echo '<?php echo 6 * 7;' >"$root/srv/index.php"
    echo '<?php while (!file_exists("/dev/shm/broken")) usleep(200000); exit(1);' >"$root/srv/worker.php"
    printf '%s\n' '[global]' 'error_log = /dev/stderr' '[www]' 'user = www-data' 'listen = 127.0.0.1:9000' 'pm = static' \
        'pm.max_children = 2' >"$root/srv/php-fpm.conf"
    cat >"$root/srv/nginx.conf" <<'END'
pid /dev/shm/nginx.pid;
error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path /dev/shm/body; fastcgi_temp_path /dev/shm/fastcgi; proxy_temp_path /dev/shm/proxy;
    scgi_temp_path /dev/shm/scgi; uwsgi_temp_path /dev/shm/uwsgi;
    server {
        listen 8080;
        location / { include /etc/nginx/fastcgi_params; fastcgi_param SCRIPT_FILENAME /srv/index.php; fastcgi_pass 127.0.0.1:9000; }
    }
}
END
    cat "$root/etc/supervisor/supervisord.conf" - >"$root/etc/supervisord.conf" <<'END'
[program:php-fpm]
command=php-fpm8.2 -F --fpm-config /srv/php-fpm.conf -d opcache.enable=0
priority=5
stopsignal=QUIT
stdout_logfile=/dev/stdout
stdout_logfile_maxbytes=0
stderr_logfile=/dev/stderr
stderr_logfile_maxbytes=0

[program:nginx]
command=nginx -e stderr -c /srv/nginx.conf -g "daemon off;"
priority=10

[program:worker]
command=php8.2 worker.php
directory=/srv
process_name=%(program_name)s_%(process_num)02d
numprocs=%(ENV_WORKERS)s
user=www-data
autorestart=true
startsecs=3
redirect_stderr=true
stdout_logfile=/var/log/worker.log
END
}

# `guide_lines HEADING` prints the first Dockerfile block below that heading of the guide.
guide_lines() { sed -n "/^### $1/"',/^```$/p' "$repo/src/docs/guide/supervisord.md" | sed '1,/^```dockerfile/d; $d'; }

builds() {
    local package head=$'FROM base\nENV WORKERS=2\nHEALTHCHECK --interval=3s --retries=1 CMD supervisorctl status'
    debian_root "$root" --download-only nginx-light php8.2-fpm supervisor || return
    # The packages are only unpacked, because PHP's installation scripts start thousands of processes.
    for package in "$root"/var/cache/apt/archives/*.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -C "$root" --keep-directory-symlink -x || return
    done

    write_application || return
    tar -C "$root" --exclude=./var/{cache,lib}/apt -c . | docker import - base || return
    printf '%s\n' "$head" 'ENTRYPOINT ["supervisord", "-n", "-c", "/etc/supervisord.conf"]' |
        docker build --tag before - || return

    mkdir "$scratch/context" || return
    cp "$bin"/{clusteros-init,logd,initctl} "$scratch/context/" || return
    {
        printf '%s\n' "$head" 'RUN rm -r /usr/bin/python3* /usr/lib/python3* /usr/bin/supervisor* /var/log/supervisor'
        guide_lines Debian
        echo 'ENTRYPOINT ["/usr/bin/supervisord", "-n", "-c", "/etc/supervisord.conf"]'
    } >"$scratch/context/Dockerfile"
    docker build --network none --tag after "$scratch/context"
}

app_health_is() { [ "$(docker inspect --format '{{.State.Health.Status}}' app)" = "$1" ]; }
count_is() { [ "$(docker exec app supervisorctl status | grep -c " $1 ")" = "$2" ]; }

# `run_lifecycle ARGUMENT...` runs a container through a failure of its workers, their repair, and a stop.
run_lifecycle() {
    local status=0
    docker run --detach --name app --network none "$@" &&
        within "$generous" app_health_is healthy &&
        within "$generous" count_is RUNNING 4 &&
        [ "$(docker exec app php8.2 -r 'readfile("http://127.0.0.1:8080/");')" = 42 ] &&
        docker exec app touch /dev/shm/broken &&
        within "$generous" count_is FATAL 2 &&
        within "$generous" app_health_is unhealthy &&
        docker exec app rm /dev/shm/broken &&
        docker exec app supervisorctl start 'worker:*' &&
        within "$generous" app_health_is healthy &&
        docker stop app &&
        [ "$(docker inspect --format '{{.State.ExitCode}}' app)" = 0 ] || status=$?
    docker logs app
    docker rm --force app
    return "$status"
}

builds_alpine() {
    local context=$scratch/alpine
    mkdir -p "$context"/root/{bin,sbin,etc,run,srv,tmp,usr/{bin,sbin,local/bin},var/log} || return
    ln -s ../run "$context/root/var/run" || return
    cp "$(command -v busybox)" "$context/root/bin/" || return
    cp "$bin"/{clusteros-init,logd,initctl} "$context/" || return
    printf '%s\n' root:x:0:0::/root:/bin/sh nobody:x:65534:65534::/:/sbin/nologin >"$context/root/etc/passwd"
    echo 42 >"$context/root/srv/index.html"
    printf '[program:web]\ncommand=httpd -f -p 8080 -h /srv\nuser=nobody\n' >"$context/web.ini"

    {
        printf '%s\n' 'FROM scratch' 'COPY root /' 'RUN ["/bin/busybox", "--install", "-s"]'
        guide_lines Alpine
        printf '%s\n' 'COPY web.ini /etc/supervisor.d/' 'HEALTHCHECK --interval=3s --retries=1 CMD supervisorctl status'
    } >"$context/Dockerfile"
    docker build --network none --tag busybox-only "$context"
}

# `run_lifecycle_on_alpine COMMAND...` expects the socket and the log that Alpine's main file names, and no warning.
run_lifecycle_on_alpine() {
    local status=0
    docker run --detach --pull never --name app --network none busybox-only "$@" &&
        within "$generous" app_health_is healthy &&
        within "$generous" count_is RUNNING 1 &&
        [ "$(docker exec app wget -qO- http://127.0.0.1:8080/)" = 42 ] &&
        docker exec app test -S /run/supervisord.sock &&
        within "$generous" docker exec app grep 'success: web' /var/log/supervisord.log &&
        docker exec app supervisorctl restart web &&
        ! docker logs app 2>&1 | grep warning &&
        docker stop app &&
        [ "$(docker inspect --format '{{.State.ExitCode}}' app)" = 0 ] || status=$?
    docker logs app
    docker rm --force app
    return "$status"
}

if [ "$(id -u)" != 0 ] || ! command -v debootstrap >/dev/null || ! engine_start "$scratch/engine"; then
    skip supervisor "it needs root, debootstrap and a Docker engine"
    summary
    exit
fi
check images builds
check initctl run_lifecycle after
check read-only run_lifecycle --read-only --user 12345 after
check supervisord run_lifecycle before
check alpine-image builds_alpine
check alpine-named-file run_lifecycle_on_alpine /usr/bin/supervisord -n -c /etc/supervisord.conf
check alpine-default-file run_lifecycle_on_alpine supervisord -n
summary
