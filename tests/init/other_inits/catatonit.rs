//! Test cases about catatonit, which has no test suite: they come from its manual and from its list of fixed bugs.
//!
//! The scripts use the shell functions of `PRELUDE` in `suite.rs`. `bash ears FILE` records the numbers of its signals
//! in FILE, and `hears FILE LINE` waits for a line there. A script sends 28 (WINCH) as a marker: once that is recorded,
//! an earlier signal would have been recorded too.

use crate::suite::{Case, Suite};

/// The cases and their expected output.
pub const SUITE: Suite = Suite {
    name: "catatonit",
    cases: &[
        Case { name: "no command", script: "$init; echo $?", expected: "1" },
        Case { name: "a wrong option", script: "$init --yolo true; echo $?; $init -x true; echo $?", expected: "1\n1" },
        Case { name: "CATATONIT_LOG is reserved", script: "CATATONIT_LOG= $init echo ran; echo $?", expected: "1" },
        Case {
            name: "a command that is not there, and one that cannot be executed",
            script: "for variant in foobar123 /etc /etc/passwd; do $init $variant; echo $?; done",
            expected: "1\n1\n1",
        },
        Case {
            name: "the command's exit status, 127 among them, and its signal",
            script: r#"
for n in 0 1 127 255; do $init -- sh -c "exit $n"; echo -n "$? "; done; $init -- sh -c 'kill -KILL $$'; echo $?"#,
            expected: "0 1 127 255 137",
        },
        Case {
            name: "docker understands its version",
            script: "for variant in -V --version; do $init $variant | cut -c1-13; done",
            expected: "tini version \ntini version",
        },
        Case {
            name: "help and the licence",
            script: "for variant in -h -L; do $init $variant > text; echo $?; done",
            expected: "0\n0",
        },
        Case {
            name: "signals go to the command alone, with -g to its group",
            script: r#"
for variant in "" -g; do f=a$variant
    $init $variant -- bash -c "trap 'echo told > $f.told' USR1; bash ears $f & until wait; do :; done" & hears $f ready
    kill -USR1 $!; hears $f.told told; [ -z "$variant" ] || hears $f 10; kill -WINCH "$(cat ./$f.pid)"; hears $f 28; echo $(cat ./$f); done"#,
            expected: "ready 28\nready 10 28",
        },
        Case {
            name: "the signals of job control are not passed on",
            script: r#"
$init -- bash ears a & hears a ready; kill -TSTP $!; kill -TTIN $!; kill -TTOU $!; kill -WINCH $!; hears a 28; cat a"#,
            expected: "ready\n28",
        },
        Case {
            name: "where it is not PID 1 it adopts orphans",
            script: r#"
$init -- bash -c '(bash ears a &); until [ -s a ]; do :; done; [ "$(sed -n "s/^PPid:.//p" "/proc/$(cat a.pid)/status")" = $PPID ] && echo adopted'"#,
            expected: "adopted",
        },
        Case {
            name: "what outlives the command there goes on",
            script: r#"
$init -- bash -c 'bash ears a & until [ -s a ]; do :; done; exit 6'; echo $?; kill -WINCH "$(cat a.pid)"; hears a 28; cat a"#,
            expected: "6\nready\n28",
        },
        Case {
            name: "it holds no descriptor of the command's",
            script: r#"
mkfifo pipe; (cat pipe > text; echo over) & $init -- bash -c 'exec 5>&-; until [ -e go ]; do :; done' 5> pipe & await '[ -e text ]'; wait %1; touch go"#,
            expected: "over",
        },
        Case {
            name: "sockets that were passed to it are the command's",
            script: r#"
unshare --pid --fork --kill-child --mount-proc env LISTEN_PID=1 LISTEN_FDS=1 $init -- sh -c '[ $LISTEN_PID = $$ ] && echo mine'
LISTEN_PID=99 $init -- sh -c 'echo $LISTEN_PID'"#,
            expected: "mine\n99",
        },
        Case {
            name: "-P waits for INT or TERM",
            script: r#"
for s in TERM INT; do unshare --pid --fork --kill-child $init -P & await '[ "$(child $!)" ]'; first=$(child $!); await '[ /proc/$first/exe -ef $init ] && grep -q "^SigBlk:.*[^0]$" /proc/$first/status'
    kill -HUP "$first"; kill -$s "$first"; wait $!; echo $?; done"#,
            expected: "0\n0",
        },
        Case {
            name: "many ends at once, the command's among them",
            script: r#"for n in {1..30}; do $init -- bash -c '(true &); (true &); true & exit 3' || echo -n "$? "; done"#,
            expected: "3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3 3",
        },
    ],
};
