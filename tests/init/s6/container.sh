# Runs the image of image.sh as a container, and reads what its services have noted. run.sh sources this file.
# shellcheck shell=bash disable=SC2016,SC2034,SC2154

# The options of `docker run`, which a check may set before `start`.
variables=() user=() parent=() workdir=/

# Installs two programs. `note WORD...` appends a line to the events. `serve NAME [SECONDS]` is a daemon that notes its
# start and each signal, and needs SECONDS to stop.
install_recorders() {
    mkdir -m 777 /run/data "$image/data"
    mount --bind /run/data "$image/data"
    install -m 666 /dev/null /run/data/events

    program /usr/local/bin/note '#!/bin/sh
        echo "$*" >>/data/events'
    program /usr/local/bin/serve '#!/usr/bin/perl
        my ($name, $seconds, $stops) = @ARGV;
        sub note { open my $file, ">>", "/data/events"; print $file "$name $_[0]\n" }
        $SIG{$_} = sub { note $_[0] } for qw(HUP USR1);
        $SIG{$_} = sub { note $_[0]; $stops = 1 } for qw(TERM QUIT);
        note "up";
        if (open my $descriptor, ">&=", 3) { print $descriptor "\n"; close $descriptor }
        select undef, undef, undef, 0.05 until $stops;
        if ($seconds) { select undef, undef, undef, $seconds; note "down" }'
}

# `daemon NAME [DEPENDENCY...]` adds a longrun that is ready once it handles its signals.
daemon() {
    longrun "$1" "exec serve $1" "${@:2}"
    write "$sources/$1/notification-fd" 3
}

# `start [CMD...]` is `docker run -d`. The output goes through a pipe to /run/output.
start() {
    env --default-signal unshare --pid --fork --kill-child --mount-proc --root="$image" --wd="$workdir" \
        "${user[@]}" env -i PATH="$image_path" "${variables[@]}" "${parent[@]}" "${entrypoint[@]}" "$@" \
        </dev/null > >(cat >>/run/output) 2>&1 &
    container=$!
}

first_process() { pgrep -P "$container" | tail -n 1; }
has_ended() { [ ! -e "/proc/$container" ]; }

# `inside COMMAND...` is `docker exec`.
inside() {
    nsenter --target "$(first_process)" --pid --mount --root --wd "${user[@]}" env -i PATH="$image_path" "${variables[@]}" "$@"
}

# `ends_with STATUS` waits for the container to exit.
ends_with() {
    local status=0
    within "$patience" has_ended || because 'the container does not exit'
    wait "$container" || status=$?
    [ "$status" = "$1" ] || because "the container exits with $status, not $1"
}

# `stop [STATUS]` is `docker stop`.
stop() {
    kill "$(first_process)"
    ends_with "${1:-0}"
}

count() { grep -cxF "$1" /run/data/events || true; }
has_happened() { [ "$(count "$1")" -ge "${2:-1}" ]; }

# `wait_for_event EVENT [TIMES]`
wait_for_event() { within "$patience" has_happened "$@" || because "no event: $*"; }

# `events_are EVENT...` compares all events, in their order, and then forgets them.
events_are() {
    diff <(for event; do echo "$event"; done) /run/data/events
    : >/run/data/events
}

# `events_in_any_order EVENT...`
events_in_any_order() {
    diff <(printf '%s\n' "$@" | sort) <(sort /run/data/events)
    : >/run/data/events
}

has_printed() { within "$patience" grep -qE "$1" /run/output || because "the output lacks $1"; }
