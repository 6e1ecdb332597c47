#!/usr/bin/python3
"""Runs each FILE under Debian's supervisord and under `initctl run`, and compares how the programs are started.

    LAB_BIN=DIR tests/init/supervisor/compare.py FILE...

It compares argv, environment, user, groups, umask, directory, and the order of the pids.

No command of a FILE is run. Each FILE gets an overlay of the root directory without a network, in which a stand-in
replaces the programs, and in which the users, directories and variables of the FILE exist. It needs root, cc and the
package supervisor.
"""
import ctypes, os, pathlib, pwd, re, shlex, shutil, subprocess, sys, tempfile, time, traceback

from supervisor import options

CONFIGURATION = "/app/supervisord.conf"
NEW_MOUNTS, NEW_PIDS, NEW_NETWORK = 0x20000, 0x20000000, 0x40000000
libc = ctypes.CDLL(None)


def child(work):
    """Calls work() in a child, whose exit status is the result. Returns the pid."""
    pid = os.fork()
    if pid == 0:
        try:
            os._exit(work())
        except BaseException:
            traceback.print_exc()
            os._exit(3)
    return pid


def enter_overlay(scratch):
    assert libc.unshare(NEW_MOUNTS | NEW_NETWORK) == 0
    script = """mount --make-rprivate /; ip link set lo up; mount -t tmpfs none "$0/layers"; cd "$0/layers"
        mkdir upper work root; mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work none root; cd root
        mkdir -p app ours started; chmod 1777 started; mount --bind "$1" ours; cp "$0/stand-in" .
        mount -t tmpfs none dev; mkdir -m 1777 dev/shm; cp -a /dev/null /dev/fd /dev/stdout /dev/stderr dev"""
    subprocess.run(["sh", "-ec", script, scratch, os.path.abspath(os.environ["LAB_BIN"])], check=True)
    os.chroot(f"{scratch}/layers/root")
    os.chdir("/app")


def add_user(name):
    users = {key: user.pw_uid for user in pwd.getpwall() for key in (user.pw_name, str(user.pw_uid))}
    uid = users.get(name, int(name) if name.isdigit() else 3000 + len(users))
    if name not in users:
        with open("/etc/passwd", "a") as passwd, open("/etc/group", "a") as group:
            passwd.write(f"{name}:x:{uid}:{uid + 1}::/home/{name}:/bin/sh\n")
            group.write(f"more{uid}:x:{uid + 2}:{name}\n")
    return uid


def add_directory(path):
    if not path.startswith(("/dev", "/proc")):
        os.makedirs(path or ".", exist_ok=True)
        os.chmod(path or ".", 0o1777)
    return path


def furnish(text):
    """Creates what the file needs, as Supervisor's parser asks for it. Returns the number of programs that start."""
    pathlib.Path(CONFIGURATION).write_bytes(text)
    os.environ.clear()
    os.environ.update(PATH="/usr/local/bin:/usr/bin:/bin", HOME="/root")
    # "1" is valid as a number, a boolean, a user and a path.
    os.environ.update({name.decode(): "1" for name in re.findall(rb"%\(ENV_(\w+)\)", text) if name not in os.environb})
    os.environ.update({name.decode(): "info" for name in re.findall(rb"loglevel *= *%\(ENV_(\w+)\)", text)})
    datatypes = sys.modules["supervisor.datatypes"]
    options.name_to_uid = datatypes.name_to_uid = add_user
    options.existing_directory = add_directory
    options.existing_dirpath = datatypes.existing_dirpath = lambda path: (add_directory(os.path.dirname(path)), path)[1]
    parsed = options.ServerOptions()
    parsed.realize(["-n", "-c", CONFIGURATION])
    for server in parsed.server_configs:
        add_directory(os.path.dirname(server.get("file", "")))
    processes = [process for group in parsed.process_group_configs for process in group.process_configs]
    for process in processes:
        program, directory = shlex.split(process.command)[0], add_directory(process.directory or ".")
        for base in [".", directory] if "/" in program else process.get_path()[:1]:
            path = pathlib.Path(base, program)
            add_directory(str(path.parent))
            path.unlink(missing_ok=True)
            os.link("/stand-in", path)
    return sum(process.autostart for process in processes)


def started():
    """The records of the stand-ins, in the order of their pids."""
    pids = sorted(int(name) for name in os.listdir("/started") if name.isdigit())
    texts = [pathlib.Path(f"/started/{pid}").read_text().split("\0") for pid in pids]
    return [set(text) for text in texts]


def observe(supervise, count):
    """Runs supervise() as PID 1 until `count` programs have started. Returns their records, and its output."""
    reader, writer = os.pipe()
    os.fchmod(writer, 0o666)

    def init():
        assert libc.unshare(NEW_MOUNTS) == 0 and libc.mount(b"proc", b"/proc", b"proc", 0, None) == 0
        os.dup2(writer, 1), os.dup2(writer, 2)
        supervise()

    def watch():
        assert libc.unshare(NEW_PIDS) == 0
        pid, end = child(init), time.monotonic() + 20
        while len(started()) < count and time.monotonic() < end:
            time.sleep(0.05)
        # A program that should not start gets the time to show itself.
        time.sleep(0.2)
        os.kill(pid, 9), os.waitpid(pid, 0)
        return 0

    os.waitpid(child(watch), 0)
    os.close(writer)
    records = started()
    shutil.rmtree("/started"), add_directory("/started")
    return records, os.fdopen(reader).read()


def compare(file, scratch):
    """Returns 0 if the starts are the same, 1 if they differ, and 2 if supervisord cannot run the file."""
    text = pathlib.Path(file).read_bytes()
    enter_overlay(scratch)
    try:
        count = furnish(text)
    except SystemExit:
        return 2
    theirs, output = observe(lambda: os.execv("/usr/bin/supervisord", ["supervisord", "-n", "-c", CONFIGURATION]), count)
    if len(theirs) != count or not theirs:
        print(output, flush=True)
        return 2
    ours, output = observe(lambda: os.execv("/ours/initctl", ["initctl", "run", CONFIGURATION]), count)
    if ours != theirs:
        print(output, *(f"theirs: {a - b}\nours: {b - a}" for a, b in zip(theirs, ours) if a != b), sep="\n", flush=True)
    return int(ours != theirs)


if len(sys.argv) < 2:
    sys.exit(__doc__)
with tempfile.TemporaryDirectory() as scratch:
    os.mkdir(f"{scratch}/layers")
    subprocess.run(["cc", "-static", "-o", f"{scratch}/stand-in", pathlib.Path(__file__).with_name("stand-in.c")], check=True)
    results = []
    for file in sys.argv[1:]:
        status = os.waitstatus_to_exitcode(os.waitpid(child(lambda: compare(file, scratch)), 0)[1])
        results.append({0: "ok", 2: "skipped"}.get(status, "not ok"))
        print(results[-1], file, flush=True)
print(f"{results.count('ok')} passed, {results.count('not ok')} failed, {results.count('skipped')} skipped")
sys.exit("not ok" in results)
