"""A working copy equals a plain directory in which the same edits and writes were made.

The client's plan and the node's delivery both take part. A conflict, a full disk or a crash may
stop a deployment at any system call; the earlier version or the next attempt then finds no trace.
"""

import contextlib
import errno
import os
import random
import shutil
import stat
from pathlib import Path
from typing import NamedTuple

import pytest

from cli.commands.stacks.folder import LocalFolder
from proto.containers.archives import Archive
from proto.errors import RuntimeFailedError
from proto.volumes.copies import is_within
from stack.project.archive import Packer, join_path, walk
from stack.project.editing import plan_edits
from tests.support.repetitions import choose_seeds
from worker.files import kernel
from worker.runtime.api import ContainerMount
from worker.runtime.project import copies
from worker.runtime.project.delivering import deliver_files, merge_files
from worker.runtime.project.owners import Writer
from worker.runtime.project.unpacking import Owner
from worker.task.archives import open_archives

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to other users")

_PATHS = ("a", "b", "d/a", "d/e/a", "x", "x/a")
_ALLOCATING = ("mkdir", "mknod", "symlink", "link", "posix_fallocate", "fsync")
_OTHERS = ("rename", "unlink", "rmdir", "chown", "chmod", "ftruncate", "utime")


class CrashError(BaseException):
    """The daemon has ended."""


class Node(NamedTuple):
    """A file, a link (text) or a folder (None)."""

    content: bytes | str | None
    mode: int
    uid: int


def look(top):
    """Return all in a folder, or a single file, by path."""
    found = {}
    for path in (top, *top.rglob("*")):
        status = path.lstat()
        is_link, is_folder = stat.S_ISLNK(status.st_mode), stat.S_ISDIR(status.st_mode)
        content = str(path.readlink()) if is_link else None if is_folder else path.read_bytes()
        name = str(path.relative_to(top)).removeprefix(".")
        found[name] = Node(content, stat.S_IMODE(status.st_mode), status.st_uid)
    return found


def read_files(nodes):
    """Return the contents of all but the folders."""
    return {name: node.content for name, node in nodes.items() if node.content is not None}


def remove(path):
    """Remove whatever is there."""
    if path.is_dir(follow_symlinks=False):
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def put(path, content):
    """Write a file in place, or make a link; tell whether it is a new one."""
    is_new = isinstance(content, str) or not path.is_file(follow_symlinks=False)
    if is_new:
        remove(path)
    path.symlink_to(content) if isinstance(content, str) else path.write_bytes(content)
    return is_new


@contextlib.contextmanager
def failing(rng, kind):
    """From some call on, the disk is full or the daemon is gone. A write may stop halfway."""
    left = rng.randrange(rng.choice((8, 30)))

    def fail(*, allocates):
        nonlocal left
        if kind == "crash" or allocates:
            left -= 1
            if left < 0:
                raise CrashError if kind == "crash" else OSError(errno.ENOSPC, "it is full")

    def wrap(function, *, allocates):
        def call(*arguments, **options):
            fail(allocates=allocates)
            return function(*arguments, **options)

        return call

    def copy(source, target):
        while sector := source.read(512):
            fail(allocates=True)
            target.write(sector)
            target.flush()

    with pytest.MonkeyPatch.context() as patch:
        for name in (*_ALLOCATING, *_OTHERS):
            patch.setattr(os, name, wrap(getattr(os, name), allocates=name in _ALLOCATING))
        patch.setattr(kernel, "sync_filesystem", wrap(kernel.sync_filesystem, allocates=True))
        patch.setattr(shutil, "copyfileobj", copy)
        yield


class Version(NamedTuple):
    """What a service's spec has."""

    archive: bytes
    number: int
    replaced: tuple[str, ...]
    user: int


class World:
    """A project, its copy on a node, and the plain directory."""

    def __init__(self, root, rng, top):
        self.rng, self.project, self.plain = rng, root / "project", root / "plain"
        self.mount = ContainerMount("bind", "/m", str(root / "volume"), top)
        self.copy, self.paths = root / "volume" / top, _PATHS if top == "folder" else ("",)
        self.copy.parent.mkdir()
        self.project.mkdir() if top == "folder" else self.project.write_bytes(b"first")
        self.base, self.archives, self.user, self.has_written = {}, [], 1000, False
        self.running, self.highest = self.pack(self.list_entries(), ()), 0
        with contextlib.suppress(CrashError), failing(rng, "crash"):
            self.start(self.running)
        self.start(self.running)
        self.follow()

    def edit(self):
        """Change the project, or the user of its service."""
        rng = self.rng
        name, action = rng.choice(self.paths), rng.random()
        path, existing = self.project / name, self.project / rng.choice(sorted(look(self.project)))
        if action < 0.5:
            if name and path.parent.name == "x" and not path.parent.is_dir():
                remove(path.parent)
            path.parent.mkdir(parents=True, exist_ok=True)
            is_link = name and rng.random() < 0.1
            put(path, "nowhere" if is_link else b"edit" + rng.randbytes(rng.choice((1, 700, 3000))))
        elif action < 0.65 and existing != self.project:
            remove(existing)
        elif action < 0.8 and not existing.is_symlink():
            existing.chmod(rng.choice((0o700, 0o755, 0o775)))
        elif action < 0.95:
            os.lchown(existing, uid := rng.choice((0, 33, 34)), uid)
        else:
            self.user = rng.choice((1000, 2000))

    def write(self):
        """Let a task write or delete a file."""
        name, content = self.rng.choice(self.paths), b"task" + self.rng.randbytes(600)
        folder = self.base.get(str(Path(name).parent).removeprefix("."))
        if (name and not (folder and folder.content is None)) or (self.copy / name).is_dir():
            return
        deletes, self.has_written = name and self.rng.random() < 0.3, True
        for path in (self.copy / name, self.plain / name):
            if deletes:
                remove(path)
            elif not path.is_symlink() and put(path, content):
                os.chown(path, self.running.user, self.running.user)

    def list_entries(self):
        """Return the project's files."""
        folder, path = LocalFolder(), str(self.project)
        return list(walk(folder, path, folder.find(path), ()))

    def read(self, entry):
        """Return the content of one."""
        return Path(join_path(str(self.project), entry.name)).read_bytes()

    def pack(self, entries, replaced):
        """A secret's content keeps the number of its first version."""
        if (archive := Packer().pack(entries, self.read)) not in self.archives:
            self.archives.append(archive)
        return Version(archive, self.archives.index(archive), replaced, self.user)

    def start(self, version):
        """Create a task, and start it."""

        def open_archive():
            archive = Archive("/m", ("part",), True, True, version.replaced)
            return open_archives([archive], {"part": version.archive})[0]

        user = Owner(version.user, version.user)
        deliver_files(open_archive(), self.mount, ("/m/b", "/m/d/a"), user, lambda _step: None)
        merge_files(open_archive(), self.mount, {"part": version.number}, Writer("web", user))

    def list_conflicts(self):
        """Return the edits that a task's change in the plain directory is in the way of."""
        base, new, now = map(
            read_files, (self.base, wanted := look(self.project), look(self.plain))
        )
        changed = {name for name in {*base, *now} if base.get(name) != now.get(name)}
        return {
            name
            for name in wanted
            for other in changed
            if (name in new and new[name] != base.get(name)) or (name not in new and name in now)
            if (name == other and (name in new or other in now))
            or (
                other in now
                and name in new
                and (is_within(other, [name]) or is_within(name, [other]))
            )
        }

    def follow(self):
        """Make the project's edits in the plain directory, as a person would."""
        base, new = self.base, look(self.project)
        now = look(self.plain) if base else {}
        for name, content in read_files(base).items():
            if name not in read_files(new) and read_files(now).get(name) == content:
                remove(self.plain / name)
        for name, node in new.items():
            path, old = self.plain / name, base.get(name)
            if node.content is None:
                is_new = old is None or old.content is not None
                if is_new and not path.is_dir(follow_symlinks=False):
                    remove(path)
                    path.mkdir()
            else:
                is_edited = old is None or old.content != node.content
                is_in_place = old and name in now and old.content == now[name].content
                is_new = is_edited and (put(path, node.content) or not is_in_place)
            if not os.path.lexists(path) or path.is_symlink() != isinstance(node.content, str):
                continue
            if is_new or old.uid != node.uid:
                os.lchown(path, node.uid or self.user, -1)
            if (is_new or old.mode != node.mode) and not path.is_symlink():
                path.chmod(node.mode)
        self.base = new
        self.change_user()

    def change_user(self):
        """Give the service's user all that its former one had."""
        new = self.base
        for name, node in look(self.plain).items():
            if node.uid in {1000, 2000} and not (name in new and new[name].uid):
                os.lchown(self.plain / name, self.user, -1)

    def check(self):
        """Folders count while the project has them."""
        plain, copy = (
            {name: node for name, node in look(top).items() if node.content or name in self.base}
            for top in (self.plain, self.copy)
        )
        assert copy == plain
        assert self.has_written or not copies.holds_data(self.mount.source, is_exact=True)

    def plan(self, settled):
        """Compare the project with what the node says."""
        state = copies.describe_copy(self.mount.source)
        return plan_edits(self.list_entries(), set(), state, settled, self.read)

    def deploy(self):
        """Deliver the project, with `replace` if that is refused."""
        edits = self.plan({})
        # The node does not say what is in the folders that tasks have created.
        created = copies.describe_copy(self.mount.source).created
        is_unsure = any(is_within(name, created) for name in edits.conflicts)
        assert is_unsure or bool(edits.conflicts) == bool(self.list_conflicts())
        if not edits.conflicts:
            version = self.pack(edits.entries, ())
            if version.number > self.highest and self.rng.random() < 0.5:
                self.write()  # As the old task stops.
            if self.list_conflicts():
                with pytest.raises(RuntimeFailedError, match="so the edit cannot arrive"):
                    self.start(version)
                self.start(self.running)
                self.check()
        if replaced := tuple(self.plan({}).conflicts):
            edits = self.plan(dict.fromkeys(replaced, "replace"))
            assert edits.conflicts == []
            version = self.pack(edits.entries, replaced)
        own = set(read_files(look(self.copy)).values())
        self.interrupt(version)
        self.start(version)
        self.running, self.highest = version, max(self.highest, version.number)
        self.follow()
        kept = read_files(look(self.copy.parent)).values()
        assert {content for content in own if content[:4] == b"task"} <= set(kept)

    def interrupt(self, version):
        """Let an attempt fail, and perhaps start the earlier version after it."""
        before, new = read_files(look(self.copy)), read_files(look(self.project))
        kind = self.rng.choice(("crash", "full"))
        try:
            with failing(self.rng, kind):
                self.start(version)
        except CrashError:
            assert kind == "crash"
        except RuntimeFailedError as error:
            assert "it is full" in error.message  # noqa: PT017 -- it may also succeed
        else:
            return
        assert not self.plan({}).conflicts or version.replaced
        for name, content in read_files(look(self.copy)).items():
            assert content in {before.get(name), new.get(name)}, f"{name} is torn"
        # A rollback undoes no replacement, and brings back what both have deleted.
        is_final = version.replaced or read_files(self.base).keys() - {*before, *new}
        if not is_final and self.rng.random() < 0.5:
            self.start(self.running)
            self.check()


@pytest.mark.parametrize("top", ["folder", "file"])
@pytest.mark.repeated
@pytest.mark.parametrize("seed", choose_seeds(12, 100))
def test_a_copy_equals_a_plain_directory(tmp_path, monkeypatch, seed, top):
    """The disk keeps what was written before a crash, so nothing has to wait for it."""
    monkeypatch.setattr(kernel, "sync_filesystem", lambda _descriptor: None)
    monkeypatch.setattr(os, "fsync", lambda _descriptor: None)
    world = World(tmp_path, rng := random.Random(seed), top)
    for _ in range(12):
        for _ in range(rng.randrange(5)):
            world.edit() if rng.random() < 0.85 else world.write()
        world.deploy()
        world.check()
