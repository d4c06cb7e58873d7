"""A task sees at a project's path what a plain directory has after the same edits and writes."""

import posixpath
import random
import shutil
from collections import Counter
from pathlib import Path

import pytest

from manager.store.stacks.revisions import revisions_of
from manager.store.stacks.state import changes_between, state_of
from proto.errors import InvalidError
from tests.support.projectcluster import Cluster, read_tree, write_file
from tests.support.repetitions import choose_seeds

EDITED = ("app.ini", "site/index", "site/css/main")
"""The user edits these files, and tasks write the others, so that no step has a conflict."""
FIRST = (*EDITED, "site/settings", "site/uploads/old", "data/old", "data/db/old", "site/css/a.key")
FOLDERS = (".", "site", "site/css", "site/uploads", "site/new", "data", "data/db", "data/new")
PATHS = (*FOLDERS, "app.ini", "site/settings")
STEPS = 24


class Story:
    """Random steps on a cluster, and on the plain directory that its tasks must agree with."""

    def __init__(self, cluster, seed):
        self.cluster, self.rng, self.log = cluster, random.Random(seed), []
        self.oracle = Path(shutil.copytree(cluster.project, cluster.root / "oracle"))
        self.order = self.rng.choice(("stop-first", "start-first"))
        self.file = {"a": self._draw_mounts(), "b": self._draw_mounts()}
        # The mounts of each running service, and the edited files as its deployment had them.
        self.running, self.revisions = {}, {}

    def _draw_mounts(self):
        paths = self.rng.sample(PATHS, self.rng.choice((1, 1, 2)))
        return [(path, self.rng.choice(("rw", "rw", "ro"))) for path in paths]

    @staticmethod
    def _name_target(number, path):
        return "/var/lib/server" if path == "data/db" else f"/m{number}"

    def _list_mounts(self):
        for service, (mounts, edition) in sorted(self.running.items()):
            for number, (path, mode) in enumerate(mounts):
                yield service, path, self._name_target(number, path), mode, edition

    async def _up(self, file, only=""):
        services = {
            name: [f"./{p}:{self._name_target(i, p)}:{mode}" for i, (p, mode) in enumerate(mounts)]
            for name, mounts in file.items()
        }
        self.log.append(f"  up {only} {services}")
        version = self.cluster.world.view.version
        try:
            await self.cluster.up(services, order=self.order, only=only)
        except InvalidError as error:
            self.log.append(f"  refused: {error.message}")
            assert self.cluster.world.view.version == version
            return False
        edition = {name: (self.cluster.project / name).read_text() for name in EDITED}
        self.running |= {
            name: (mounts, edition) for name, mounts in file.items() if only in {"", name}
        }
        self.revisions[revisions_of(self.cluster.world.view, "shop")[0].number] = dict(self.running)
        return True

    async def up(self):
        """Deploy the whole file. Doing that again changes nothing."""
        if await self._up(self.file):
            state = state_of(self.cluster.world.view, "shop")
            assert await self._up(self.file)
            changes = changes_between(state, state_of(self.cluster.world.view, "shop"))
            assert not list(changes), self.describe("the second deployment")

    async def profile(self):
        """Deploy one service, by its profile or its name."""
        name = self.rng.choice(sorted(self.file))
        await self._up(self.rng.choice((self.file, {name: self.file[name]})), name)

    async def remount(self):
        """Add a service, or nest, widen, narrow or protect the mounts of one."""
        name = self.rng.choice("abc")
        mounts = self._draw_mounts()
        if name in self.file and self.rng.random() < 0.5:
            own = self.file[name]
            flipped = [(path, "ro" if mode == "rw" else "rw") for path, mode in own]
            mounts = self.rng.choice((flipped, list(dict(own[:2] + mounts[:1]).items())))
        file = self.file | {name: mounts}
        if await self._up(*self.rng.choice(((file,), (file,), (file, name), ({name: mounts},)))):
            self.file = file

    async def edit(self):
        """Change a file of the project."""
        write_file(self.cluster.project / self.rng.choice(EDITED), f"edit {len(self.log)}")
        await self.rng.choice((self.up, self.up, self.profile))()

    async def write(self):
        """Let a task create or change a file."""
        names = ("site/settings", *(f"{top}/{name}" for top in FOLDERS for name in ("old", "own")))
        choices = [
            (service, posixpath.normpath(f"{target}/{inner}"), name)
            for service, path, target, mode, _ in self._list_mounts()
            for name in names
            if mode == "rw" and not (inner := posixpath.relpath(name, path)).startswith("..")
        ]
        for service, path, name in self.rng.sample(choices, min(2, len(choices))):
            self.log.append(f"  {service} writes {name}")
            if await self.cluster.write(service, path, text := f"write {len(self.log)}"):
                write_file(self.oracle / name, text)
            else:
                assert name.startswith("data/db/"), self.describe("it is read-only")

    async def down(self):
        """Remove the stack."""
        await self.cluster.down()
        self.running, self.revisions = {}, {}

    async def roll_back(self):
        """Return to any revision."""
        known = [row.number for row in revisions_of(self.cluster.world.view, "shop")]
        if not (numbers := [number for number in known if number in self.revisions]):
            return
        self.log.append(f"  to {(number := self.rng.choice(numbers))}")
        try:
            await self.cluster.roll_back(number)
        except InvalidError as error:
            self.log.append(f"  refused: {error.message}")
            return
        self.running = dict(self.revisions[number])
        self.revisions[revisions_of(self.cluster.world.view, "shop")[0].number] = dict(self.running)

    async def restore(self):
        """Lose all volumes, and restore them before or after an edited project is deployed."""
        is_whole = self.file == {name: mounts for name, (mounts, _) in self.running.items()}
        await self.down()
        await self.cluster.lose_volumes()
        write_file(self.cluster.project / self.rng.choice(EDITED), f"edit {len(self.log)}")
        if is_whole and self.rng.random() < 0.5:
            await self._up(self.file)
        await self.cluster.restore()
        self.check()
        await self.up()

    def check(self):
        """Compare each mount. While services have different editions of a file, any will do."""
        assert not any(path.read_text() for path in self.cluster.volumes.rglob("*.key"))
        editions = [edition for _, edition in self.running.values()]
        for service, path, target, _, edition in self._list_mounts():
            seen = self.cluster.look(service, target)
            for name in EDITED:
                text = seen.get(posixpath.relpath(name, path), edition[name])
                is_mixed = any(other != edition for other in editions)
                write_file(self.oracle / name, text if is_mixed else edition[name])
            assert seen == read_tree(self.oracle / path), self.describe(f"{service} at {path}")

    def describe(self, fault):
        """Return the steps so far, and the table."""
        rows = (
            f"{row.source} {row.volume} {row.subpath}" for row in self.cluster.describe().mounts
        )
        return "\n".join([*self.log, fault, *rows])

    async def play(self):
        """Take the steps."""
        weights = {self.write: 6, self.remount: 7, self.edit: 2, self.up: 2, self.profile: 1}
        weights |= {self.down: 2, self.roll_back: 2, self.restore: 1}
        for step in (self.up, *self.rng.choices(list(weights), list(weights.values()), k=STEPS)):
            self.log.append(step.__name__)
            await step()
            self.check()


@pytest.mark.repeated
@pytest.mark.parametrize("seed", choose_seeds(20, 300))
async def test_tasks_see_what_a_plain_directory_has(tmp_path, seed):
    """Or the step is refused and changes nothing, which must remain the exception."""
    story = Story(await Cluster.start(tmp_path, dict.fromkeys(FIRST, "first")), seed)
    await story.play()
    counts = Counter(line.split()[0] for line in story.log if line.startswith(" "))
    assert counts["refused:"] < counts["up"] / 2, "\n".join(story.log)
