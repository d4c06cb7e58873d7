"""Runs the program skopeo, which pulls the images that need it (see `sources`).

skopeo handles authentication, proxies, mirrors (`registries.conf`) and signature policies. It gets
the credentials in a file that only root can read and that exists only during the operation, since
other users can see arguments. This module also converts skopeo's errors to messages for users.

A call that transfers no data for `STALLED_SECONDS` is ended, because skopeo has no time-out of its
own for a registry that accepts connections and never answers. Nor does it tell before a minute has
passed that a registry refuses more requests: it waits and asks again, and says so only in its debug
output, which is read here for that reason. After errors that may be temporary,
the call is repeated after a growing pause. skopeo then skips the layers that are already complete.
"""

from __future__ import annotations

import asyncio
import base64
import os
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec
import structlog

from proto.errors import (
    DeniedError,
    InvalidError,
    NotFoundError,
    ResourceExhaustedError,
    RuntimeFailedError,
    SwarmError,
    UnauthorizedError,
    UnavailableError,
)
from proto.images import references
from proto.images.references import Reference
from proto.objects import RegistryAuth
from proto.system import linux
from worker.images.clusterroots import cluster_roots
from worker.images.registriesconf import (
    LOOKUP_ENVIRONMENT,
    REGISTRIES_VARIABLE,
    mirrors_of,
)
from worker.images.work import sentence_of

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


class _TagList(msgspec.Struct, rename="pascal"):
    """What skopeo says of a repository."""

    tags: tuple[str, ...] | None = None


STALLED_SECONDS = 60.0
"""How many seconds a registry may be silent before the call is ended and repeated."""

STALLED_BYTES_MIN = 16 * 1024
"""A registry that transfers fewer bytes than this in `STALLED_SECONDS` counts as silent."""

REFUSING_SECONDS_MAX = 5.0
"""If a registry has skopeo wait longer than this before the next request, the call fails."""

RETRY_PAUSES = (1.0, 2.0, 4.0)
"""The pauses before the second, third and fourth attempt of a call, in seconds."""

# Some versions of skopeo also look in these directories for root's own login.
_NO_OWN_LOGIN = {"DOCKER_CONFIG": "/nonexistent", "XDG_CONFIG_HOME": "/nonexistent"}

_REGISTRIES = "/etc/containers/registries.conf"
_STANDARD_INPUT = "/proc/self/fd/0"
_LOOK_SECONDS = 0.25
_OUTPUT_BYTES_MAX = 16 * 1024 * 1024
_LINE_BYTES_MAX = 1024 * 1024
_READ_BYTES = 64 * 1024
_ERRORS_BYTES_MAX = 1024 * 1024
# Source: containers/image, docker/docker_client.go (makeRequestToResolvedURL).
_REFUSING = re.compile(rb"Too many requests to \S+ sleeping for (\d+)")
_MESSAGE = re.compile(r'level=(?:fatal|error) msg="((?:[^"\\]|\\.)*)"')
# The kernel ends skopeo when the daemon ends, as it must not write into a directory that the next
# daemon cleans up.
_DIES_WITH_US = ("setpriv", "--pdeathsig", "KILL", "--")


# The limit of a file's size must allow skopeo's small files, too: the configuration and its cache.
_FILE_BYTES_MIN = 4 * 1024 * 1024
_CACHE = Path("/var/lib/containers/cache/blob-info-cache-v1.boltdb")


class _FailedError(Exception):
    """skopeo ended with an error."""


class _StalledError(Exception):
    """skopeo transferred no data for too long, and was ended."""


def authfile_of(domain: str, auth: RegistryAuth | None) -> bytes:
    """Return the content of a file with the credentials for one registry, or with none.

    Without such a file skopeo would use root's own credentials, and not those of the caller.
    """
    entry: dict[str, str] = {}
    if auth is not None and auth.identity_token:
        entry["auth"] = _pair(auth.username or "<token>", auth.password)
        entry["identitytoken"] = auth.identity_token
    elif auth is not None and auth.username:
        entry["auth"] = _pair(auth.username, auth.password)
    return msgspec.json.encode({"auths": {domain: entry} if entry else {}})


def _program() -> list[str]:
    """Return the beginning of a command line, with the node's own list of registries if it has one.

    The variable is that of podman.
    """
    file = os.environ.get(REGISTRIES_VARIABLE)
    return ["skopeo", "--debug", *([f"--registries-conf={file}"] if file else [])]


class Registry:
    """The registry of one repository, during one pull or push."""

    def __init__(
        self,
        reference: Reference,
        directory: Path,
        auth: RegistryAuth | None,
        root: Path,
        on_retry: Callable[[str, float], None] = lambda _reason, _seconds: None,
        *,
        is_insecure: bool = False,
    ) -> None:
        """Prepare the calls; nothing is sent yet.

        Args:
            reference: a reference of the repository.
            directory: a private directory on the store's file system.
            auth: the caller's credentials.
            root: the store's directory, which the message for a full disk names.
            on_retry: called before a call is repeated, with the reason and the pause in seconds.
            is_insecure: whether the registry needs no TLS, whatever registries.conf says.
        """
        self._root = root
        self._on_retry = on_retry
        self._reference = reference
        self._directory = directory
        self._authfile = authfile_of(reference.domain, auth)
        self._is_verified = not is_insecure and not references.is_loopback(reference.domain)

    async def manifest(self, reference: Reference) -> bytes:
        """Return the exact bytes of a manifest or index."""
        return await self._inspect("--raw", reference)

    async def tags(self) -> tuple[str, ...]:
        """List the tags of the repository, in the registry's order.

        skopeo asks mirrors for images, but not for this.
        """
        file = Path(os.environ.get(REGISTRIES_VARIABLE) or _REGISTRIES)
        mirrors = mirrors_of(file.read_text(), self._reference.name) if file.is_file() else ()
        for name, is_insecure in mirrors:
            unverified = ["--tls-verify=false"] if is_insecure else []
            try:
                return await self._tags_of(name, unverified, pauses=())
            except SwarmError as error:
                log.info("mirror_without_tags", repository=name, error=error.message)
        return await self._tags_of(self._reference.name, self._unverified("--tls-verify"))

    async def _tags_of(
        self, name: str, options: Sequence[str], pauses: Sequence[float] = RETRY_PAUSES
    ) -> tuple[str, ...]:
        answer = await self._run("list-tags", *options, f"docker://{name}", pauses=pauses)
        return msgspec.json.decode(answer, type=_TagList).tags or ()

    async def config(self, reference: Reference) -> bytes:
        """Return the exact bytes of an image's configuration."""
        return await self._inspect("--raw", "--config", reference)

    async def fetch_blobs(self, reference: Reference, layout: Path, *, bytes_max: int) -> None:
        """Fetch the layers of an image into an OCI layout, except those that it already has.

        Only the layers in the layout may be used: skopeo may have converted the manifest and the
        configuration. No file becomes larger than `bytes_max`, the size of the largest layer in the
        manifest.

        Raises:
            InvalidError: the registry sends a larger layer.
        """
        await self._run(
            "copy",
            "--quiet",
            *self._unverified("--src-tls-verify"),
            "--dest-oci-accept-uncompressed-layers",
            f"docker://{reference.full()}",
            f"oci:{layout}:image",
            bytes_max=bytes_max,
        )

    async def _inspect(self, *arguments: str | Reference) -> bytes:
        words = [
            f"docker://{each.full()}" if isinstance(each, Reference) else each for each in arguments
        ]
        return await self._run("inspect", *self._unverified("--tls-verify"), *words)

    def _unverified(self, option: str) -> list[str]:
        """Return the option that allows registries on this machine to work without TLS.

        For other registries there is no option: "true" would override the settings in the machine's
        registries.conf.
        """
        return [] if self._is_verified else [f"{option}=false"]

    async def _run(
        self,
        command: str,
        *arguments: str,
        on_line: Callable[[str], None] | None = None,
        bytes_max: int = 0,
        pauses: Sequence[float] = RETRY_PAUSES,
    ) -> bytes:
        words = [
            *_DIES_WITH_US,
            *(("prlimit", f"--fsize={_file_limit(bytes_max)}", "--") if bytes_max else ()),
            *_program(),
            "--tmpdir",
            str(self._directory),
            command,
            "--authfile",
            _STANDARD_INPUT,
            *arguments,
        ]
        for pause in (*pauses, None):
            try:
                return await _call(words, on_line, self._authfile, _trusting(self._directory))
            except _StalledError:
                error: SwarmError = UnavailableError(
                    f"the registry {self._reference.domain} sent no data for {STALLED_SECONDS:g} s"
                )
                is_passing = True
            except _FailedError as failure:
                message = str(failure)
                is_push = on_line is not None
                error = translated(message, self._reference, self._root, is_push=is_push)
                is_passing = _is_passing(message)
            log.info(
                "registry_call_failed",
                command=command,
                reference=self._reference.familiar,
                error=error.message,
                retry_seconds=pause if is_passing else None,
            )
            if pause is None or not is_passing:
                raise error
            self._on_retry(error.message, pause)
            await asyncio.sleep(pause)
        raise AssertionError("the last attempt returns or raises")


async def check_login(domain: str, auth: RegistryAuth, directory: Path) -> None:
    """Ask a registry whether it knows a user and the password.

    Args:
        domain: of the registry.
        auth: a user name and a password.
        directory: private, and removed by the caller: skopeo writes the credentials into it.

    Raises:
        UnauthorizedError: the registry refuses them.
        UnavailableError: it cannot be asked.
    """
    words = [
        *(*_DIES_WITH_US, *_program(), "login", "--authfile", str(directory / "auth.json")),
        *(["--tls-verify=false"] if references.is_loopback(domain) else []),
        *(f"--username={auth.username}", "--password-stdin", domain),
    ]
    try:
        await _call(words, None, auth.password.encode(), _trusting(directory))
    except (_FailedError, _StalledError) as error:
        message = str(error) or f"it sent nothing for {STALLED_SECONDS:g} s"
        if "invalid username/password" in message or _reason(message) == "unauthorized":
            raise UnauthorizedError(
                f"login to {domain} failed: unauthorized: incorrect username or password"
            ) from None
        raise UnavailableError(f"cannot log in to the registry {domain}: {message}") from None


def translated(
    message: str, reference: Reference, root: Path, *, is_push: bool = False
) -> SwarmError:
    """Convert skopeo's last line to an error, with Docker's message if Docker has one."""
    verb = "push" if is_push else "pull"
    message = _cause(message)
    return (
        _answer(message, reference, verb)
        or _failure(message, reference, root, verb)
        or RuntimeFailedError(f"cannot {verb} {reference.familiar}: {message}")
    )


def _answer(message: str, reference: Reference, verb: str) -> SwarmError | None:
    """Convert an error that the registry has answered; None if it is not one."""
    name, text = reference.familiar, message.lower()
    if any(word in text for word in ("manifest unknown", "name unknown", "name_unknown")):
        return NotFoundError(
            "image", name, f"manifest for {name} not found: manifest unknown: manifest unknown"
        )
    if "404 (not found)" in text:
        return NotFoundError("image", name, f"repository {name} not found: name unknown")
    if any(word in text for word in _DENIALS):
        start = next(at for word in _DENIALS if (at := text.find(word)) >= 0)
        return DeniedError(
            f"{verb} access denied for {reference.familiar_name}, repository does not exist or may "
            f"require 'docker login': {message[start:]}"
        )
    if "toomanyrequests" in text or "too many requests" in text:
        return UnavailableError(
            f"the registry {reference.domain} is rate-limiting requests: {_reason(message)}"
        )
    return None


def _failure(message: str, reference: Reference, root: Path, verb: str) -> SwarmError | None:
    """Convert an error of this machine or of the connection; None if it is not one."""
    text = message.lower()
    if _TOO_LARGE in text:
        return InvalidError(
            f"the registry {reference.domain} sent a larger layer for {reference.familiar} than "
            "the manifest declares"
        )
    if "no space left" in text or "disk quota" in text:
        return ResourceExhaustedError(
            f"cannot {verb} {reference.familiar}: no space left on device, {root} is full; remove "
            "unused images (docker image prune)"
        )
    return _failure_on_the_way(message, reference.domain)


def _failure_on_the_way(message: str, domain: str) -> SwarmError | None:
    text = message.lower()
    if "http response to https" in text:
        return UnavailableError(
            f"the registry {domain} does not use TLS: if that is intended, allow it in "
            f'/etc/containers/registries.conf with [[registry]], location = "{domain}", '
            "insecure = true"
        )
    if "x509" in text or "tls:" in text:
        return UnavailableError(
            f"cannot trust the registry {domain}: {_reason(message)}; put its CA certificate in "
            f"/etc/containers/certs.d/{domain}/ca.crt"
        )
    if (status := _SERVER_FAULT.search(message)) is not None:
        return UnavailableError(
            f"the registry {domain} responded with {status[1]} {status[2]}".strip()
        )
    if text.endswith("eof") or any(word in text for word in _UNREACHABLE):
        return UnavailableError(f"cannot reach the registry {domain}: {_reason(message)}")
    return None


_DENIALS = ("unauthorized", "denied", "authentication required")
_UNREACHABLE = (
    "connection refused",
    "no such host",
    "temporary failure in name resolution",
    "i/o timeout",
    "network is unreachable",
    "no route to host",
    "connection reset",
    "server misbehaving",
    "context deadline exceeded",
)


_SERVER_FAULT = re.compile(
    r"(?:HTTP (?:status|code)|status code(?: from registry)?):? \(?(5\d\d) ?\(?([A-Za-z ]*)",
    re.IGNORECASE,
)
_PASSING = ("connection reset", "broken pipe", "http2: server sent goaway", "handshake timeout")
_TOO_LARGE = "file too large"
# skopeo's messages begin with what it was doing, which is often misleading. Only the cause is kept.
_ACTIVITY = re.compile(
    r'Error parsing image name "[^"]*": |'
    r"(?:initializing|trying to reuse|creating|opening) (?:source|blob|destination)[^:]*:\S*?: |"
    r"pinging container registry \S+: |"
    r"(?:Error )?reading (?:manifest|blob|config)[^:]* (?:in|for) \S+: |"
    r"(?:Error )?reading (?:manifest|blob|config)[^:]*: |"
    r"Error listing repository tags: |fetching tags list: |"
    r"Error fetching blob: |"
    r"(?:copying system image from manifest list|writing blob|happened during read): "
)


def _cause(message: str) -> str:
    """Return a message without the parts that say what skopeo was doing."""
    while match := _ACTIVITY.match(message):
        message = message[match.end() :]
    return message


def _is_passing(message: str) -> bool:
    """Tell whether an error is temporary, so that the same call may succeed soon."""
    text = message.lower()
    return (
        _SERVER_FAULT.search(message) is not None
        or text.endswith("eof")
        or any(word in text for word in _PASSING)
    )


def _file_limit(bytes_max: int) -> int:
    """Return how large a file skopeo may write; the limit must allow its own cache, too."""
    try:
        cache = _CACHE.stat().st_size + _FILE_BYTES_MIN
    except OSError:
        cache = 0
    return max(bytes_max, _FILE_BYTES_MIN, cache)


def _reason(message: str) -> str:
    return message.rpartition(": ")[2]


def _pair(username: str, password: str) -> str:
    return base64.b64encode(f"{username}:{password}".encode()).decode()


def _trusting(directory: Path) -> dict[str, str]:
    """Return the variable by which skopeo trusts the cluster's roots besides the machine's.

    Source: the documentation of Go's package crypto/x509.
    """
    roots, own = cluster_roots(), directory / "roots"
    if not roots:
        return {}
    try:
        own.mkdir(exist_ok=True)
        (own / "cluster.crt").write_bytes(roots)
    except OSError as error:
        raise sentence_of(error, directory) from error
    return {"SSL_CERT_DIR": f"{own}:{os.environ.get('SSL_CERT_DIR') or '/etc/ssl/certs'}"}


async def _call(
    words: Sequence[str],
    on_line: Callable[[str], None] | None,
    given: bytes = b"",
    variables: Mapping[str, str] = {},
) -> bytes:
    """Run a program; kill it if the caller is cancelled, or if it transfers no data.

    Args:
        words: the program and its arguments.
        on_line: called with each line of the output; with None the output is returned.
        given: the program's standard input. It is a file in memory, so that credentials are never
            on a disk, not even after this daemon was killed.
        variables: are added to its environment.

    Raises:
        _FailedError: it ended with an error, or waits for a registry that refuses more requests.
        _StalledError: it moved no bytes for too long.
    """
    try:
        with os.fdopen(linux.memfd_create("skopeo-input"), "w+b") as memory:
            memory.write(given)
            memory.seek(0)
            process = await asyncio.create_subprocess_exec(
                *words,
                stdin=memory,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
                limit=_LINE_BYTES_MAX,
                env=LOOKUP_ENVIRONMENT | os.environ | _NO_OWN_LOGIN | dict(variables),
            )
    except FileNotFoundError as error:
        raise RuntimeFailedError(
            f"{error.filename} is not installed; install skopeo and util-linux"
        ) from error
    assert process.stdout is not None
    assert process.stderr is not None
    reading = asyncio.gather(_read(process.stdout, on_line), _read_errors(process.stderr))
    stalling = asyncio.ensure_future(_stalled(process.pid))
    try:
        output, errors = await _unless(stalling, reading)
        code = await process.wait()
    except BaseException:
        reading.cancel()
        if process.returncode is None:
            process.kill()
        await asyncio.shield(process.wait())
        raise
    finally:
        stalling.cancel()
        await asyncio.gather(reading, stalling, return_exceptions=True)
    if b"SIGXFSZ" in errors:
        raise _FailedError(_TOO_LARGE)
    if code != 0:
        raise _FailedError(_last_message(errors.decode(errors="replace")) or f"exit code {code}")
    return output


async def _unless[T](stalling: asyncio.Future[None], work: asyncio.Future[T]) -> T:
    """Return the result of `work`.

    Raises:
        _StalledError: `stalling` was done first.
    """
    await asyncio.wait((stalling, work), return_when=asyncio.FIRST_COMPLETED)
    if not work.done():
        raise _StalledError
    return work.result()


async def _stalled(pid: int) -> None:
    """Return when a process has read and written no data for too long, on files or sockets."""
    loop = asyncio.get_running_loop()
    counted, since = _bytes_moved(pid), loop.time()
    while loop.time() - since < STALLED_SECONDS:
        await asyncio.sleep(min(_LOOK_SECONDS, STALLED_SECONDS / 4))
        now = _bytes_moved(pid)
        if now >= counted + STALLED_BYTES_MIN:
            counted, since = now, loop.time()


def _bytes_moved(pid: int) -> int:
    """Return how many bytes a process has read and written so far; 0 if it has ended."""
    try:
        lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    except OSError:
        return 0
    fields = dict(line.split(": ", 1) for line in lines)
    return int(fields["rchar"]) + int(fields["wchar"])


async def _read(stream: asyncio.StreamReader, on_line: Callable[[str], None] | None) -> bytes:
    """Read an output to its end; return it, or pass its lines to `on_line`."""
    collected = bytearray()
    if on_line is not None:
        async for line in stream:
            on_line(line.decode(errors="replace").rstrip())
    while data := await stream.read(_READ_BYTES):
        collected += data
        if len(collected) > _OUTPUT_BYTES_MAX:
            raise InvalidError(
                f"the registry sent a document of more than {_OUTPUT_BYTES_MAX} bytes"
            )
    return bytes(collected)


async def _read_errors(stream: asyncio.StreamReader) -> bytes:
    """Read the messages to their end; return the last ones.

    Raises:
        _FailedError: the registry refuses more requests for some time.
    """
    collected = bytearray()
    while data := await stream.read(_READ_BYTES):
        collected += data
        del collected[:-_ERRORS_BYTES_MAX]
        # The message may have come in two parts.
        for seconds in _REFUSING.findall(collected, max(0, len(collected) - 2 * _READ_BYTES)):
            if int(seconds) > REFUSING_SECONDS_MAX:
                raise _FailedError("toomanyrequests: 429 Too Many Requests")
    return bytes(collected)


def _last_message(errors: str) -> str:
    messages = _MESSAGE.findall(errors)
    if not messages:
        lines = [line for line in errors.strip().splitlines() if " level=debug " not in line]
        return lines[-1] if lines else ""
    return str(messages[-1]).replace('\\"', '"').replace("\\\\", "\\")
