"""Starts a process of HAProxy.

Keys and password hashes are in memory files of the daemon, which HAProxy reads through /proc
before it drops its privileges. Each certificate and each list of users has its own file, so an
error message shows which one HAProxy rejects.
"""

from __future__ import annotations

import asyncio
import contextlib
import datetime as dt
import errno
import os
import re
import resource
import shutil
import socket
import subprocess
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from proto.errors import RuntimeFailedError, reason_of
from proto.system import linux
from worker.proxy import accesslog, config, maps, scripts
from worker.proxy.plan import Layout, fresh_layout
from worker.proxy.target import Target, needs_login
from worker.runtime.linux import spawn

PROGRAM = "haproxy"
START_SECONDS_MAX = 120.0
# By default glibc returns a request's buffers to the kernel, and the page faults for the next
# request take a third of its time. Each thread may keep this much. Source: mallopt(3).
_ENVIRONMENT = {"MALLOC_TRIM_THRESHOLD_": str(16 << 20)}
_OUTPUT_BYTES_MAX = 1 << 16
_MESSAGE_CHARACTERS_MAX = 500


class Rejection(msgspec.Struct, frozen=True):
    """HAProxy did not start because of the certificates or the routes' users with these keys."""

    keys: list[str]


def find_program() -> tuple[str, tuple[int, int]]:
    """Return the path of HAProxy, and a value that changes when it is upgraded.

    Raises:
        RuntimeFailedError: it is not installed.
    """
    path = shutil.which(PROGRAM) or shutil.which(PROGRAM, path="/usr/local/sbin:/usr/sbin")
    if path is None:
        raise RuntimeFailedError("HAProxy is not installed: run `apt-get install haproxy`")
    status = Path(path).stat()
    return path, (status.st_size, status.st_mtime_ns)


def check_ports(ports: Iterable[int]) -> None:
    """Check that no program listens on the ports.

    Raises:
        RuntimeFailedError: one does.
    """
    families = (socket.AF_INET, socket.AF_INET6) if _has_ipv6() else (socket.AF_INET,)
    for port in ports:
        for family in families:
            with socket.socket(family) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    probe.bind(("", port))
                except OSError as error:
                    if error.errno != errno.EADDRINUSE:
                        raise
                    raise RuntimeFailedError(
                        f"port {port} is in use by another program: stop that program, "
                        "or give the proxy another port"
                    ) from None


async def _has_pool_names(program: str) -> bool:
    """A wrong "no" would share connections among clients, so any other failure is an error."""
    if await _run([program, "-cc", "version_atleast(3.0)"], []) is None:
        return True
    if (output := await _run([program, "-cc", "version_before(3.0)"], [])) is None:
        return False
    raise RuntimeFailedError(f"HAProxy did not start: {output[:_MESSAGE_CHARACTERS_MAX]}")


def _has_ipv6() -> bool:
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        return False
    return True


async def launch(
    directory: Path,
    number: int,
    target: Target,
    *,
    rejected: Collection[str],
    predecessor: int | None,
    access_log: Path,
    log_writers: Sequence[int] = (),
) -> Layout | Rejection:
    """Start HAProxy with `NUMBER.sock` and `NUMBER.pid`. It shares its predecessor's listeners.

    Raises:
        RuntimeFailedError: it does not start.
        OSError: a file cannot be written.
    """
    program, version = find_program()
    base = config.base_of(target, version)
    layout = fresh_layout(target, base, has_pool_names=await _has_pool_names(program))
    _write_maps(directory, layout)
    (directory / scripts.NAME).write_text(scripts.TEXT)
    with contextlib.ExitStack() as files:
        certificates = {
            certificate.key: _memory_file(files, certificate.pem)
            for certificate in target.certificates.values()
            if certificate.key not in rejected
        }
        listed = [f"{_memory_file(files, _fallback_pem())} !*\n"] + [
            f"{certificates[certificate.key]} {certificate.filters}\n"
            for certificate in target.certificates.values()
            if certificate.key in certificates
        ]
        users = {
            item.key: _memory_file(
                files, config.render_users(item, layout, is_rejected=item.key in rejected)
            )
            for item in target.routes.values()
            if needs_login(item.route)
        }
        logs = [_open_log(files, access_log, log_writers)] if target.config.has_access_log else []
        pages = {item.route.page for item in target.routes.values() if item.route.page}
        surroundings = config.Surroundings(
            socket=f"{number}.sock",
            certificate_list=_memory_file(files, "".join(listed)),
            log_descriptor=max(logs, default=0),
            has_ipv6=_has_ipv6(),
            pages={page: _memory_file(files, page) for page in pages},
            open_files=min(config.OPEN_FILES_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[1]),
        )
        argv = [program, "-D", "-C", str(directory), "-p", f"{number}.pid"]
        if predecessor is not None:
            argv += ["-x", f"{predecessor}.sock"]
        main = _memory_file(files, config.render(target, layout, surroundings))
        for path in (main, *users.values()):
            argv += ["-f", path]
        output = await _run(argv, logs)
    if output is None:
        return msgspec.structs.replace(
            layout, certificates=certificates, certificate_list=surroundings.certificate_list
        )
    alerts = re.findall(r"^\[ALERT\][^:]*: (.*(?:\n[^\[].*)*)", output, re.MULTILINE)
    # The last alert names a file of the configuration whatever the cause.
    causes = " ".join(
        " ".join(alert.split()) for alert in alerts if "Error(s) found in" not in alert
    )
    named = set(re.findall(r"/proc/\d+/fd/\d+", causes))
    keys = [k for k, path in (certificates | users).items() if path in named and k not in rejected]
    if keys:
        return Rejection(keys)
    raise RuntimeFailedError(
        f"HAProxy did not start: {(causes or output)[:_MESSAGE_CHARACTERS_MAX]}"
    )


def create_chroot(directory: Path) -> Path:
    """Create the run directory and the chroot in it, unless they exist; return the chroot."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / config.CHROOT).mkdir(mode=0o555, exist_ok=True)
    return directory / config.CHROOT


def _write_maps(directory: Path, layout: Layout) -> None:
    create_chroot(directory)
    (directory / maps.FAILURES).write_text("")
    (directory / maps.DAEMON).write_text(f"{maps.SEEN} 1\n")
    for name, entries in layout.maps.items():
        (directory / name).write_text("".join(f"{k} {v}\n" for k, v in entries.items()))


def _memory_file(files: contextlib.ExitStack, text: str | bytes) -> str:
    descriptor = linux.memfd_create("proxy")
    files.callback(os.close, descriptor)
    with open(descriptor, "wb", closefd=False) as file:
        file.write(text.encode() if isinstance(text, str) else text)
    return f"/proc/{os.getpid()}/fd/{descriptor}"


def _open_log(files: contextlib.ExitStack, path: Path, writers: Sequence[int]) -> int:
    descriptor = accesslog.open_log(path, writers)
    files.callback(os.close, descriptor)
    return descriptor


async def _run(argv: list[str], passed: list[int]) -> str | None:
    """Wait until HAProxy has gone into the background; return its output if it fails instead."""
    with os.fdopen(linux.memfd_create("output"), "w+b") as output:
        process = subprocess.Popen(  # noqa: ASYNC220 -- vfork and exec: under a millisecond
            argv,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env=_ENVIRONMENT,
            pass_fds=passed,
            start_new_session=True,
        )
        try:
            async with asyncio.timeout(START_SECONDS_MAX):
                code = await spawn.reap(process)
        except TimeoutError as error:
            raise RuntimeFailedError(f"HAProxy did not start: {reason_of(error)}") from error
        finally:
            await spawn.end(process)
        output.seek(0)
        text = output.read(_OUTPUT_BYTES_MAX).decode(errors="replace")
    return None if code == 0 else text or f"exit code {code}"


def _fallback_pem() -> str:
    """Return a self-signed certificate for clients that ask for an unknown name, or for none."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "Swarm proxy: unknown host")])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(dt.datetime(2020, 1, 1, tzinfo=dt.UTC))
        .not_valid_after(dt.datetime(2049, 1, 1, tzinfo=dt.UTC))
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return (certificate.public_bytes(pem) + private).decode()
