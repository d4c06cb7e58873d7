"""Lets the first releases run on conda-forge's Python, which lacks some of their system calls."""

import fcntl
import os
import runpy
import signal
from pathlib import Path

if not hasattr(os, "memfd_create"):
    # An import would find the release's package `proto`.
    linux = runpy.run_path(str(Path(__file__).parents[3] / "proto/system/linux.py"))
    call = linux["_call"]
    for name, value in linux.items():
        if name.startswith(("_MFD_", "_F_")):
            setattr(os if name.startswith("_MFD_") else fcntl, name[1:], value)
    os.memfd_create = lambda name, flags: call("memfd_create", os.fsencode(name), flags)
    os.pidfd_open = lambda pid, flags=0: call("syscall", linux["_SYS_PIDFD_OPEN"], pid, flags)
    signal.pidfd_send_signal = lambda descriptor, number: call(
        "syscall", linux["_SYS_PIDFD_SEND_SIGNAL"], descriptor, number, 0, 0
    )
    posix_spawn = os.posix_spawn

    def spawn_in_group(*arguments, setsid=False, **options):
        """Give the child its own process group where the caller asks for a session."""
        return posix_spawn(*arguments, **options, **({"setpgroup": 0} if setsid else {}))

    os.posix_spawn = spawn_in_group
