"""The cgroup freezer of a host, and the shell that thaws containers if the daemon cannot."""

import asyncio
from pathlib import Path
from types import SimpleNamespace


class Freezer:
    """Each container that was ever frozen has a file like `cgroup.freeze`."""

    def __init__(self, directory, call_later, opened):
        """The timers of `call_later` outlive the daemon, whose end closes all in `opened`."""
        self._directory, self._call_later, self._opened = directory, call_later, opened
        directory.mkdir(exist_ok=True)

    def find_thaw_setting(self, container):
        return str(self._directory / container), "0"

    async def freeze(self, container, *, is_frozen):
        await asyncio.sleep(0.005)
        (self._directory / container).write_text(str(int(is_frozen)))

    def is_frozen(self, container):
        return (file := self._directory / container).exists() and file.read_text() == "1"

    async def run_guard(self, process):
        seconds, *words = process.command[3:]

        def thaw():
            while words:
                Path(words.pop(0)).write_text(words.pop(0))

        self._call_later(float(seconds), thaw)
        self._opened.append(SimpleNamespace(close=thaw))
        try:
            await process.input.read()
            thaw()
        finally:
            words.clear()
