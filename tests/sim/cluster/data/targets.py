"""The backup target of a story: a directory, an SFTP server or a bucket."""

import contextlib
import errno
import re
from collections import UserDict, defaultdict
from functools import partial
from types import SimpleNamespace
from unittest import mock

from disk import jobthread
from manager.controllers.backups import target
from manager.controllers.backups.backends.base import describe_failure
from manager.controllers.s3.client import S3Client
from proto.world import get_world
from tests.sim.cluster.models.files import read_tree
from tests.sim.cluster.models.s3 import ENDPOINT, get_s3
from tests.sim.cluster.models.sftp import HOST_KEY, serve_sftp
from tests.sim.cluster.outside import Outage
from tests.support.buckets import ACCESS_KEY, SECRET_KEY

OTHER_ADDRESS = "/proc/self/cwd/other-backups"
_SSH_KEY = "-----BEGIN EC PRIVATE KEY-----\nAAAA\n-----END EC PRIVATE KEY-----\n"
ADDRESSES = {
    # The path is stored and backed up, so it must not differ from run to run.
    "directory": "/proc/self/cwd/backups",
    "sftp": "sftp://user@nas.example.com/backups --ssh-key nas.key --known-hosts nas.hosts",
    "s3": f"s3://backups --endpoint {ENDPOINT} --access-key {ACCESS_KEY} --secret-key-file s3.key",
}


class _DaemonDict(UserDict):
    """Stands for a module's dictionary, of which each daemon has its own."""

    def __init__(self):
        self._by_world = defaultdict(dict)

    @property
    def data(self):
        return self._by_world[get_world()]


class Target:
    """`address` has the URL and the flags for it, with files in the working directory.

    `capacity_bytes` limits the size of all files together, unless it is None.
    """

    def __init__(self, cluster, kind):
        self._root, self._s3 = cluster.root, get_s3(cluster)
        self._directory, self._bucket = self._root / "backups", {}
        self._s3.buckets["backups"], self.address = self._bucket, ADDRESSES[kind]
        self.outage = self._s3.outage if kind == "s3" else Outage(cluster.loop)
        self.capacity_bytes, self._open_backend = None, target._open_backend
        self.programs = self._s3.programs | {"ssh": partial(serve_sftp, self._root, self.outage)}

    @contextlib.contextmanager
    def install(self):
        self._directory.mkdir()
        (self._root / OTHER_ADDRESS.rpartition("/")[2]).mkdir()
        texts = {"nas.key": _SSH_KEY, "nas.hosts": HOST_KEY, "s3.key": SECRET_KEY}
        for name, text in texts.items():
            (self._root / name).write_text(text)
        clients = defaultdict(S3Client)
        models = {
            "target.shutil": SimpleNamespace(which=str),
            "target._open_backend": self._limit_backend,
            "reserve.space.RESERVE_FILE_BYTES": 1 << 16,
            "backends.durability._written_at": _DaemonDict(),
            "backends.files._uploading": set(),
            "backends.local.jobthread": SimpleNamespace(
                begin=self._use_mount, afterwards=jobthread.afterwards
            ),
            "backends.s3._get_client": lambda _loop: clients[get_world()],
            "backends.ssh._connections": _DaemonDict(),
        }
        with contextlib.ExitStack() as stack:
            for name, model in models.items():
                stack.enter_context(mock.patch(f"manager.controllers.backups.{name}", model))
            # The directory stands for a network file system.
            stack.enter_context(
                mock.patch("worker.backups.service.shares_disk", return_value=False)
            )
            # The paths of other features are those of the real machine, and need no backup.
            untied = mock.patch("worker.backups.service.list_untied", lambda paths, _state: paths)
            stack.enter_context(untied)
            yield

    def _limit_backend(self, *arguments):
        backend = self._open_backend(*arguments)
        write = backend.write

        async def write_if_it_fits(path, size, pieces):
            if self.capacity_bytes is not None and self.measure_size() + size > self.capacity_bytes:
                raise describe_failure(f"cannot write {path}: no space left on device")
            await write(path, size, pieces)

        backend.write = write_if_it_fits
        return backend

    def measure_size(self):
        return sum(map(len, self.read_files("").values()))

    async def _use_mount(self, job):
        if await self.outage.refuses():
            raise OSError(errno.EIO, "Input/output error")
        return await jobthread.begin(job)

    def read_files(self, pattern):
        files = self._bucket or read_tree(self._directory)
        return {name: files[name] for name in sorted(files) if re.search(pattern, name)}

    @contextlib.contextmanager
    def unmount(self):
        away, bucket = self._directory.rename(self._root / "away"), self._bucket.copy()
        self._bucket.clear()
        yield
        self._bucket.update(bucket)
        away.rename(self._directory)

    def delete(self, name):
        if self._bucket:
            del self._bucket[name]
        else:
            (self._directory / name).unlink()

    def corrupt(self, name):
        (data,) = self.read_files(f"^{re.escape(name)}$").values()
        data = data[:20] + bytes(4) + data[24:]
        if self._bucket:
            self._bucket[name] = data
        else:
            (self._directory / name).write_bytes(data)
