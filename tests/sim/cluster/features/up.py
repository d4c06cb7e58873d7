"""A Compose project is edited, deployed and rolled back. Tasks get its files and keep its data."""

import itertools
import json
from functools import partial
from pathlib import Path
from typing import ClassVar

from tests.sim.cluster.client import skip_waiting
from tests.sim.cluster.feature import Feature

_DATA = ("/store", "/anonymous")
_HALTS = {"stop": "stop -d -p up", "down": "down --yes -p up"}


def _read_archive(file):
    chunks = []
    file.extract(lambda entry: chunks.extend(map(bytes, entry.chunks)))
    return b"".join(chunks).decode()


class Up(Feature):
    """`up HOST N` deploys edition N of the project, and `up HOST back` is a rollback.

    With `up HOST write`, a running task adds a file to the project's writable folder.
    `up HOST stop` and `up HOST down` halt the project until its next edition.
    `up HOST web` deploys that service alone, with a new edition.
    """

    procedures: ClassVar = {"up": ("cluster 3 0 up", "wait 6", "up n1 1")}

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        for number in itertools.count(1):
            yield f"up {rng.choice(managers)} {number}"
            others = ("up %s back", "%s$ service restart -d up_db", "%s$ service restart -d up_web")
            yield rng.choice(others) % rng.choice(managers)
            if rng.random() < 0.3:
                yield f"up {rng.choice(managers)} write"
            if rng.random() < 0.3:
                yield f"up {rng.choice(managers)} {rng.choice(sorted(_HALTS))}"
            if rng.random() < 0.3:
                yield f"up {rng.choice(managers)} web"

    def set_up(self):
        self._folder = self.cluster.root / "project"
        (self._folder / ".git").mkdir(parents=True)
        (self._folder / ".git/config").write_text('[remote "origin"]\nurl = git.test:up\n')
        for host in self.cluster.hosts.values():
            host.on_start.append(partial(self._see_start, host))
        self._editions, self._possible = {"0"}, {"0"}
        self._uploads, self._left = [], set()
        (self._folder / "site").mkdir()
        (self._folder / "data").mkdir()
        (self._folder / "data/laptop").write_text("rows")
        self._had_rows, self._may_be_halted, self._may_be_mixed = [], False, False
        self.cluster.require("n1", "stack env set up PW --secret", "private-value")
        self.cluster.require("n1", self._edit("0"))

    def _edit(self, edition):
        """Write an edition of the project, and return the command that deploys it."""
        common = {"image": "web:1", "environment": {"EDITION": edition, "URL": "db:${PW}"}}
        mounts = {
            "web": ["./page:/page:ro", "./site:/site"],
            "db": ["./page:/page:ro", "./data:/store", "/anonymous"],
        }
        if int(edition) % 3 == 2:  # A part of the writable folder, with its uploads.
            mounts["web"].append("./site/uploads:/uploads:ro")
        (self._folder / "site/index").write_text(edition)
        services = {name: common | {"volumes": volumes} for name, volumes in mounts.items()}
        (self._folder / "page").write_text(f"private-{edition}")
        (self._folder / "compose.yaml").write_text(json.dumps({"services": services}))
        command = "stack deploy" if int(edition) % 2 and not self._may_be_halted else "up"
        return f"{command} -d --resolve-image never -c {self._folder}/compose.yaml up"

    def _see_start(self, host, config):
        for mount in config.mounts if config.name.startswith("up_db.") else ():
            if mount.target == "/store":
                self._had_rows.append(Path(mount.source, "laptop").exists())
            if mount.target in _DATA:
                self.cluster.data.append(host, config, Path(mount.source), f"up{mount.target}")

    def perform(self, words):
        host, edition = words
        if edition == "back":
            self.cluster.run(host, "stack rollback -d up")
            self._possible = set(self._editions)
        elif edition in _HALTS:
            self._may_be_halted = True
            self.cluster.run(host, _HALTS[edition])
        elif edition == "web":
            self._may_be_mixed = True  # Also later, since a rollback may return to it.
            self._edit(edition := str(max(map(int, self._editions)) + 1000))
            self._editions.add(edition)
            self._possible.add(edition)
            files = f"-c {self._folder}/compose.yaml"
            with skip_waiting():
                self.cluster.attempt(host, f"up -d --resolve-image never {files} -p up web")
        elif edition == "write":
            for site in self._list_sites()[:1]:
                self._uploads.append(site / "uploads" / str(len(self._uploads)))
                self._uploads[-1].parent.mkdir(exist_ok=True)
                self._uploads[-1].write_text("kept")
        else:
            self._editions.add(edition)
            with skip_waiting():
                is_done = self.cluster.attempt(host, self._edit(edition))
            self._possible = {edition} if is_done else self._possible | {edition}
            self._may_be_halted &= not is_done

    def _list_sites(self):
        return [
            Path(mount.source, mount.subpath)
            for container in self.cluster.list_running("up")
            for mount in container.config.mounts
            if mount.target == "/site"
        ]

    def _check_uploads(self, manager):
        """Each is in the task's folder, unless an alert has named its volume."""
        for row in self.cluster.list(manager, "alert ls"):
            if row["Rule"] == "volume-left-behind":
                _, name, _, _, node, *_ = row["Summary"].split()
                self._left.add(name)
                self.cluster.run(node, f"volume rm {name}")
        for site in self._list_sites():
            if (index := (site / "index").read_text()) not in self._possible:
                yield f"the writable folder has edition {index}, not {sorted(self._possible)}"
            for upload in self._uploads:
                is_there = (site / "uploads" / upload.name).exists()
                if not is_there and upload.parts[-5] not in self._left:
                    yield f"upload {upload.name} is neither in the task's folder nor reported"

    def summarize(self, _manager):
        return sorted(
            (container.service, container.variables["EDITION"], _read_archive(file))
            for container in self.cluster.list_running("up")
            for file in container.host.machine.runtime.files[container.config.id]
            if file.target == "/page"
        )

    def check(self, manager):
        names = ("up_db", "up_web")
        if self._may_be_halted or self._may_be_mixed:
            self._may_be_mixed = False
            self.perform((manager, str(max(map(int, self._editions)) + 1)))
            self.cluster.wait(60)
        for name in names:
            if '"paused"' in self.cluster.require(manager, f"service inspect {name}"):
                self.cluster.require(manager, f"service update -d --force {name}")
        yield from self._check_uploads(manager)
        if self._had_rows[:1] == [False]:
            yield "the first task has started without the project's data"
        seen = self.summarize(manager)
        if seen not in [[(name, n, f"private-{n}") for name in names] for n in self._possible]:
            yield f"tasks have the wrong files: {seen}, not those of {sorted(self._possible)}"
        for host in self.cluster.hosts.values():
            if any(
                b"private-" in p.read_bytes() for p in host.config.worker_dir.glob("worker.db*")
            ):
                yield f"a secret variable is on a disk in the clear: {host.name}"

    def tear_down(self, manager):
        self.cluster.require(manager, "stack rm up")
        self.cluster.require(manager, "stack env rm up PW")


FEATURE = Up
