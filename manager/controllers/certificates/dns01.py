"""Publishes and removes the TXT records of DNS-01 challenges. Runs in the child process."""

from __future__ import annotations

import os
import socket
import stat
import subprocess
from pathlib import Path

from manager.controllers.dnsnames.opening import open_records
from proto.errors import ProviderError
from proto.objects.certificates import DnsSettings
from proto.routing.issuer import HOOK_OUTPUT
from proto.system import linux
from proto.text import printable

HOOK_SECONDS_MAX = 120
TTL_SECONDS = 30
_OUTPUT_BYTES_MAX = 300


def change_record(settings: DnsSettings, host: str, value: str, *, is_present: bool) -> None:
    """Add or remove one value. Others stay, since a host and its wildcard share the record.

    Raises:
        ProviderError: the server, the provider or the hook has failed.
    """
    name = f"_acme-challenge.{host.removeprefix('*.')}."
    if settings.hook:
        _run_hook(settings.hook, "present" if is_present else "cleanup", name, value)
        return
    # A provider may allow no shorter TTL than that of the names.
    ttl_seconds = settings.ttl_seconds if settings.provider else TTL_SECONDS
    with open_records(settings, name, ttl_seconds, follows_alias=True) as records:
        (records.add if is_present else records.remove)("TXT", value)


def _run_hook(hook: str, *arguments: str) -> None:
    # The output goes to a file, since a process that the hook leaves behind would hold a pipe.
    with os.fdopen(linux.memfd_create("hook"), "w+b") as output:
        try:
            status = Path(hook).stat()
            if status.st_uid != os.geteuid() or status.st_mode & (stat.S_IWGRP | stat.S_IWOTH):
                raise ProviderError(f"the DNS hook {hook} must be writable by root only")
            code = subprocess.call(
                [hook, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=output,
                env={k: v for k, v in os.environ.items() if not v.startswith("/proc/self/fd/")},
                timeout=HOOK_SECONDS_MAX,
            )
        except subprocess.TimeoutExpired:
            raise ProviderError(
                f"the DNS hook {hook} took more than {HOOK_SECONDS_MAX} s"
            ) from None
        except OSError as error:
            raise ProviderError(
                f"cannot run the DNS hook {hook} on {socket.gethostname()}: {error.strerror}"
            ) from None
        if code:
            output.seek(max(0, output.seek(0, os.SEEK_END) - _OUTPUT_BYTES_MAX))
            text = printable(output.read(_OUTPUT_BYTES_MAX).decode(errors="replace").strip())
            raise ProviderError(
                f"the DNS hook {hook} exited with code {code}{text and HOOK_OUTPUT}{text}"
            )
