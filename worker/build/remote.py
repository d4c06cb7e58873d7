"""Fetches what a build takes from other servers: files by HTTP, and git repositories.

Messages never contain the credentials of a URL, and git gets them in its environment, not as an
argument.

Without `host.access`, each host is looked up once, its addresses are checked, and the connection
goes to exactly those.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import hashlib
import os
import re
import shutil
import signal
import string
import tempfile
from collections.abc import Awaitable, Callable
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from pathlib import Path
from urllib.parse import quote, unquote, urljoin, urlsplit

import aiohttp
from yarl import URL

from proto.errors import InvalidError, ResourceExhaustedError, UnavailableError, reason_of
from proto.text import printable, quoted
from worker.build.dockerfile.sources import is_url, without_credentials
from worker.build.gitremote import REMOTE
from worker.build.plan import GitSource, UrlSource
from worker.images.addresses import check_addresses, needs_host_access
from worker.images.distribution.dns import Resolver
from worker.images.distribution.proxies import proxy_for

CONNECT_SECONDS = 30
SILENCE_SECONDS = 120
REDIRECTS_MAX = 10
SUBMODULE_DEPTH_MAX = 8

_COMMIT = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
_GIT_TOKEN = "GIT_AUTH_TOKEN"  # noqa: S105 -- the name of a secret
_FETCHED_TAG = re.compile(r"\ttag '(\S+)' of ")
_GITLINK_MODE = "160000 "
_REDIRECTS = frozenset({301, 302, 303, 307, 308})


async def download(
    source: UrlSource, directory: Path, *, bytes_max: int, has_host_access: bool = True
) -> str:
    """Write a file into an existing directory, and return the SHA-256 digest of its content.

    The file has mode 0600, and the time of the server's `Last-Modified`, or else 0.

    Raises:
        SwarmError: the server fails, or the file is too large or has another checksum.
    """
    shown = printable(without_credentials(source.url.partition("?")[0]), 300)
    timeout = aiohttp.ClientTimeout(connect=CONNECT_SECONDS, sock_read=SILENCE_SECONDS)
    # Some servers label a .tar.gz file as encoded, and it must stay as it is.
    headers = {"Accept-Encoding": "identity"}
    resolver = None if has_host_access else Resolver()
    try:
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(resolver=resolver),
            timeout=timeout,
            headers=headers,
            auto_decompress=False,
        ) as session:
            url = _as_written(source.url)
            for _ in range(REDIRECTS_MAX + 1):
                proxy = proxy_for(url, os.environ)
                if resolver is not None:
                    await _checked(url.raw_host or "", resolver, is_proxied=proxy is not None)
                async with session.get(url, proxy=proxy, allow_redirects=False) as response:
                    if response.status not in _REDIRECTS or "Location" not in response.headers:
                        return await _save(response, source, directory, bytes_max, shown)
                    url = _as_written(urljoin(str(url), response.headers["Location"]))
    except (aiohttp.ClientError, TimeoutError, ValueError) as error:
        reason = without_credentials(reason_of(error))
        raise UnavailableError(f"cannot download {shown}: {printable(reason, 300)}") from None
    raise UnavailableError(f"cannot download {shown}: more than {REDIRECTS_MAX} redirects")


def _as_written(text: str) -> URL:
    """Parse a URL without normalizing its path and query, whose text a signature may cover."""
    url, parts = URL(text), urlsplit(text)
    target = f"{parts.path}?{parts.query}" if parts.query else parts.path
    # Only what a request line cannot contain is encoded.
    target = quote(target, safe=string.punctuation, errors="surrogateescape")
    return URL(f"{url.scheme}://{url.raw_authority}{target}", encoded=True)


async def _checked(host: str, resolver: Resolver, *, is_proxied: bool) -> list[str]:
    """Return a host's addresses, unless one is the node's own; none if only the proxy knows it."""
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            addresses = [address for _, address in await resolver.addresses(host)]
    except OSError as error:
        if is_proxied:
            return []
        raise UnavailableError(
            f"cannot look up {printable(host, 300)}: {reason_of(error)}"
        ) from None
    check_addresses(host, addresses)
    return addresses


async def _save(
    response: aiohttp.ClientResponse, source: UrlSource, directory: Path, bytes_max: int, shown: str
) -> str:
    if response.status >= HTTPStatus.MULTIPLE_CHOICES:
        raise InvalidError(f"cannot download {shown}: invalid response status {response.status}")
    algorithm = source.checksum.partition(":")[0] or "sha256"
    hashes = {name: hashlib.new(name) for name in ("sha256", algorithm)}
    path, size = directory / source.filename, 0
    with path.open("xb") as file:
        os.fchmod(file.fileno(), 0o600)
        async for chunk in response.content.iter_any():
            size += len(chunk)
            if max(size, response.content_length or 0) > bytes_max:
                raise ResourceExhaustedError(
                    f"cannot download {shown}: it is larger than the {bytes_max:,} bytes that the "
                    "build may still use"
                )
            file.write(chunk)
            for running in hashes.values():
                running.update(chunk)
    found = f"{algorithm}:{hashes[algorithm].hexdigest()}"
    if source.checksum not in {"", found}:
        raise InvalidError(f"digest mismatch for {shown}: it is {found}, not {source.checksum}")
    modified = _time_of(response.headers.get("Last-Modified", ""))
    os.utime(path, (modified, modified))
    return f"sha256:{hashes['sha256'].hexdigest()}"


def _time_of(header: str) -> float:
    try:
        return max(parsedate_to_datetime(header).timestamp(), 0)
    except (ValueError, OverflowError):
        return 0


async def git_token(source: GitSource, secret: Callable[[str], Awaitable[bytes | None]]) -> str:
    """Return the client's token for the host of a repository, or else its general one, or ""."""
    if not is_url(source.remote):
        return ""
    host = urlsplit(source.remote).netloc.rpartition("@")[2]
    token = await secret(f"{_GIT_TOKEN}.{host}") or await secret(_GIT_TOKEN) or b""
    return token.decode(errors="replace").strip()


async def checkout(
    source: GitSource,
    directory: Path,
    *,
    ssh_socket: Path | None = None,
    token: str = "",
    has_host_access: bool = True,
) -> str:
    """Fill a missing or empty directory with a checkout and its submodules; return the commit.

    The work is done in a temporary directory beside it.

    Args:
        source: the repository.
        directory: gets the files of `source.subdirectory`.
        ssh_socket: the client's SSH agent. The node's own keys are never used.
        token: for a repository that is reached by HTTP.
        has_host_access: whether the node's own addresses may be reached, and redirects followed.

    Raises:
        SwarmError: git is not installed or fails, or the commit is not the expected one.
    """
    if shutil.which("git") is None:
        raise InvalidError("a git repository cannot be fetched: install git on the building node")
    if source.fetches_by_commit and not _COMMIT.fullmatch(source.checksum):
        raise InvalidError("fetch-by-commit needs a checksum with the whole ID of the commit")
    remote, environment = prepare_access(source.remote, ssh_socket, token)
    with tempfile.TemporaryDirectory(dir=directory.parent, prefix="git-") as scratch:
        tree = Path(scratch, "tree")
        tree.mkdir()
        tree.chmod(0o755)
        git = Git(tree, {**environment, "HOME": scratch}, printable(remote, 300))
        await git("init", "--quiet", "--template=")
        resolver = None if has_host_access else Resolver()
        if resolver is not None:
            remote = await git.confine(remote, resolver)
        await git("remote", "add", "--", "origin", remote)
        await check_out_ref(git, source.checksum if source.fetches_by_commit else source.ref)
        commit = await git("rev-parse", "HEAD")
        if not commit.startswith(source.checksum):
            raise InvalidError(
                f"expected checksum to match {quoted(source.checksum)}, got {commit}"
            )
        if source.has_submodules and resolver is not None:
            await check_out_submodules(git, tree, resolver)
        elif source.has_submodules and (tree / ".gitmodules").exists():
            await git("submodule", "update", "--quiet", "--init", "--recursive")
        await _finish_tree(git, tree, source)
        wanted = tree / source.subdirectory
        if wanted.resolve() != tree.resolve() / source.subdirectory or not wanted.is_dir():
            raise InvalidError(f"the repository has no directory {quoted(source.subdirectory)}")
        wanted.rename(directory)
    return commit


async def _finish_tree(git: Git, tree: Path, source: GitSource) -> None:
    """Remove `.git`, or give it the fetched tag for `git describe`; set the times of the files."""
    seconds = await git("log", "-1", "--format=%ct") if source.has_commit_times else ""
    if not source.keep_git_dir:
        _remove_metadata(tree)
    elif source.fetches_by_commit:
        if source.ref.startswith("refs/"):
            await git("update-ref", source.ref, "HEAD")
    elif not _COMMIT.fullmatch(source.ref):
        fetched = (tree / ".git/FETCH_HEAD").read_text(errors="surrogateescape")
        if tag := _FETCHED_TAG.search(fetched):
            await git("update-ref", f"refs/tags/{tag[1]}", "FETCH_HEAD")
    if seconds:
        await asyncio.to_thread(_set_times, tree, int(seconds))


def _set_times(tree: Path, seconds: int) -> None:
    for parent, directories, files in os.walk(tree):
        for name in (".", *directories, *files):
            os.utime(Path(parent, name), (seconds, seconds), follow_symlinks=False)


async def check_out_submodules(git: Git, tree: Path, resolver: Resolver, depth: int = 0) -> None:
    """Check out the submodules of a directory level by level, so that each URL can be checked."""
    if not (tree / ".gitmodules").exists():
        return
    if depth >= SUBMODULE_DEPTH_MAX:
        raise InvalidError(f"the submodules are nested more than {SUBMODULE_DEPTH_MAX} deep")
    here = ("-C", str(tree))
    await git(*here, "submodule", "--quiet", "init")
    for entry in (await git(*here, "config", "--local", "--null", "--list")).split("\0"):
        key, _, url = entry.partition("\n")
        if key.startswith("submodule.") and key.endswith(".url"):
            await git(*here, "config", "--local", key, await git.confine(url, resolver))
    await git(*here, "submodule", "--quiet", "update")
    for entry in (await git(*here, "ls-files", "--stage", "-z")).split("\0"):
        if entry.startswith(_GITLINK_MODE):
            below = tree / entry.partition("\t")[2]
            await check_out_submodules(git, below, resolver, depth + 1)


async def check_out_ref(git: Git, ref: str) -> None:
    """Check out a branch, a tag or a commit."""
    try:
        await git("fetch", "--quiet", "--depth=1", "--no-tags", "origin", "--", ref or "HEAD")
        ref = "FETCH_HEAD"
    except UnavailableError as error:
        # Plain HTTP servers have no shallow fetches, and not every server gives a commit by ID.
        if _COMMIT.fullmatch(ref):
            await git("fetch", "--quiet", "--tags", "origin")
        elif "shallow" in error.message:
            await git("fetch", "--quiet", "--no-tags", "origin", "--", ref or "HEAD")
            ref = "FETCH_HEAD"
        else:
            raise
    await git("checkout", "--quiet", "--detach", ref)


def _remove_metadata(tree: Path) -> None:
    shutil.rmtree(tree / ".git")
    for parent, _, files in os.walk(tree):
        if ".git" in files:  # of a submodule
            Path(parent, ".git").unlink()


def prepare_access(
    remote: str, ssh_socket: Path | None, token: str, *, has_user: bool = False
) -> tuple[str, dict[str, str]]:
    """Return the remote without credentials, and git's environment, which has them.

    With `has_user`, the token is `USER:TOKEN`.
    """
    inherited = ("PATH", "SSL_CERT_FILE", "SSL_CERT_DIR")
    environment = {
        name: value
        for name, value in os.environ.items()
        if name in inherited or name.lower().endswith("_proxy")
    }
    # Debian's git uses GnuTLS, which ignores OpenSSL's variables.
    for name, own in (("SSL_CERT_FILE", "GIT_SSL_CAINFO"), ("SSL_CERT_DIR", "GIT_SSL_CAPATH")):
        if environment.get(name):
            environment[own] = environment[name]
    environment |= {
        "LC_ALL": "C",
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_CONFIG_NOSYSTEM": "1",
        # Without an identity for its reflog, git looks up the node's name in DNS.
        "GIT_COMMITTER_NAME": "builder",
        "GIT_COMMITTER_EMAIL": "builder@localhost",
        # A submodule must not name a path of the node, or a helper program.
        "GIT_ALLOW_PROTOCOL": "http:https:git:ssh",
        "GIT_HTTP_LOW_SPEED_LIMIT": "1",
        "GIT_HTTP_LOW_SPEED_TIME": str(SILENCE_SECONDS),
        # ssh finds root's files without HOME. Host keys are not checked, as by Docker.
        "GIT_SSH_COMMAND": "ssh -F /dev/null -o BatchMode=yes -o IdentityFile=/dev/null "
        "-o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no -o LogLevel=ERROR "
        f"-o ConnectTimeout={CONNECT_SECONDS}",
    }
    if ssh_socket is not None:
        environment["SSH_AUTH_SOCK"] = str(ssh_socket)
    if not is_url(remote):
        return remote, environment
    parts = urlsplit(remote)
    user, _, host = parts.netloc.rpartition("@")
    if login := unquote(user) or (token if has_user or not token else f"x-access-token:{token}"):
        encoded = base64.b64encode((login if ":" in login else f"{login}:").encode()).decode()
        environment |= {
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"http.{parts.scheme}://{host}/.extraHeader",
            "GIT_CONFIG_VALUE_0": f"Authorization: Basic {encoded}",
        }
    return parts._replace(netloc=host).geturl(), environment


class Git:
    """Runs git in one directory."""

    def __init__(self, tree: Path, environment: dict[str, str], shown: str) -> None:
        """Take all of git's environment, and the repository's name for errors."""
        self._tree = tree
        self._environment = environment
        self._shown = shown
        self._options: list[str] = []

    async def confine(self, remote: str, resolver: Resolver) -> str:
        """Check a remote's addresses; return a URL by which git reaches only those."""
        match = REMOTE.fullmatch(remote)
        if match is None:
            raise needs_host_access(f"the git remote {quoted(without_credentials(remote))}")
        scheme, host = match["scheme"] or "", match["host"] or match["scp_host"]
        try:
            url = URL(f"{scheme}://{host}{match['port'] or ''}") if is_url(remote) else None
        except ValueError:
            raise InvalidError(f"invalid URL {quoted(without_credentials(remote))}") from None
        is_proxied = url is not None and proxy_for(url, os.environ) is not None
        found = await _checked(host.strip("[]"), resolver, is_proxied=is_proxied)
        addresses = [f"[{address}]" if ":" in address else address for address in found]
        if url is None:  # The keys of SSH servers are not checked, so their names do not matter.
            start, end = match.span("host" if scheme else "scp_host")
            return remote[:start] + addresses[0] + remote[end:]
        settings = ["http.followRedirects=false"]
        if addresses and not host.startswith("["):
            settings.append(f"http.curloptResolve={host}:{url.port}:{','.join(addresses)}")
        self._options += (word for setting in settings for word in ("-c", setting))
        return remote

    async def __call__(self, *arguments: str) -> str:
        """Return the output of a command; raises `UnavailableError` if it fails."""
        process = await asyncio.create_subprocess_exec(
            "git",
            *self._options,
            *arguments,
            cwd=self._tree,
            env=self._environment,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            start_new_session=True,
            umask=0o022,
        )
        try:
            output, errors = await process.communicate()
        except asyncio.CancelledError:
            with contextlib.suppress(ProcessLookupError):  # It has just ended.
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
            raise
        if process.returncode:
            reason = " ".join(without_credentials(errors[-2000:].decode(errors="replace")).split())
            raise UnavailableError(f"cannot fetch {self._shown}: {printable(reason)}")
        return output.decode(errors="replace").strip()
