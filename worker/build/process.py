"""The main function of the builder process, which its daemon starts (`host/child.py`).

The process lives as long as its connection to the daemon. When that ends, because the daemon
closes it or dies, the process kills its steps, stores the cache's index and deletes its files.
"""

from __future__ import annotations

import asyncio
import gc
import os
import socket
import sys
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import structlog

from proto.clock import SystemClock
from proto.system.waiting import until_first
from worker.build.api import Builder, Places
from worker.build.builder import LocalBuilder
from worker.build.channel import HostChannel
from worker.build.settings import BuilderSettings
from worker.build.workdir import empty_temporary
from worker.runtime.linux import cgroups

Serve = Callable[[Builder, socket.socket, Places], Coroutine[Any, Any, None]]

THREADS_MAX = 32
"""File operations that run at once; a long one must not delay the short ones of other builds."""
# A large context is many tuples without cycles, which each full collection would visit again.
_GC_THRESHOLD = 100_000


def run(serve: Serve) -> None:
    """Run the process: `serve` accepts the daemon's connections until it is cancelled."""
    channel, listener = (socket.socket(fileno=int(number)) for number in sys.argv[2:4])
    for connection in (channel, listener):
        connection.set_inheritable(False)
        connection.setblocking(False)
    settings = msgspec.json.decode(sys.argv[4], type=BuilderSettings)
    os.umask(0o022)
    gc.set_threshold(_GC_THRESHOLD)
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger("info"),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
    )
    asyncio.run(_main(serve, settings, channel, listener))


async def _main(
    serve: Serve, settings: BuilderSettings, connection: socket.socket, listener: socket.socket
) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(THREADS_MAX))
    places = Places(Path(settings.run_dir), settings.scratch_dir, settings.contexts_dir)
    host = HostChannel(*await asyncio.open_unix_connection(sock=connection))
    builder = LocalBuilder(settings, host, SystemClock())

    async def until_daemon_ends() -> None:
        await host.run()
        # A killed daemon cannot stop the steps, which must not go on writing.
        cgroups.remove(cgroups.detect(), settings.steps_cgroup)

    await until_first(until_daemon_ends(), serve(builder, listener, places))
    await builder.close()
    empty_temporary(settings)
