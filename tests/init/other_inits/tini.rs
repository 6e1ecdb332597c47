//! Test cases from the test suite of tini, and from the checks before each of its releases.
//!
//! The scripts use the shell functions of `PRELUDE` in `suite.rs`. `bash ears FILE` records the numbers of its signals
//! in FILE, and `hears FILE LINE` waits for a line there. A script sends 28 (WINCH) as a marker: once that is recorded,
//! an earlier signal would have been recorded too.

use crate::suite::{Case, Suite};

/// The cases and their expected output.
pub const SUITE: Suite = Suite {
    name: "tini",
    cases: &[
        Case {
            name: "every exit status becomes 0 if -e names it",
            script: r#"for n in {0..255}; do $init -e $n -- sh -c "exit $n" || echo "$n: $?"; done; echo asked"#,
            expected: "asked",
        },
        Case {
            name: "an exit status that no -e names stays",
            script: r#"
for n in 0 1 2 7 126 127 128 143 254 255; do others=(); for m in {0..255}; do [ "$m" = $n ] || others+=(-e "$m"); done
    $init "${others[@]}" -- sh -c "exit $n"; echo -n "$? "; done"#,
            expected: "0 1 2 7 126 127 128 143 254 255",
        },
        Case {
            name: "with -s, or TINI_SUBREAPER, it adopts and reaps, and says nothing",
            script: r#"
for variant in "$init -s" "env TINI_SUBREAPER= $init"; do
    $variant -- bash -c 'echo $PPID > init; for n in {1..50}; do (sleep 0.0$n &); done; until [ "$(wc -w < /proc/$PPID/task/$PPID/children)" = 1 ]; do :; done' 2>&1
    echo $?; done"#,
            expected: "0\n0",
        },
        Case {
            name: "with -w it warns of each that it reaps",
            script: r#"
$init -s -w -- bash -c 'for n in {1..9}; do (sh -c "until [ -e go ]; do :; done" &); done; touch go; until [ "$(wc -w < /proc/$PPID/task/$PPID/children)" = 1 ]; do :; done' 2>&1 |
    sed 's/([0-9]*)/(N)/; s/=.*/=N/' | uniq -c | sed 's/^ *//'"#,
            expected: "9 [WARN  tini (N)] Reaped zombie process with pid=N",
        },
        Case {
            name: "a signal ends the command, whose status tells which",
            script: r#"
for s in TERM USR1 USR2; do $init -s sleep 100 & await '[ "$(count sleep)" = 1 ]'; kill -$s $!; wait $!; echo -n "$? "; done"#,
            expected: "143 138 140",
        },
        Case {
            name: "with -g, or TINI_KILL_PROCESS_GROUP, signals go to the group",
            script: r#"
for variant in "$init -g" "env TINI_KILL_PROCESS_GROUP=1 $init"; do
    $variant -- bash -c 'trap "" USR1; env --default-signal=USR1 sleep 100; echo "woken: $?"' & await '[ "$(count sleep)" = 1 ]'
    kill -USR1 $!; wait $!; done"#,
            expected: "woken: 138\nwoken: 138",
        },
        Case {
            name: "without, they go to the command alone",
            script: r#"
$init -- bash -c 'trap "echo told > b" USR1; bash ears a & until wait; do :; done' & hears a ready; kill -USR1 $!; hears b told; kill -WINCH "$(cat a.pid)"; hears a 28; cat a"#,
            expected: "ready\n28",
        },
        Case {
            name: "where it is neither PID 1 nor a subreaper it warns, and orphans are others'",
            script: r#"
$init -- bash -c '(bash ears a &); until [ -s a ]; do :; done; sed -n "s/^PPid:.//p" "/proc/$(cat a.pid)/status"' 2> said
grep -o "zombie reaping won't work" said; TINI_VERBOSITY=0 $init true 2>&1"#,
            expected: "1\nzombie reaping won't work",
        },
        Case {
            name: "the command finds the signals blocked and ignored that were so before",
            script: r#"
env --ignore-signal=TTOU,SEGV,INT --block-signal=TTIN,ILL,TERM $init -s -- cat /proc/self/status |
    while read -r key set; do case $key in SigBlk: | SigIgn:) printf '%s %x\n' $key $((16#$set & 0x7fffffff)) ;; esac; done"#,
            expected: "SigBlk: 104008\nSigIgn: 200402",
        },
        Case {
            name: "with -p a signal comes when the parent ends",
            script: r#"
bash -c "$init -s -p SIGUSR1 -- bash ears a & wait" & hears a ready; kill -KILL $!; hears a 10; cat a"#,
            expected: "ready\n10",
        },
        Case {
            name: "the version",
            script: "$init --version >out; echo $?; cut -c1-13 out",
            expected: "0\ntini version",
        },
        Case { name: "no argument", script: "$init; echo $?", expected: "1" },
        Case {
            name: "a wrong option",
            script: "$init -z; echo $?; $init -e 256 true; echo $?; $init -p NONE true; echo $?",
            expected: "1\n1\n1",
        },
        Case { name: "options and no command", script: "$init -w; echo $?", expected: "1" },
        Case {
            name: "help and the licence",
            script: "for variant in -h -l; do $init $variant > text; echo $?; done",
            expected: "0\n0",
        },
        Case {
            name: "commands that say yes and no",
            script: "for variant in 'true' 'false' '-- true' '-- -- true'; do $init -vvv $variant > text; echo $?; done",
            expected: "0\n1\n0\n127",
        },
        Case {
            name: "what TINI_VERBOSITY and -v say",
            script: r#"
TINI_VERBOSITY=3 $init -s true 2>&1 | grep -o 'Received SIGCHLD'; $init -s -v -- sh -c 'exit 3' 2>&1 | sed "s/([0-9]*)/(N)/; s/pid '.*/pid/""#,
            expected: "Received SIGCHLD\n[INFO  tini (N)] Spawned child process 'sh' with pid\n\
                     [INFO  tini (N)] Main child exited normally (with status '3')",
        },
        Case {
            name: "a command that is not there, and one that cannot be executed",
            script: r#"
for variant in foobar123 /etc; do $init $variant 2>&1 | grep -o 'exec .* failed: .*'; $init $variant; echo $?; done"#,
            expected: "exec foobar123 failed: No such file or directory\n127\nexec /etc failed: Permission denied\n126",
        },
        Case { name: "stdin is the command's", script: "echo 'exit 5' | $init sh; echo $?", expected: "5" },
        Case {
            name: "as PID 1 on a terminal it runs a shell",
            script: r#"
echo 'exit 4' > keys; script --quiet --return --command "unshare --pid --fork --kill-child --mount-proc $init sh" /dev/null < keys > seen; echo $?"#,
            expected: "4",
        },
        Case {
            name: "Ctrl-C on the terminal ends the command, and as PID 1 it tells so",
            script: r#"
mkfifo keys; script --quiet --return --command "unshare --pid --fork --kill-child --mount-proc $init sleep 100" /dev/null < keys > seen & exec 7> keys
await '[ "$(count sleep)" = 1 ]'; printf '\003' >&7; wait $!; echo $?"#,
            expected: "130",
        },
    ],
};
