"""What all hosts share: models of the machine that have no `external` function, and a guard."""

import asyncio
import contextlib
import contextvars
import functools
import os
import socket
import ssl
import sys
import traceback
from concurrent.futures import Executor, Future
from pathlib import Path
from types import SimpleNamespace
from unittest import mock
from wsgiref.handlers import format_date_time

from cryptography import x509

from disk.files import RealFiles
from proto.world import get_world
from tests.sim.node.loop import PROGRAM
from worker.execution.db import WorkerDB
from worker.images.distribution.endpoints import RegistryRules
from worker.inventory.probing import _find_last_change

DATA_FILE = "lines"
"""What tasks write to their volumes. Its mtime is virtual."""
_PLUGIN_USERS = ("engine.routes.volumes", "node.node", "worker.volume.store")
_FORBIDDEN = frozenset(
    {"subprocess.Popen", "os.posix_spawn", "os.kill", "os.killpg", "_thread.start_new_thread"}
    | {"_thread.start_joinable_thread"}
    | {"socket.connect", "socket.bind", "socket.sendto", "socket.sendmsg", "socket.getaddrinfo"}
)


def _refuse_escape(event, arguments):
    is_netlink = event == "socket.__new__" and arguments[1] == socket.AF_NETLINK
    if (is_netlink or event in _FORBIDDEN) and PROGRAM.get() and hasattr(get_world(), "host"):
        text = f"a simulated daemon has reached the real machine: {event}"
        # A library may swallow the error.
        get_world().host.machine.violations.append("\n".join([text, *traceback.format_stack()]))
        raise AssertionError(text)


_install_guard = functools.cache(lambda: sys.addaudithook(_refuse_escape))


async def do_nothing(*_arguments):
    """Stand for an operation that no check looks at."""


async def _check_node(*_arguments, **_options):
    return []


class _InlineExecutor(Executor):
    def __init__(self, *_arguments, **_options):
        """Start no thread."""

    def submit(self, function, /, *arguments):
        future = Future()
        future.set_result(function(*arguments))
        return future


def _close_at_exit(create):
    """Let what a function opens be closed when its daemon is killed."""

    def call(*arguments, **options):
        opened = get_world().host.opened
        opened.append(create(*arguments, **options))
        return opened[-1]

    return call


def _clear_log(config):
    files = get_world().host.disk.files
    paths = [path for path in files.paths() if path.is_relative_to(config.raft_dir)]
    for path in paths:
        files.remove(path)
    for directory in sorted({path.parent for path in paths}):
        files.sync_directory(directory)


async def _look_up(name):
    return [row[-1][0] for row in await asyncio.get_running_loop().getaddrinfo(name, 0)]


def _create_context():
    """Let work that outlives its caller still die with its daemon."""
    context = contextvars.Context()
    context.run(PROGRAM.set, PROGRAM.get())
    return context


def _read_monotonic():
    return get_world().clock.monotonic()


def _find_virtual_change(volume, files_max):
    """A ctime is real, and would make each volume look as if it had just been filled."""
    file = Path(volume.path, DATA_FILE)
    return file.stat().st_mtime if file.exists() else _find_last_change(volume, files_max)


def _measure_disk(_path):
    blocks, host = 25 << 20, get_world().host
    free = int(blocks * host.free_share) if host.disk.files.room_bytes is None else 0
    return os.statvfs_result((4096, 4096, blocks, free, free, blocks, blocks, blocks, 0, 255))


@contextlib.contextmanager
def replace_kernel():
    """Install the models, and keep daemons from real sockets, threads and programs."""
    _install_guard()
    firewall = SimpleNamespace(protect=do_nothing, remove=do_nothing)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    models = {
        "node.main.HostFirewall": lambda _instance: firewall,
        "node.main.give_back_for_ever": do_nothing,
        "node.main.record_history": contextlib.nullcontext,
        "node.doctor.checkup.check_node": _check_node,
        "node.steps._clear_log": _clear_log,
        "worker.agent.WorkerDB": _close_at_exit(WorkerDB),
        "disk.files.RealFiles.lock": _close_at_exit(RealFiles.lock),
        "worker.build.files.pack.ThreadPoolExecutor": _InlineExecutor,
        "worker.execution.db.BUSY_SECONDS": 0.0,
        "aiohttp.connector.monotonic": _read_monotonic,
        "aiohttp.web_response.rfc822_formatted_time": lambda: format_date_time(
            get_world().clock.wall()
        ),
        "worker.images.distribution.dns._lookup": _look_up,
        "worker.images.distribution.hostconfig.read_rules": lambda: RegistryRules([]),
        "worker.images.distribution.hostconfig.tls_context": lambda *_, **_options: tls,
        "worker.images.transfer.sources._has_policy": lambda _reference: False,
        **{f"{name}.plugin_names": tuple for name in _PLUGIN_USERS},
        "worker.inventory.probing._find_last_change": _find_virtual_change,
        "nodeport.relay.line.is_closed": lambda own: own.peer.fileno() < 0,
        "proto.world.contextvars": SimpleNamespace(Context=_create_context),
        "os.statvfs": _measure_disk,
    }
    with contextlib.ExitStack() as stack:
        stack.enter_context(mock.patch.dict(os.environ, no_proxy="*", NO_PROXY="*"))
        for name, model in models.items():
            stack.enter_context(mock.patch(name, model))
        # The length of a random signature would change where a power cut tears the log.
        for builder in (x509.CertificateBuilder, x509.CertificateSigningRequestBuilder):
            sign = functools.partialmethod(builder.sign, ecdsa_deterministic=True)
            stack.enter_context(mock.patch.object(builder, "sign", sign))
        yield
