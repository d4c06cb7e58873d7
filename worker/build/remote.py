"""Fetches what a build takes from other servers: files by HTTP, and git repositories.

Messages never contain the credentials of a URL, and git gets them in its environment, not as an
argument.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import re
import shutil
import tempfile
from collections.abc import Awaitable, Callable
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from pathlib import Path
from urllib.parse import urlsplit

import aiohttp

from proto.errors import InvalidError, ResourceExhaustedError
from proto.text import printable, quoted
from worker.build.dockerfile.sources import is_url
from worker.build.git.fetch import COMMIT, check_out_submodules, clone_ref
from worker.build.git.lfs import fetch_lfs_files
from worker.build.git.program import Git, prepare_access
from worker.build.plan import GitSource, UrlSource
from worker.build.web import hide_secrets, open_client
from worker.diskspace import spare_bytes
from worker.images.distribution.dns import Resolver

_GIT_TOKEN = "GIT_AUTH_TOKEN"  # noqa: S105 -- the name of a secret
_FETCHED_TAG = re.compile(r"\ttag '(\S+)' of ")


async def download(
    source: UrlSource, directory: Path, *, bytes_max: int, has_host_access: bool = True
) -> str:
    """Write a file into an existing directory, and return the SHA-256 digest of its content.

    The file has mode 0600, and the time of the server's `Last-Modified`, or else 0.

    Raises:
        SwarmError: the server fails, or the file is too large or has another checksum.
    """
    shown, resolver = hide_secrets(source.url), None if has_host_access else Resolver()
    async with (
        open_client(resolver, f"cannot download {shown}") as client,
        await client.follow(source.url, {}) as response,
    ):
        return await _save(response, source, directory, bytes_max, shown)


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
    except ValueError, OverflowError:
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
        has_host_access: whether the node's own addresses may be reached, and redirects to other
            servers followed.

    Raises:
        SwarmError: git is not installed or fails, or the commit is not the expected one.
    """
    if shutil.which("git") is None:
        raise InvalidError("a git repository cannot be fetched: install git on the building node")
    if source.fetches_by_commit and not COMMIT.fullmatch(source.checksum):
        raise InvalidError("fetch-by-commit needs a checksum with the whole ID of the commit")
    remote, environment = prepare_access(source.remote, ssh_socket, token)
    with tempfile.TemporaryDirectory(dir=directory.parent, prefix="git-") as scratch:
        tree = Path(scratch, "tree")
        tree.mkdir()
        tree.chmod(0o755)
        git = Git(tree, {**environment, "HOME": scratch}, printable(remote, 300))
        git.may_change_host = has_host_access
        resolver = None if has_host_access else Resolver()
        ref = source.checksum if source.fetches_by_commit else source.ref
        clones = [await clone_ref(git, remote, ref, resolver)]
        commit = await git("rev-parse", "HEAD")
        if not commit.startswith(source.checksum):
            raise InvalidError(
                f"expected checksum to match {quoted(source.checksum)}, got {commit}"
            )
        if source.has_submodules:
            clones += await check_out_submodules(git, tree, resolver)
        wanted = tree / source.subdirectory
        await fetch_lfs_files(clones, resolver, below=wanted, bytes_max=max(spare_bytes(tree), 0))
        await _finish_tree(git, tree, source)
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
    elif not COMMIT.fullmatch(source.ref):
        fetched = (tree / ".git/FETCH_HEAD").read_text(errors="surrogateescape")
        if tag := _FETCHED_TAG.search(fetched):
            await git("update-ref", f"refs/tags/{tag[1]}", "FETCH_HEAD")
    if seconds:
        await asyncio.to_thread(_set_times, tree, int(seconds))


def _set_times(tree: Path, seconds: int) -> None:
    for parent, directories, files in os.walk(tree):
        for name in (".", *directories, *files):
            os.utime(Path(parent, name), (seconds, seconds), follow_symlinks=False)


def _remove_metadata(tree: Path) -> None:
    shutil.rmtree(tree / ".git")
    for parent, _, files in os.walk(tree):
        if ".git" in files:  # of a submodule
            Path(parent, ".git").unlink()
