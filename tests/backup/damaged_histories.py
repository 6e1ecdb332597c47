"""damaged_histories.py SEED EVENTS: plays one random history with damage. histories.sh starts it.

One computer at a time has the name n1. The damage hits a source, a run, each kind of file in the repository, the
connection, or the destination as a whole. Plain restic is the oracle:

- A file that it can restore before one of our commands, it can restore afterwards, unless the file's age has passed.
- A restore brings each file of its volume's last sound night and of the later ones, or names a backup that has it.
- No second computer is reported.
"""

import datetime
import json
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from histories import ROOT, STORAGE, WORK, agent, mount_disk, succeeds, volume

REPOSITORY = WORK / "server/n1"
BACKUP = f"to: 'sftp:owner@nas:{WORK}/server', password: '{os.environ['PASSWORD']}'"
CLAIMS = ["db", "photos"]
KEPT_DAYS = 4
WITHOUT_OVERRIDE = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]


@dataclass(frozen=True)
class Snapshot:
    id: str
    day: str
    source: str
    # The names of the files that plain restic restores with the right content.
    files: frozenset
    is_whole: bool


def plain(*arguments):
    variables = {"RESTIC_PASSWORD": os.environ["PASSWORD"], "RESTIC_REPOSITORY": str(REPOSITORY)}
    return subprocess.run(["restic", "--no-cache", *arguments], env=os.environ | variables, capture_output=True, text=True)


def content(name):
    return random.Random(name).randbytes(20_000)


def sound_files(directory):
    return frozenset(it.name for it in directory.rglob("*.jpg") if it.read_bytes() == content(it.name))


class Oracle:
    def __init__(self):
        self.known = {}
        self.stored = set()

    def snapshots(self):
        """What plain restic restores now. New packs can only add to that, and no check needs the addition."""
        stored = {(it, it.stat().st_mtime_ns) for it in REPOSITORY.glob("*/**/*") if it.is_file() and it.parent.name != "locks"}
        if {it for it in self.stored - stored if it[0].parent.name != "snapshots"}:
            self.known.clear()
        self.stored = stored

        listed = json.loads(plain("snapshots", "--no-lock", "--json").stdout or "[]")
        return [self.known.get(it["id"]) or self.restore(it) for it in listed]

    def restore(self, listed):
        with tempfile.TemporaryDirectory(dir=WORK) as target:
            result = plain("restore", "--no-lock", "--target", target, listed["id"])
            files = sound_files(Path(target))

        source = re.split("[/_]", listed["paths"][0])[-1]
        is_whole = result.returncode == 0 and "original" not in listed
        self.known[listed["id"]] = Snapshot(listed["id"], listed["time"][:10], source, files, is_whole)
        return self.known[listed["id"]]


def require_kept(before, after):
    def has_expired(snapshot):
        return len({it.day for it in after if it.source == snapshot.source and it.day > snapshot.day}) >= KEPT_DAYS

    remaining = {name for it in after for name in it.files}
    lost = {name for it in before if not has_expired(it) for name in it.files} - remaining
    assert not lost, f"the only copy of {sorted(lost)} is deleted before its time"


class History:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.oracle = Oracle()
        self.day = datetime.date.today() - datetime.timedelta(days=330)
        self.computers = 0
        # The days on which a run has saved every file of a claim.
        self.sound_days = {claim: set() for claim in CLAIMS}
        self.is_damaged = False
        self.copies = []

    def new_computer(self, settings):
        self.computers += 1
        mount_disk(str(self.computers))
        (ROOT / "etc/cluster-os").mkdir(parents=True)
        (ROOT / "etc/cluster-os/node.yaml").write_text(settings)

    def install(self):
        cluster = f"cluster: {{auth_key: '{os.environ['KEY']}'}}\ndiscovery: {{node_name: n1, advertise: 10.0.0.1}}\n"
        self.new_computer(f"{cluster}backup: {{{BACKUP}, keep_daily: {KEPT_DAYS}, keep_weekly: 0, keep_monthly: 0}}\n")
        succeeds("init")
        self.night()

    def back_up(self, runner=()):
        self.day += datetime.timedelta(days=1)
        (WORK / "clock").write_text(f"{self.day} 02:00:00")
        (WORK / "starts").write_text("")
        for claim in CLAIMS:
            volume(claim).mkdir(parents=True, exist_ok=True)
            (volume(claim) / f"{claim}-{self.day}.jpg").write_bytes(content(f"{claim}-{self.day}.jpg"))

        before = self.oracle.snapshots()
        result = agent("backup", "now", runner=runner)
        print(f"  {self.day}: {result.returncode} {result.stdout.splitlines()[-1:]}")
        after = self.oracle.snapshots()
        require_kept(before, after)
        assert "another computer" not in succeeds("backup", "status"), "a second computer is reported"

        for claim in CLAIMS:
            # A run that fails at one volume may have saved the other.
            files = {it.name for it in volume(claim).iterdir()}
            is_saved = any(it.is_whole and it.files == files for it in after)
            if is_saved or result.returncode == 0 or "the files are saved" in result.stdout:
                self.sound_days[claim].add(str(self.day))
        return result

    def break_connections(self, command):
        (WORK / "breaks").write_text(f"{command} {self.random.randint(1, 2)} {self.random.randint(5_000, 80_000)}\n")

    def require_brought(self, claim, before, said):
        copies = [it for it in before if it.source == claim and it.files]
        last_sound = max((it.day for it in copies if it.day in self.sound_days[claim]), default="")
        wanted = {name for it in copies if it.day >= last_sound for name in it.files}

        named = [it for it in copies if it.id[:8] in said]
        lacking = wanted - sound_files(STORAGE) - {name for it in named for name in it.files}
        assert not lacking, f"plain restic has {sorted(lacking)}, which the restore neither brings nor names: {said}"

        if named:
            chosen = self.random.choice(named)
            result = agent("restore", "--volume", f"default/{claim}", "--at", chosen.id[:8], "--yes")
            assert chosen.files <= sound_files(STORAGE), f"the named backup lacks files: {result.stdout}"

    # The events.

    def night(self):
        result = self.back_up()
        assert self.is_damaged or result.returncode == 0, f"the backup has failed: {result.stdout}"

    def unreadable_file(self):
        file = volume(self.random.choice(CLAIMS)) / "unreadable"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("lost")
        file.chmod(0)
        for _ in range(self.random.randint(1, 2)):
            assert self.back_up(WITHOUT_OVERRIDE).returncode == 1, "the file was read"
        file.unlink()

    def killed_run(self):
        (WORK / "fatal-start").write_text(str(self.random.randint(2, len(CLAIMS) + 1)))
        self.back_up()
        (WORK / "fatal-start").unlink()

    def broken_upload(self):
        (WORK / "breaks").write_text(f"backup 1 {self.random.randint(1_000, 8_000)}\n")
        self.back_up()
        (WORK / "breaks").unlink()

    def spoil(self, file):
        how = self.random.choice(["flipped", "emptied", "deleted"])
        print(f"  {file.relative_to(REPOSITORY)} is {how}")
        data = bytearray(file.read_bytes())
        file.unlink()
        if how == "flipped" and data:
            data[len(data) // 3] ^= 1
        if how != "deleted":
            file.write_bytes(data if how == "flipped" else b"")

    def damaged_file(self):
        kind = self.random.choice(["data", "data", "data", "index", "snapshots", "snapshots"])
        # The names are random, so the age chooses.
        files = sorted((it for it in (REPOSITORY / kind).rglob("*") if it.is_file()), key=lambda it: it.stat().st_mtime_ns)
        place = self.random.random()
        if files:
            self.spoil(files[int(place * len(files))])
            self.is_damaged = True

    def damaged_lock(self):
        (REPOSITORY / "locks" / self.random.randbytes(32).hex()).write_bytes(b"")

    def damaged_key_or_config(self):
        """Nothing can be read until the owner puts the file back."""
        file = self.random.choice([REPOSITORY / "config", next((REPOSITORY / "keys").iterdir())])
        before, data = self.oracle.snapshots(), file.read_bytes()
        self.spoil(file)
        self.back_up()

        file.unlink(missing_ok=True)
        file.write_bytes(data)
        require_kept(before, self.oracle.snapshots())

    def repair(self):
        """The steps of the manual."""
        packs = re.findall(r"restic repair packs ([0-9a-f ]+)", plain("check", "--read-data").stderr)
        for name in re.findall(r'Ignoring "([0-9a-f]+)"', plain("snapshots", "--no-lock").stderr):
            (REPOSITORY / "snapshots" / name).unlink()
        for ids in packs:
            plain("repair", "packs", *ids.split())

        plain("repair", "index")
        plain("repair", "snapshots", "--forget")

    def night_elsewhere(self, stand_in):
        REPOSITORY.rename(WORK / "server/away")
        shutil.copytree(stand_in, REPOSITORY)
        self.back_up()
        shutil.rmtree(REPOSITORY)
        (WORK / "server/away").rename(REPOSITORY)

    def new_destination(self):
        self.night_elsewhere(WORK / "server/n2")

    def older_destination(self):
        if self.copies:
            self.night_elsewhere(self.random.choice(self.copies))
        self.copies.append(shutil.copytree(REPOSITORY, WORK / f"server/copy-{len(self.copies)}"))

    def restore_volume(self):
        claim = self.random.choice(CLAIMS)
        for directory in [volume(claim), STORAGE / ".set-aside", STORAGE / ".restoring"]:
            shutil.rmtree(directory, ignore_errors=True)
        volume(claim).mkdir(parents=True)

        before = self.oracle.snapshots()
        self.break_connections("restore")
        result = agent("restore", "--volume", f"default/{claim}")
        (WORK / "breaks").unlink()
        self.require_brought(claim, before, result.stdout)
        require_kept(before, self.oracle.snapshots())

    def restore_over_files(self):
        """Tries two backups in a row. Each brings exactly its files, or changes nothing."""
        claim = self.random.choice(CLAIMS)
        copies = sorted((it for it in self.oracle.snapshots() if it.source == claim), key=lambda it: it.day)
        for chosen in self.random.sample(copies, min(2, len(copies))):
            volume(claim).mkdir(parents=True, exist_ok=True)
            for file in sorted(volume(claim).iterdir())[::2]:
                file.write_text("a mistake")
            present = {it.name: it.read_bytes() for it in volume(claim).iterdir()}

            result = agent("restore", "--volume", f"default/{claim}", "--at", chosen.id[:8], "--yes")
            now = {it.name: it.read_bytes() for it in volume(claim).iterdir()}
            assert result.returncode == 0 or now == present, f"a failed restore has changed the volume: {result.stdout}"
            if chosen.is_whole:
                assert now == {name: content(name) for name in chosen.files}, f"it has {sorted(now)}: {result.stdout}"
            left = [*STORAGE.glob(f".set-aside/*_{claim}.*.incomplete")]
            assert len(left) <= 1, f"the retries add up: {left}"

    def restore_node(self):
        before = self.oracle.snapshots()
        if not any(it.source == "settings" and it.is_whole for it in before):
            return
        self.new_computer(f"backup: {{{BACKUP}}}\ndiscovery: {{advertise: 10.0.0.1}}\n")

        result = agent("restore", "n1", "--yes")
        # The damage may have taken the only records that joined two computers.
        if self.is_damaged and self.computers > 2 and "several nodes" in result.stdout:
            result = agent("restore", "n1", "--yes", "--from", re.findall(r"--from (\S+) \(", result.stdout)[-1])
        assert result.returncode == 0, f"the restore is refused: {result.stdout}"

        succeeds("init")
        self.break_connections("restore")
        said = result.stdout + agent("backup", "scheduled").stdout
        (WORK / "breaks").unlink()
        for claim in CLAIMS:
            self.require_brought(claim, before, said)

        if "waits" in succeeds("backup", "status"):
            succeeds("restore", "--cancel")
            succeeds("backup", "scheduled")
        require_kept(before, self.oracle.snapshots())

    def play(self, count):
        weights = {
            self.night: 6,
            self.unreadable_file: 2,
            self.killed_run: 1.5,
            self.broken_upload: 1,
            self.damaged_file: 3,
            self.damaged_lock: 0.5,
            self.damaged_key_or_config: 0.7,
            self.repair: 1.5,
            self.new_destination: 1,
            self.older_destination: 1.5,
            self.restore_volume: 3,
            self.restore_over_files: 1.5,
            self.restore_node: 1.5,
        }
        events = self.random.choices(list(weights), list(weights.values()), k=count)
        for event in [self.install, self.night, *events, self.restore_node]:
            print(event.__name__, flush=True)
            event()


History(int(sys.argv[1])).play(int(sys.argv[2]))
