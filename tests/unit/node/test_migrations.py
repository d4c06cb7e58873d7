"""A node's directory is converted once, and a crash or a full disk only delays that."""

import contextlib
import errno
import itertools
import json
import os
import shutil
import stat

import pytest

from disk.files import RealFiles
from node.process import migrations
from node.settings.config import DaemonConfig
from proto.errors import CorruptError, PreconditionError
from proto.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from proto.objects import FailureCause, TaskStatus
from proto.states import CLOSED_PORTS, MEMORY_LIMIT_REACHED, TaskState
from tests.unit.worker.conftest import assignment
from worker.api import StatusUpdate
from worker.execution.db import WorkerDB
from worker.images import state as images

PULLED, FETCHED, USERS = (f"sha256:{digit * 64}" for digit in "123")
REPOSITORY = "docker.io/library/app"


class CrashError(BaseException):
    """The process ends."""


@pytest.fixture(autouse=True)
def renamings(monkeypatch):
    """The calls that would rename the rules of this machine."""
    calls = []

    async def record(_instance, _directories, rename):
        calls.append(rename.__name__)

    monkeypatch.setattr(migrations, "rename_rules", record)
    return calls


def write_old_directory(directory):
    """Write each old format; return the daemon's settings."""
    shutil.rmtree(directory, ignore_errors=True)
    config = DaemonConfig(state_dir=directory, run_dir=directory / "run")
    state = {
        "tags": {f"{REPOSITORY}:1": PULLED, "docker.io/library/own:1": PULLED},
        "digests": {f"{REPOSITORY}@{digest}": digest for digest in (PULLED, FETCHED, USERS)},
        "images": {key: {"diff_ids": [], "config_bytes": 1} for key in (PULLED, FETCHED, USERS)},
    }
    for name, text in {
        "images/state.json": json.dumps(state),
        "images/l/layer/file": "",
        f"images/fetched/{'1' * 64}": "",
        f"images/fetched/{'2' * 64}": "",
        f"images/fetched/{'3' * 64}": "1",
        "worker/volumes/db/sent": "move",
        "replicas/groups.json": "[]",
        "replicas/id/copy.json": "{}",
    }.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    (directory / "images/l/layer").chmod(0o700)
    closed = TaskStatus(state=TaskState.RUNNING, message=f"{CLOSED_PORTS}80")
    killed = TaskStatus(state=TaskState.FAILED, err=f"task: {MEMORY_LIMIT_REACHED}")
    with contextlib.closing(WorkerDB(directory / "worker/worker.db", wall=0.0)) as db:
        db.replace([assignment("t1", status=closed)])
        db.put_statuses([StatusUpdate("t1", killed)])
    return config


def start(config):
    """Do what a daemon does at its start."""
    migrations.convert_directory(config, migrations.read_stamp(config.state_dir))


def check_converted(directory):
    """Assert that each old format is gone, and its meaning kept."""
    assert (directory / "feature-level").read_text() == f"{PREVIOUS_LEVEL}\n"
    assert stat.S_IMODE((directory / "images/l/layer").stat().st_mode) == 0o755
    state = images.decode((directory / "images/state.json").read_bytes())
    assert state.pulled_tags == {f"{REPOSITORY}:1"}
    assert [key for key, image in state.images.items() if image.provenance] == [FETCHED]
    assert [path.read_text() for path in directory.glob("images/fetched/*")] == ["1"] * 3
    assert [path.name for path in directory.glob("worker/volumes/db/*")] == ["sent.move"]
    for name, content in (("groups.json", []), ("id/copy.json", {})):
        assert json.loads((directory / "replicas" / name).read_text()) == content
        record, spare = (directory / f"replicas/{name}{suffix}" for suffix in ("", ".spare"))
        assert record.stat().st_size == spare.stat().st_size
    with contextlib.closing(WorkerDB(directory / "worker/worker.db", wall=0.0)) as db:
        ((row, status),) = db.load()
    assert (row.task.status.closed_ports, status.failure) == ((80,), FailureCause.MEMORY_LIMIT)


@pytest.mark.parametrize("fault", [CrashError(), OSError(errno.ENOSPC, "full")], ids=repr)
def test_next_start_completes_a_conversion_that_failed_at_any_write(tmp_path, monkeypatch, fault):
    """A full disk does not stop the daemon."""
    writes = [(RealFiles, "create"), (RealFiles, "rename"), (os, "chown"), (WorkerDB, "_put")]
    for allowed in range(100):
        config, numbers = write_old_directory(tmp_path / "state"), itertools.count()
        with monkeypatch.context() as patch, contextlib.suppress(CrashError):
            for owner, name in writes:

                def write(*arguments, real=getattr(owner, name), numbers=numbers, last=allowed):  # noqa: B008 -- binds this round
                    if next(numbers) >= last:
                        raise fault
                    return real(*arguments)

                patch.setattr(owner, name, write)
            start(config)
        is_complete = (config.state_dir / "feature-level").exists()
        start(config)
        check_converted(config.state_dir)
        if is_complete:
            break
    assert 10 < allowed < 99


def test_stamped_directory_needs_only_its_rules_renamed(tmp_path, renamings):
    """The previous release may have run meanwhile, and writes no other old format."""
    config = write_old_directory(tmp_path)
    (tmp_path / "feature-level").write_text(f"{PREVIOUS_LEVEL}\n")
    start(config)
    assert (tmp_path / "worker/volumes/db/sent").exists()
    assert renamings == ["add_prefix"]


def test_directory_is_converted_again_after_a_downgrade(tmp_path, renamings):
    """Without the stamp, any release starts on it."""
    start(config := write_old_directory(tmp_path))
    migrations.revert_directory(config)
    assert not (tmp_path / "feature-level").exists()
    (tmp_path / "worker/volumes/db/sent.move").rename(tmp_path / "worker/volumes/db/sent")
    start(config)
    check_converted(tmp_path)
    assert renamings == ["add_prefix", "remove_prefix", "add_prefix"]


def test_damaged_image_metadata_is_converted_once_it_is_restored(tmp_path):
    """The image store reports the damage."""
    config = write_old_directory(tmp_path)
    whole = (path := tmp_path / "images/state.json").read_text()
    path.write_text("{")
    start(config)
    path.write_text(whole)
    start(config)
    check_converted(tmp_path)


@pytest.mark.parametrize(
    ("text", "error"), [(f"{FEATURE_LEVEL + 1}\n", PreconditionError), ("x", CorruptError)]
)
@pytest.mark.parametrize("action", [start, migrations.revert_directory])
def test_newer_or_damaged_stamp_is_rejected(tmp_path, renamings, action, text, error):
    """Nothing is changed."""
    config = write_old_directory(tmp_path)
    (tmp_path / "feature-level").write_text(text)
    with pytest.raises(error):
        action(config)
    assert ((tmp_path / "feature-level").read_text(), renamings) == (text, [])
