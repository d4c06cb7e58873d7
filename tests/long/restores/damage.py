"""A lab whose target is a directory, and the ways in which its files get damaged."""

import contextlib
import hashlib
import os
import random
import shutil
from pathlib import Path
from unittest import mock

from tests.integration.backups.conftest import (
    create_service,
    find_content,
    list_backups,
    run_cluster,
    set_directory_target,
    wait_for,
)
from tests.support import needs

SEED = int(os.environ.get("SWARM_SEED", "1"))
_CLOCK = """\
import pathlib, sys, time
if "swarmd" in " ".join(sys.orig_argv):
    real, offset = time.time, pathlib.Path(__file__).with_name("offset")
    time.time = lambda: real() + int(offset.read_text())
"""


def lose(path):
    """Delete a file."""
    path.unlink()


def flip(path, share=0.5):
    """Change one bit."""
    data = bytearray(path.read_bytes())
    data[int(len(data) * share)] ^= 1
    path.write_bytes(data)


def cut(path):
    """Drop the second half."""
    os.truncate(path, path.stat().st_size // 2)


def sort_by_size(paths):
    """Return files, smallest first."""
    return sorted(paths, key=lambda path: path.stat().st_size)


class Site:
    """m1 is a cluster, and m2 a spare machine. It knows what each backup must contain."""

    def __init__(self, cluster, directory):
        self.cluster, self.directory, self.target = cluster, directory, directory / "target"
        self.rng, self.expected = random.Random(SEED), {}

    def swarm(self, *arguments, host="m1", check=True):
        """Run a command."""
        return self.cluster.swarm(host, *map(str, arguments), check=check)

    def deploy(self, *volumes, keep="last=3", has_image=False):
        """Create the cluster, with a service for each volume, and set the target."""
        self.swarm("init")
        if has_image:
            (context := self.directory / "app").mkdir()
            (context / "big").write_bytes(self.rng.randbytes(48 << 20))
            (context / "Dockerfile").write_text("FROM web:1\nCOPY big /big\n")
            self.swarm("build", "--quiet", "--tag", "app:1", context)
        for name in volumes:
            create_service(self.cluster, name, "", labels=[f"swarm.backup.keep={keep}"])
        set_directory_target(self.cluster, self.directory)

    def move_clock(self, seconds):
        """Set by how much the daemons' clocks are wrong."""
        (new := self.directory / "clock/new").write_text(str(seconds))
        new.replace(new.with_name("offset"))

    def settle(self, host="m1"):
        """Wait for the prunes, which are queued a moment after the job before them."""

        def is_idle():
            jobs = self.cluster.api(host, "GET", "/backups/v1/jobs")
            return not any(job["State"] in {"queued", "running"} for job in jobs)

        wait_for(lambda: all(is_idle() for _ in range(20)), "no job runs", 180)

    def find_repository(self, name):
        """Return the directory of a volume's repository."""
        (row,) = self.cluster.api("m1", "GET", f"/backups/v1/volumes?name={name}")
        return self.target / "repositories" / row["Directory"]

    def write(self, name, file, size=200_000):
        """Give a file of a volume new content."""
        (find_content(self.cluster, "m1", name) / file).write_bytes(self.rng.randbytes(size))

    def read(self, name, host="m1"):
        """Return the digests of a volume's files."""
        files = find_content(self.cluster, host, name).iterdir()
        return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in files}

    def back_up(self, name):
        """Back up a volume; return the backup's ID."""
        self.swarm("volume", "backup", name)
        self.settle()
        self.note_backups(name)
        return list_backups(self.cluster, name)[0]["ID"]

    def note_backups(self, name):
        """Expect a volume's present content in its new backups."""
        for backup in list_backups(self.cluster, name):
            self.expected.setdefault(backup["ID"], self.read(name))

    def verify(self):
        """Verify all backups; return the command's result."""
        done = self.swarm("backup-target", "verify", check=False)
        print(done.stderr)
        self.settle()
        return done

    def list_conditions(self, name):
        """Return the condition of each backup by its ID, newest first."""
        return {backup["ID"]: backup["Condition"] for backup in list_backups(self.cluster, name)}

    def can_restore(self, name, backup_id):
        """Tell whether a backup restores; if it does, its content must be right."""
        self.drop_cache()
        done = self.swarm("volume", "restore", name, "--id", backup_id, "--to", "copy", check=False)
        if done.returncode:
            print(done.stderr)
            return False
        assert self.read("copy") == self.expected[backup_id]
        self.swarm("volume", "rm", "copy")
        return True

    def drop_cache(self, host="m1"):
        """Let restic rely on the target alone, as on a new machine."""
        root = Path(self.cluster.api(host, "GET", "/info")["DockerRootDir"])
        if (cache := root / "backups/cache").exists():
            shutil.rmtree(cache)

    def check_list(self, name):
        """Check that exactly the backups listed as whole restore; return all conditions."""
        conditions = self.list_conditions(name)
        for backup_id, condition in conditions.items():
            assert condition == ("whole" if self.can_restore(name, backup_id) else "damaged")
        return list(conditions.values())

    @contextlib.contextmanager
    def copy_target(self):
        """Provide a copy of the target for `recover`, and empty the spare machine afterwards."""
        self.settle()
        try:
            yield shutil.copytree(self.target, self.directory / "copy")
        finally:
            self.swarm("leave", "--force", host="m2", check=False)
            self.swarm("volume", "prune", "--all", "--force", host="m2")
            self.drop_cache("m2")
            shutil.rmtree(self.directory / "copy")

    def recover(self, *options, key="key"):
        """Restore the cluster from that copy, on the spare machine."""
        source = ("--from", self.directory / "copy", "--identity", self.directory / key)
        done = self.swarm("restore", "--trial", *source, *options, host="m2", check=False)
        print(done.stdout, done.stderr)
        return done


@contextlib.contextmanager
def run_site(directory, machines):
    """Provide machines that are in no cluster yet, and whose clocks can be moved."""
    needs.root()
    (clock := directory / "clock").mkdir()
    (clock / "sitecustomize.py").write_text(_CLOCK)
    (clock / "offset").write_text("0")
    path = os.pathsep.join(filter(None, (str(clock), os.environ.get("PYTHONPATH"))))
    with contextlib.ExitStack() as stack:
        with mock.patch.dict(os.environ, PYTHONPATH=path):
            cluster = stack.enter_context(run_cluster("damage", machines, 0, is_formed=False))
        yield Site(cluster, directory)
