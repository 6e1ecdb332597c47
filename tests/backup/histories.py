"""histories.py SEED EVENTS: plays one random history of the computers that had the name n1. histories.sh starts it.

The model never reads a snapshot or a record. It knows which files each computer had at each backup that has ended, and
from which backup each was restored. A restore must bring exactly the files that follow from that, or refuse and name the
computers among which only the owner can choose.
"""

import datetime
import json
import os
import random
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

WORK = Path.cwd()
ROOT = WORK / "root"
STORAGE = ROOT / "var/lib/rancher/k3s/storage"
BACKUP = f"to: 'rest:http://127.0.0.1:8000', password: '{os.environ['PASSWORD']}'"
CLAIMS = ["db", "mail", "photos"]
YEAR = datetime.timedelta(days=365)


@dataclass(eq=False)
class Run:
    """A backup that has ended."""

    files: dict
    is_dated_early: bool


@dataclass(eq=False)
class Computer:
    disk: str
    node_id: str = ""
    files: dict = field(default_factory=dict)
    # The runs that it was restored from, and then its own.
    runs: list = field(default_factory=list)
    # The files of its killed runs.
    unfinished: list = field(default_factory=list)
    has_own_run: bool = False
    is_successor: bool = False
    has_written: bool = False
    is_on: bool = True


def agent(*arguments, runner=()):
    command = [*runner, "node-agent", "--root", ROOT, *arguments]
    return subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def succeeds(*arguments):
    result = agent(*arguments)
    assert result.returncode == 0, f"{arguments} has failed: {result.stdout}"
    return result.stdout


def volume(claim):
    return STORAGE / f"pvc-1_default_{claim}"


def mount_disk(name):
    disk = WORK / "computers/first" / name
    disk.mkdir(parents=True, exist_ok=True)
    subprocess.run(["umount", "--lazy", ROOT], check=True)
    subprocess.run(["mount", "--bind", disk, ROOT], check=True)


def files_on_disk():
    return {claim: {it.name: it.read_text() for it in volume(claim).iterdir()} for claim in CLAIMS if volume(claim).exists()}


class History:
    def __init__(self, seed):
        self.random = random.Random(seed)
        self.time = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(days=330)
        self.computers = []
        self.changes = 0

    def new_computer(self, settings):
        computer = Computer(str(len(self.computers)))
        self.computers.append(computer)
        mount_disk(computer.disk)

        (ROOT / "etc/cluster-os").mkdir(parents=True)
        (ROOT / "etc/cluster-os/node.yaml").write_text(settings)
        return computer

    def start(self, computer):
        succeeds("init")
        computer.node_id = next(line.split()[-1] for line in succeeds("info").splitlines() if line.startswith("node id"))

    def switch_off_others(self, computer):
        """One that stays on is a second writer."""
        for other in self.computers:
            other.is_on = other is computer or other.is_on and self.random.random() < 0.4

    def lines(self):
        """The computers whose last backup no successor has continued."""
        writers = [it for it in self.computers if it.has_own_run]
        return [it for it in writers if not any(other is not it and it.runs[-1] in other.runs for other in writers)]

    def change_files(self, computer):
        for claim in CLAIMS:
            chance = self.random.random()
            if chance < 0.1 and len(computer.files) > 1 and claim in computer.files:
                shutil.rmtree(volume(claim))
            elif chance > 0.4 or not computer.files:
                self.changes += 1
                volume(claim).mkdir(parents=True, exist_ok=True)
                (volume(claim) / self.random.choice("ab")).write_text(f"change {self.changes}")
            computer.files = files_on_disk()

    # The events.

    def reinstall(self):
        keep = self.random.choice(["", ", keep_daily: 1, keep_weekly: 0, keep_monthly: 0"])
        cluster = f"cluster: {{auth_key: '{os.environ['KEY']}'}}\ndiscovery: {{node_name: n1, advertise: 10.0.0.1}}\n"
        computer = self.new_computer(f"{cluster}backup: {{{BACKUP}{keep}}}\n")
        self.start(computer)
        self.switch_off_others(computer)
        self.night(computer)

    def repair(self):
        computer = self.random.choice([it for it in self.computers if it.node_id])
        computer.is_on = True
        self.night(computer)

    def night(self, computer=None):
        computer = computer or self.random.choice([it for it in self.computers if it.is_on])
        mount_disk(computer.disk)
        self.change_files(computer)

        self.time += datetime.timedelta(hours=self.random.choice([1, 24, 24, 100]))
        error = self.random.choices([0 * YEAR, YEAR, -YEAR], [8, 1, 1])[0]
        (WORK / "clock").write_text(f"{self.time + error:%F %T}")
        (WORK / "starts").write_text("")
        follows_a_kill = "interrupted" in succeeds("backup", "status")
        sources = len(computer.files) + 1
        computer.has_written = True
        print(f"  computer {computer.disk} at {self.time + error:%F %T} has {computer.files}")

        if self.random.random() < 0.15:
            (WORK / "fatal-start").write_text(str(self.random.randint(1, sources)))
            assert agent("backup", "now").returncode < 0, "the run was not killed"
            (WORK / "fatal-start").unlink()
            computer.unfinished.append(computer.files)
            print("  the run is killed")
            return

        succeeds("backup", "now")
        computer.runs.append(Run(computer.files, error < 0 * YEAR))
        computer.has_own_run = True
        starts = (WORK / "starts").read_text().split()
        # The proof lists a backup, and restores a sample of it.
        proof = 2 if "restore" in starts else 0
        assert follows_a_kill or len(starts) <= sources + 4 + proof, f"restic was started for {starts}"

    def prune(self):
        # Plain restic goes by the times, so the manual has the owner look at these first.
        if not any(it.runs[-1].is_dated_early for it in self.computers if it.has_own_run):
            variables = {"RESTIC_PASSWORD": os.environ["PASSWORD"], "RESTIC_REPOSITORY": "server/n1", "RESTIC_CACHE_DIR": "cache"}
            subprocess.run(["bash", "-ec", os.environ["FORGET"]], env=os.environ | variables, stdout=subprocess.DEVNULL, check=True)

    def restore_node(self):
        lines = self.lines()
        if not lines:
            return
        computer = self.new_computer(f"backup: {{{BACKUP}}}\ndiscovery: {{advertise: 10.0.0.1}}\n")
        chosen = self.random.choice(lines)

        result = agent("restore", "n1", "--yes")
        if len(lines) > 1:
            assert result.returncode == 1, f"one of {len(lines)} lines is taken unasked: {result.stdout}"
            assert all(f"--from {it.node_id} (" in result.stdout for it in lines), f"a line is missing: {result.stdout}"
            result = agent("restore", "n1", "--yes", "--from", chosen.node_id)
        assert result.returncode == 0, f"the restore is refused: {result.stdout}"

        self.start(computer)
        succeeds("backup", "scheduled")
        computer.files, computer.runs, computer.is_successor = files_on_disk(), list(chosen.runs), True
        print(f"  computer {computer.disk} succeeds computer {chosen.disk}")

        # A volume that only a killed run has saved may come too.
        killed = [files for it in self.computers for files in it.unfinished]
        wanted = {claim: files for claim, files in computer.files.items() if any(it.get(claim) == files for it in killed)}
        wanted |= chosen.runs[-1].files
        assert computer.files == wanted, f"it has {computer.files}, and not {chosen.runs[-1].files}"
        self.switch_off_others(computer)

    def restore_volume(self):
        computer = self.random.choice([it for it in self.computers if it.is_on])
        if not computer.has_own_run:
            return
        mount_disk(computer.disk)
        claim, wanted = self.random.choice(sorted(computer.runs[-1].files.items()))
        if self.random.random() < 0.5:
            shutil.rmtree(volume(claim), ignore_errors=True)
        volume(claim).mkdir(exist_ok=True)
        for name in self.random.sample("abc", self.random.randint(0, 2)):
            (volume(claim) / name).write_text("a mistake")

        self.run_for(computer, "restore", "--volume", f"default/{claim}")
        computer.files = files_on_disk()
        assert computer.files[claim] == wanted, f"{claim} of computer {computer.disk} has {computer.files[claim]}, and not {wanted}"

    def restore_file(self):
        computer = self.random.choice([it for it in self.computers if it.is_on])
        if not computer.has_own_run:
            return
        mount_disk(computer.disk)
        claim, saved = self.random.choice(sorted(computer.runs[-1].files.items()))
        name = self.random.choice(sorted(saved))
        volume(claim).mkdir(exist_ok=True)
        (volume(claim) / name).write_text("a mistake")
        if self.random.random() < 0.5:
            (volume(claim) / name).unlink()
        wanted = files_on_disk()

        listed = json.loads(self.run_for(computer, "backup", "list", f"default/{claim}", "--json"))
        assert [it["name"] for it in listed["files"]] == [f"default/{claim}/{it}" for it in sorted(saved)], f"it lists {listed}"

        if self.random.random() < 0.5:
            self.run_for(computer, "restore", "--volume", f"default/{claim}/{name}")
            wanted[claim][name] = saved[name]
        else:
            self.run_for(computer, "restore", "--volume", f"default/{claim}/{name}", "--to", ROOT / "rescued")
            assert (ROOT / "rescued" / name).read_text() == saved[name], f"{name} has another content"
            shutil.rmtree(ROOT / "rescued")
        computer.files = files_on_disk()
        assert computer.files == wanted, f"computer {computer.disk} has {computer.files}, and not {wanted}"

    def run_for(self, computer, *arguments):
        """Runs a command that selects a backup, and answers its question with the computer's own id."""
        result = agent(*arguments)
        may_ask = not computer.is_successor and any(it.has_written for it in self.computers if it is not computer)
        if may_ask and f"--from {computer.node_id} (this node" in result.stdout:
            result = agent(*arguments, "--from", computer.node_id)
        assert result.returncode == 0, f"{arguments} is refused: {result.stdout}"
        return result.stdout

    def play(self, count):
        weights = {
            self.night: 12,
            self.restore_node: 3,
            self.restore_volume: 3,
            self.restore_file: 2,
            self.reinstall: 0.7,
            self.repair: 1,
            self.prune: 1,
        }
        events = [self.reinstall, *self.random.choices(list(weights), list(weights.values()), k=count), self.restore_node]
        for event in events:
            print(event.__name__, flush=True)
            event()


if __name__ == "__main__":
    History(int(sys.argv[1])).play(int(sys.argv[2]))
