//! Test cases from the test suite of dumb-init.
//!
//! The scripts use the shell functions of `PRELUDE` in `suite.rs`. `bash ears FILE` records the numbers of its signals
//! in FILE, and `hears FILE LINE` waits for a line there. A script sends WINCH (28) as a marker: once that is recorded,
//! an earlier signal would have been recorded too. 20, 21 and 22 are TSTP, TTIN and TTOU, and 18 is CONT.

use crate::suite::{Case, Suite};

/// The cases and their expected output.
pub const SUITE: Suite = Suite {
    name: "dumb-init",
    cases: &[
        Case {
            name: "a TERM ends the whole group",
            script: r#"
for DUMB_INIT_DEBUG in 0 1; do export DUMB_INIT_DEBUG
    $init sh -c 'sleep 100 | sleep 100 & sleep 100 | sleep 100' & await '[ "$(count sleep)" = 4 ]'
    kill $!; wait $!; echo $?; await '[ "$(count sleep)" = 0 ]'
done"#,
            expected: "143\n143",
        },
        Case {
            name: "with -c, or DUMB_INIT_SETSID=0, it ends the command alone",
            script: r#"
$init -c bash -c 'bash ears a & wait' & hears a ready; kill $!; wait $!; echo $?
DUMB_INIT_SETSID=0 $init bash -c 'bash ears b & wait' & hears b ready; kill $!; wait $!; echo $?
for one in a b; do kill -WINCH "$(cat $one.pid)"; hears $one 28; cat $one; done"#,
            expected: "143\n143\nready\n28\nready\n28",
        },
        Case {
            name: "when the command ends, its group gets a TERM and is not waited for",
            script: r#"
$init bash -c 'bash ears a & until [ -s a ]; do :; done'; echo $?; hears a 15
kill -WINCH "$(cat a.pid)"; hears a 28; cat a"#,
            expected: "0\nready\n15\n28",
        },
        Case {
            name: "with -c it gets none",
            script: r#"
$init -c bash -c 'bash ears a & until [ -s a ]; do :; done'; echo $?
kill -WINCH "$(cat a.pid)"; hears a 28; cat a"#,
            expected: "0\nready\n28",
        },
        Case {
            name: "a program that is not there",
            script: r#"
for variant in "" -- -c "--single-child --"; do $init $variant /no/such 2>&1 | grep -x '\[dumb-init] /no/such: No such file or directory'
    $init $variant /no/such; echo $?; done"#,
            expected: "[dumb-init] /no/such: No such file or directory\n2\n[dumb-init] /no/such: No such file or directory\n2\n\
                     [dumb-init] /no/such: No such file or directory\n2\n[dumb-init] /no/such: No such file or directory\n2",
        },
        Case { name: "no argument", script: "$init; echo $?", expected: "1" },
        Case { name: "a wrong option", script: "$init --yolo true; echo $?", expected: "1" },
        Case {
            name: "help",
            script: "for variant in -h --help; do $init $variant > text; echo $?; done",
            expected: "0\n0",
        },
        Case {
            name: "the version, on stderr",
            script: "for variant in -V --version; do $init $variant 2>&1 > /dev/null | cut -c1-11; $init $variant; echo $?; done",
            expected: "dumb-init v\n0\ndumb-init v\n0",
        },
        Case {
            name: "what -v says",
            script: r#"
for variant in -v --verbose; do $init $variant echo oh, hi 2> said; sed 's/PID [0-9]*/PID N/' said | grep -v 'setsid\|tty'; grep -c 'setsid complete\.' said
done"#,
            expected: "oh, hi\n[dumb-init] Child spawned with PID N.\n[dumb-init] Received signal 17.\n\
                     [dumb-init] A child with PID N exited with exit status 0.\n[dumb-init] Forwarded signal 15 to children.\n\
                     [dumb-init] Child exited with status 0. Goodbye.\n1\n\
                     oh, hi\n[dumb-init] Child spawned with PID N.\n[dumb-init] Received signal 17.\n\
                     [dumb-init] A child with PID N exited with exit status 0.\n[dumb-init] Forwarded signal 15 to children.\n\
                     [dumb-init] Child exited with status 0. Goodbye.\n1",
        },
        Case {
            name: "what -v says with -c",
            script: r#"$init -v --single-child sh -c 'exit 3' 2>&1 | sed 's/PID [0-9]*/PID N/'"#,
            expected: "[dumb-init] Child spawned with PID N.\n[dumb-init] Received signal 17.\n\
                     [dumb-init] A child with PID N exited with exit status 3.\n[dumb-init] Forwarded signal 15 to children.\n\
                     [dumb-init] Child exited with status 3. Goodbye.",
        },
        Case {
            name: "wrong values of -r",
            script: r#"
for variant in -r "-r herp" "-r herp:derp" "-r 15" "-r 15::12" "-r 15:derp" "-r 15:12 -r" "-r 15:12 -r 0" "-r 15:12 -r 1:32"; do
    $init $variant echo hi; echo -n "$? "; done; $init -r '' echo hi; echo $?"#,
            expected: "1 1 1 1 1 1 1 1 1 1",
        },
        Case {
            name: "it is in the root, and its command where it was started",
            script: r#"
for DUMB_INIT_SETSID in 0 1; do export DUMB_INIT_SETSID
    (cd /tmp && $init sh -c 'until [ "$(readlink /proc/$PPID/cwd)" = / ]; do :; done; pwd'); done"#,
            expected: "/tmp\n/tmp",
        },
        Case {
            name: "the command's exit status",
            script: r#"
for DUMB_INIT_SETSID in 0 1; do export DUMB_INIT_SETSID
    for n in 0 1 2 32 64 127 254 255; do $init sh -c "exit $n"; echo -n "$? "; done; done"#,
            expected: "0 1 2 32 64 127 254 255 0 1 2 32 64 127 254 255",
        },
        Case {
            name: "the command is ended by a signal",
            script: r#"
for DUMB_INIT_SETSID in 0 1; do export DUMB_INIT_SETSID
    for n in 15 1 3 9; do $init sh -c "kill -$n \$\$"; echo -n "$? "; done; done"#,
            expected: "143 129 131 137 143 129 131 137",
        },
        Case {
            name: "every signal reaches the command, those of faults, too",
            script: r#"
for DUMB_INIT_SETSID in 0 1; do export DUMB_INIT_SETSID
    $init bash ears a$DUMB_INIT_SETSID & hears a$DUMB_INIT_SETSID ready
    for s in {1..16} 18 {23..31}; do [ $s = 9 ] || { kill -$s $!; hears a$DUMB_INIT_SETSID $s; }; done
    wc -l < a$DUMB_INIT_SETSID; done"#,
            expected: "26\n26",
        },
        Case {
            name: "the same as PID 1",
            script: r#"
unshare --pid --fork --kill-child $init bash ears a & hears a ready; first=$(child $!)
for s in {1..16} 18 {23..31}; do [ $s = 9 ] || { kill -$s $first; hears a $s; }; done; wc -l < a"#,
            expected: "26",
        },
        Case {
            name: "signals are rewritten",
            script: r#"
n=0; for variant in "" "-r 15:2" "-r 15:2 -r 2:15 -r 3:3" "-r 1:31 -r 31:1"; do n=$((n + 1)); $init $variant bash ears a$n & hears a$n ready; lines=1
    for s in TERM QUIT CONT INT HUP SYS; do kill -$s $!; lines=$((lines + 1)); await "[ \$(wc -l < a$n) = $lines ]"; done; echo $(cat a$n); done"#,
            expected: "ready 15 3 18 2 1 31\nready 2 3 18 2 1 31\nready 2 3 18 15 1 31\nready 15 3 18 2 31 1",
        },
        Case {
            name: "signals are dropped",
            script: r#"
$init -r 15:3 -r 2:0 -r 28:0 bash ears a & hears a ready; kill -TERM $!; hears a 3; kill -INT $!; kill -WINCH $!; kill -HUP $!; hears a 1; cat a"#,
            expected: "ready\n3\n1",
        },
        Case {
            name: "a signal of job control stops the group and itself, until CONT",
            script: r#"
$init bash ears a & init=$!; hears a ready; child=$(cat a.pid); for s in TSTP TTIN TTOU; do
    kill -$s $init; await '[ "$(state $init)$(state $child)" = TT ]'; kill -CONT $init; hears a 18; sleeps $init; : > a
done"#,
            expected: "S\nS\nS",
        },
        Case {
            name: "with -c the command is told, and it stops itself",
            script: r#"
$init -c bash ears a & init=$!; hears a ready; for s in 20 21 22; do
    kill -$s $init; hears a $s; await '[ "$(state $init)" = T ]'; kill -CONT $init; hears a 18; sleeps $init; : > a
done"#,
            expected: "S\nS\nS",
        },
        Case {
            name: "the signals of job control are rewritten, and it stops itself",
            script: r#"
$init -r 21:15 -r 22:2 -r 20:1 bash ears a & init=$!; hears a ready; for s in 21:15 22:2 20:1; do
    kill -${s%:*} $init; hears a ${s#*:}; await '[ "$(state $init)" = T ]'; kill -CONT $init; hears a 18; : > a; done; echo all"#,
            expected: "all",
        },
        Case {
            name: "as PID 1 it passes on what stops the command, and CONT",
            script: r#"
unshare --pid --fork --kill-child $init bash ears a & hears a ready; first=$(child $!); child=$(child "$first")
kill -TSTP "$first"; await '[ "$(state "$child")" = T ]'; kill -CONT "$first"; hears a 18; sleeps "$first""#,
            expected: "S",
        },
        Case {
            name: "the command writes to a terminal",
            script: r#"printf '1\n2\n3\n' > text; script --quiet --return --command "exec $init tac text" /dev/null | tr -d '\r'"#,
            expected: "3\n2\n1",
        },
        Case {
            name: "the command has the terminal, with job control",
            script: r#"
for DUMB_INIT_SETSID in 0 1; do export DUMB_INIT_SETSID
    script --quiet --return --command "exec $init bash -mc 'echo \$-; ps -o tpgid= -o pgid= -p \$\$'" /dev/null | tr -d '\r' |
        { read -r flags; read -r front own; case $flags in *m*) echo -n "job control, " ;; esac; [ "$front" = "$own" ] && echo foreground; }
done"#,
            expected: "job control, foreground\njob control, foreground",
        },
        Case {
            name: "the signals of the terminal's hand-over are not the command's",
            script: r#"
script --quiet --return --command "exec $init -v sleep 100" /dev/null > said & await "grep -q 'hand-off signal 18' said"; await '[ "$(count sleep)" = 1 ]'
pid=$(sed -n 's/.*PID \([0-9]*\)\..*/\1/p' said); kill -HUP "$(sed -n 's/^PPid:\t//p' /proc/$pid/status)"; wait $!; echo $?
grep -o 'hand-off signal [0-9]*' said; grep -o 'Forwarded signal [0-9]*' said"#,
            expected: "129\nhand-off signal 1\nhand-off signal 18\nForwarded signal 1\nForwarded signal 15",
        },
        Case {
            name: "as PID 1 it reaps",
            script: r#"
unshare --pid --fork --kill-child --mount-proc $init bash -c 'for n in {1..20}; do (true &); done; exec sleep 100' & await '[ "$(count sleep)" = 1 ]'
first=$(child $!); await '[ "$(wc -w < /proc/$first/task/$first/children)" = 1 ]'; echo reaped"#,
            expected: "reaped",
        },
    ],
};
