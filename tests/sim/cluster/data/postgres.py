"""PostgreSQL as far as its log goes. It drops each segment that its slot does not hold.

A commit is one record, with a number and a time. `state.json` stands for the tables.
"""

import asyncio
import itertools
import json
import re
import struct
from datetime import datetime
from functools import partial
from pathlib import Path

from proto.databases import wal, walcommands
from proto.errors import RuntimeFailedError
from tests.sim.cluster.programs import Process

from .database import _Execution

DATA_PATH = "/var/lib/postgresql/data"
_SEGMENT_BYTES, _RECORD_BYTES = 1 << 20, 1 << 16
_RECORD = struct.Struct("=IId")
_COMMIT_SECONDS = 0.5


class _Directory:
    def __init__(self, path):
        self.path, self._file = path, path / "state.json"
        first = {"timeline": 1, "position": _SEGMENT_BYTES, "rows": []}
        self.state = json.loads(self._file.read_text()) if self._file.exists() else first
        self.slot = path / walcommands.SLOTS_FOLDER / walcommands.SLOT / "state"

    def _find_segment(self, folder, position):
        name = wal.name_segment(self.state["timeline"], position, _SEGMENT_BYTES)
        return self.path / folder / name

    def append(self, number, time):
        """Number 0 is no commit."""
        position = self.state["position"]
        (segment := self._find_segment(wal.WAL_FOLDER, position)).parent.mkdir(exist_ok=True)
        segment.touch()
        with segment.open("r+b") as file:
            file.truncate(_SEGMENT_BYTES)
            file.seek(position % _SEGMENT_BYTES)
            file.write(_RECORD.pack(_RECORD_BYTES, number, time) * (_RECORD_BYTES // _RECORD.size))
        self._apply(number)
        kept = min(int(self.slot.read_text()), position) if self.slot.exists() else position
        for other in segment.parent.iterdir():
            if other.name < self._find_segment(wal.WAL_FOLDER, kept).name:
                other.unlink()
        self._file.write_text(json.dumps(self.state))
        # Each stop is an orderly one, and a running server's file is never read.
        (control := self.path / wal.CONTROL_FILE).parent.mkdir(exist_ok=True)
        control.write_bytes(wal._CONTROL.pack(7, 1, self.state["position"], self.state["timeline"]))

    def _apply(self, number):
        self.state["position"] += _RECORD_BYTES
        self.state["rows"] += [number] if number else []

    def hold(self, position):
        held = int(self.slot.read_text()) if self.slot.exists() else self.state["position"] - 1
        self.slot.parent.mkdir(parents=True, exist_ok=True)
        self.slot.write_text(str(max(held, position)))

    def replay(self, moment):
        """Return the position that was reached; None if no commit follows the moment."""
        for file in (self.path / walcommands.REPLAY_FOLDER).iterdir():
            assert any(file.read_bytes()[:4]), "the server would panic: a segment lacks its start"
        while True:
            position = self.state["position"]
            segment = self._find_segment(walcommands.REPLAY_FOLDER, position)
            content = segment.read_bytes() if segment.exists() else bytes(_SEGMENT_BYTES)
            size, number, time = _RECORD.unpack_from(content, position % _SEGMENT_BYTES)
            if not size or (number and moment and time > moment):
                break
            self._apply(number)
        if moment and not size:
            return None
        self.state["timeline"] += 1
        self._find_segment(wal.WAL_FOLDER, position).write_bytes(
            content[: position % _SEGMENT_BYTES]
        )
        self.append(0, moment)
        return position


def read_rows(path):
    """Return the numbers of the commits in a volume."""
    return _Directory(path).state["rows"]


def _find_directory(config):
    return next((_Directory(Path(m.source)) for m in config.mounts if m.target == DATA_PATH), None)


class Postgres:
    """The servers in all tasks with a volume at `DATA_PATH`. It needs the feature `backup`.

    Attributes:
        commits: the time of each number.
        on_command: is called with `query` or `hold` when such a command has done its work.
    """

    def __init__(self, cluster):
        self._cluster, self._numbers = cluster, itertools.count(1)
        self.commits, self.is_writing, self.on_command = {}, True, lambda _step: None
        databases = cluster.databases
        databases._begin_command = partial(self._begin_command, databases._begin_command)
        for host in cluster.hosts.values():
            databases.equip(host)
        cluster.repeat(_COMMIT_SECONDS, self._serve_clients)

    def _serve_clients(self):
        for host, config in self._cluster.list_running() if self.is_writing else ():
            is_frozen = self._cluster.databases._is_frozen(host, config)
            if config.argv[0] == "/web" and not is_frozen and (found := _find_directory(config)):
                self.commits[number := next(self._numbers)] = host.clock.wall()
                found.append(number, self.commits[number])

    async def _begin_command(self, begin_other, runtime, container, command):
        if (config := runtime.running().get(container)) is None:
            raise RuntimeFailedError(f"container {container[:12]} is not running")
        if _find_directory(config) is None:
            return await begin_other(runtime, container, command)
        return _Execution(Process(partial(self._run, runtime, config), command.argv, {}, {}))

    async def _run(self, runtime, config, process):
        await asyncio.sleep(0.05)
        if config.id not in runtime.running():
            return 137
        text, directory = process.command[-1], _find_directory(config)
        if text == walcommands.DESCRIBE_SERVER:
            fixed = {"system_id": "7", "segment_bytes": _SEGMENT_BYTES, "major": 18}
            paths = {"directory": DATA_PATH, "tablespaces": ["", ""]}
            process.write(json.dumps(directory.state | fixed | paths | {"rows": 0}).encode())
            self.on_command("query")
        elif text == walcommands.DROP_SLOT:
            directory.slot.unlink(missing_ok=True)
        elif found := re.search(r"slot_advance\(slot_name, '0/(\w+)'", text):
            directory.hold(int(found[1], 16))
            self.on_command("hold")
        elif text.startswith("stat "):
            process.write(b"999:999\n")
        else:
            found = re.search(r"recovery_target_time=([^']+)", text)
            reached = directory.replay(datetime.fromisoformat(found[1]).timestamp() if found else 0)
            if reached is None:
                process.complain(f"FATAL:  {walcommands.NO_LATER_COMMIT}\n".encode())
                return 1
            process.write(f'reached = "{reached}"'.encode())
        await asyncio.sleep(0.05)
        return 0
