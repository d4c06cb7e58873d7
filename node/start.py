"""Where `swarmd` begins: sets the process up before its modules are loaded.

Whatever goes wrong from here on ends in a message; SWARM_DEBUG=1 shows the traceback instead.
"""

from __future__ import annotations

import gc
import os
import sys

from node.install.report import explain, fail

# A request leaves hundreds of objects and hardly a cycle of them, so looking for cycles after every
# 700 new objects, Python's default, takes 8 % of the time of a busy manager.
_GC_THRESHOLDS = (5_000, 20, 100)
# OpenSSL's name for the file with the machine's root certificates.
_ROOTS_FILE = "SSL_CERT_FILE"
_INSTALL_UNITS = "--install-units"
# What `swarmd.service` runs after the daemon has exited.
_MOVE_HELPERS = "--move-helpers"
_INTERRUPTED_EXIT_CODE = 130


def main() -> None:
    """Run the daemon."""
    if (system := sys.platform) != "linux":
        fail(f"a node requires Linux, but this is {system}; use swarm -H ssh://NODE from here")
    try:
        if sys.argv[1:] == [_MOVE_HELPERS]:
            _move_helpers()
        elif _INSTALL_UNITS in sys.argv and not {"-h", "--help"} & set(sys.argv):
            _install_units()
        else:
            _run_daemon()
    except KeyboardInterrupt:
        sys.exit(_INTERRUPTED_EXIT_CODE)
    except Exception as error:  # the top: it is reported
        if os.environ.get("SWARM_DEBUG"):
            raise
        fail(explain(error))


def _move_helpers() -> None:
    from worker.runtime.linux import daemon_cgroup  # noqa: PLC0415 -- only for this option

    if not daemon_cgroup.is_run_by_systemd():
        fail(f"{_MOVE_HELPERS} is only for ExecStopPost= of a systemd unit", 2)
    daemon_cgroup.move_out(has_daemon_exited=True)


def _install_units() -> None:
    if sys.argv[1:] != [_INSTALL_UNITS]:
        fail(f"{_INSTALL_UNITS} takes no other options; put them in /etc/swarm/swarmd.toml", 2)
    from node.install.installing import install_units  # noqa: PLC0415 -- only for this option

    for line in install_units():
        print(line)  # noqa: T201 -- for whoever started it


def _run_daemon() -> None:
    gc.set_threshold(*_GC_THRESHOLDS)
    # structlog loads rich, where that is installed, for errors in colour: 3 MiB for nothing.
    sys.modules["rich"] = None  # type: ignore[assignment]
    from node.process.memory import use_one_arena  # noqa: PLC0415 -- it needs ctypes, which may be missing

    use_one_arena()
    # aiohttp's server loads the machine's list of media types, but the daemon serves no file by
    # its extension.
    import mimetypes  # noqa: PLC0415 -- only for the daemon

    mimetypes.knownfiles.clear()
    # aiohttp's client reads the machine's root certificates, twice, for contexts that the daemon
    # never uses: each of its connections has a context of its own. That is another 3 MiB.
    chosen = os.environ.get(_ROOTS_FILE)
    os.environ[_ROOTS_FILE] = os.devnull
    import aiohttp  # noqa: F401, PLC0415 -- as above

    if chosen is None:
        del os.environ[_ROOTS_FILE]
    else:
        os.environ[_ROOTS_FILE] = chosen
    from node.main import main as run  # noqa: PLC0415 -- after the settings

    run()
