#!/usr/bin/python3
"""Runs random files under Debian's supervisord and under ours, each as PID 1 with an empty environment.

    LAB_BIN=DIR tests/init/supervisor/lifetimes.py [FIRST_SEED [COUNT]]

The programs crash early or late, stop slowly, or ignore their stop signal. Once all have settled, PID 1 gets TERM again
and again. Both supervisors must give the same starts with the same environment, events, final states, signals, order
of stops, output and exit code. It needs root and the package supervisor. A seed takes about 25 mostly idle seconds.
"""
import concurrent.futures, contextlib, itertools, os, pathlib, random, re, signal, subprocess, sys, tempfile, time, xmlrpc.client

from supervisor.xmlrpc import SupervisorTransport

# The arguments are the seconds that a stop takes, and SECONDS:EXIT for each run but the last.
PROGRAM = r"""
name=$SUPERVISOR_PROCESS_NAME delay=$1
echo $(env | grep -v 'PWD=\|_URL=' | sort) >>$name.starts
shift $(wc -l <$name.starts)
echo "@$name out $1"; echo "@$name err $1" >&2
if [ "$1" ]; then
    sleep ${1%:*}
    [ ${1#*:} != kill ] || kill -KILL $$
    exit ${1#*:}
fi
pause() { read -t $1 <>silence; }
(trap "echo USR1 >$name.child; exit" USR1; touch $name.forked; while :; do pause 0.5; done) >/dev/null 2>&1 &
for signal in TERM USR1 HUP; do
    trap "echo $SUPERVISOR_GROUP_NAME $name $signal >>stops; sleep $delay; echo $SUPERVISOR_GROUP_NAME $name done >>stops; exit" $signal
done
touch $name.stays
while :; do pause 0.5; done
"""
LISTENER = r"""
while echo READY && read -r header && read -rN "${header##*len:}" payload; do
    name=${header#*eventname:}
    echo "${payload% pid:*} ${name% *}" >>events
    printf 'RESULT 2\nOK'
done
"""
HEAD = """[supervisord]
nodaemon=true
[unix_http_server]
file=%(here)s/sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
[eventlistener:listener]
command=/bin/bash listener
events=PROCESS_STATE
buffer_size=1000
"""


def configuration(seed):
    """The times are seconds away from each limit, because supervisord looks at its programs only once a second."""
    draw = random.Random(seed)
    text, names = HEAD, draw.sample("abcdefgh", draw.randint(3, 6))
    for name in names:
        runs = [f"{draw.choice([0, 0, 5])}:{draw.choice([0, 1, 2, 'kill'])}" for _ in range(draw.randint(0, 3))]
        delay, wait = draw.choice([(0.5, 30), (2, 30), (100, 3)])
        choices = dict(
            autostart=["true"] * 7 + ["false"], autorestart=["true", "true", "false", "unexpected"], exitcodes=["0", "0,2", "2"],
            startsecs=[0, 4, 4], startretries=[0, 1, 3], priority=[1, 999, 999], stopsignal=["TERM", "USR1", "HUP"],
            stopwaitsecs=[wait], stopasgroup=["true", "false"], redirect_stderr=["true", "false"],
            stdout_logfile=["/dev/stdout", f"{name}.out", "NONE"], stdout_logfile_maxbytes=[0],
            stderr_logfile=["/dev/stdout", "/dev/stderr", f"{name}.err"], stderr_logfile_maxbytes=[0],
        )
        text += f"[program:{name}]\ncommand=/bin/bash program {delay} {' '.join(runs)}\n"
        text += "".join(f"{key}={draw.choice(values)}\n" for key, values in choices.items())
    return text + draw.choice(["", f"[group:both]\nprograms={names[0]},{names[1]}\n"])


def lines(path):
    return path.read_text().splitlines() if path.exists() else []


def settle(directory):
    """Waits until nothing has changed for three seconds. Returns the states and the events."""
    before, since, end = None, 0, time.monotonic() + 120
    while time.monotonic() < end:
        time.sleep(0.5)
        if not (directory / "events").exists():
            continue
        transport = SupervisorTransport(None, None, f"unix://{directory}/sock")
        infos = xmlrpc.client.ServerProxy("http://localhost", transport).supervisor.getAllProcessInfo()
        states = {info["name"]: (info["statename"], info["exitstatus"]) for info in infos if info["name"] != "listener"}
        stays = lambda name: all((directory / f"{name}.{end}").exists() for end in ["stays", "forked"])
        is_final = all(state in ["STOPPED", "EXITED", "FATAL"] or state == "RUNNING" and stays(name) for name, (state, _) in states.items())
        now = states, sorted(lines(directory / "events"), key=lambda line: line.split()[0])
        if now != before or not is_final:
            before, since = now, time.monotonic()
        elif time.monotonic() > since + 3:
            return now
    raise TimeoutError(f"the programs do not settle: {before}")


def live(command, text):
    """Runs one supervisor to its end. Returns all that is compared, by its name."""
    with tempfile.TemporaryDirectory() as directory:
        directory = pathlib.Path(directory)
        for name, content in [("supervisord.conf", text), ("program", PROGRAM), ("listener", LISTENER)]:
            (directory / name).write_text(content)
        os.mkfifo(directory / "silence")
        script = 'for at in /run /var/log /dev/shm; do mount -t tmpfs none $at; done; exec env -i PATH=/usr/bin:/bin "$@"'
        argv = ["unshare", "-pfn", "--kill-child", "--mount-proc", "sh", "-ec", script, "-", *command, "supervisord.conf"]
        outer = subprocess.Popen(argv, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        try:
            states, events = settle(directory)
            init = os.pidfd_open(int(subprocess.check_output(["pgrep", "-P", str(outer.pid)])))
            with contextlib.suppress(ProcessLookupError):
                for _ in range(4):
                    signal.pidfd_send_signal(init, signal.SIGTERM)
                    time.sleep(0.3)
            outputs = outer.communicate(timeout=120)
        finally:
            outer.kill()

        seen = dict(states=states, events=events, code=outer.returncode)
        groups = itertools.groupby(lines(directory / "stops"), lambda line: line.split()[0])
        seen["stops"] = [sorted(group) for _, group in groups]
        for name, output in zip(["stdout", "stderr"], outputs):
            seen[name] = sorted(re.findall(r"^@.*", output, re.M), key=lambda line: line.split()[:2])
        return seen | {path.name: lines(path) for path in directory.glob("?.*") if lines(path)}


def compare(seed):
    text = configuration(seed)
    commands = [["/usr/bin/supervisord", "-q", ".", "-c"], [os.path.abspath(os.environ["LAB_BIN"]) + "/initctl", "run"]]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(lambda command: live(command, text), commands)
    differences = [f"{key}:\n  theirs {theirs.get(key)}\n  ours   {ours.get(key)}" for key in theirs | ours if theirs.get(key) != ours.get(key)]
    print("\n".join([f"not ok seed {seed}", *differences, text]) if differences else f"ok seed {seed}", flush=True)
    return not differences


first, count = (int(word) for word in sys.argv[1:] + ["1", "12"][len(sys.argv) - 1:])
with concurrent.futures.ThreadPoolExecutor(4) as pool:
    results = list(pool.map(compare, range(first, first + count)))
print(f"{sum(results)} passed, {results.count(False)} failed, 0 skipped")
sys.exit(not all(results))
