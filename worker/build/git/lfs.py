"""Replaces the pointer files of a checkout with their content from Git LFS.

The program git-lfs is not used, since it connects to any address that a commit or a server names.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import shutil
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from pathlib import Path

import aiohttp
import msgspec

from proto.errors import InvalidError, ResourceExhaustedError, UnavailableError
from proto.system.waiting import cancel_tasks
from proto.text import quoted
from worker.build.dockerfile.sources import is_url
from worker.build.git import lfsformat
from worker.build.git.fetch import Clone
from worker.build.git.lfscache import LfsCache
from worker.build.git.lfsformat import Action, BatchObject, Pointer
from worker.build.git.program import Git
from worker.build.gitremote import is_same_origin, parse_ssh
from worker.build.web import WebClient, hide_secrets, open_client
from worker.diskspace import check_reserve
from worker.images.distribution.dns import Resolver

_BATCH_OBJECTS = 100
"""Source: git-lfs sends as many, and GitHub accepts no more."""
_PARALLEL_DOWNLOADS = 8
_RESPONSE_BYTES_MAX = 4 * 1024 * 1024
_IN_LFS = ":(attr:filter=lfs)"

_Files = Mapping[Pointer, Sequence[Path]]


async def fetch_lfs_files(
    clones: Iterable[Clone],
    resolver: Resolver | None,
    *,
    below: Path,
    bytes_max: int,
    cache: LfsCache | None = None,
) -> None:
    """Fetch the files of repositories that are below a directory; the first is the main one.

    Raises:
        SwarmError: an address is denied, a server fails, or the files are too large.
    """
    size = 0
    for position, clone in enumerate(clones):
        git = clone.git
        if not (names := set(await git.list_entries("ls-files", "--", _IN_LFS))):
            continue
        has_config = os.path.lexists(git.tree / ".lfsconfig")
        config = await git.read_config("--blob", "HEAD:.lfsconfig") if has_config else {}
        names = await _select(git, names, config)
        if not (files := await asyncio.to_thread(_read_pointers, git.tree, names, below)):
            continue
        size += (needed := sum(pointer.size * len(paths) for pointer, paths in files.items()))
        failure = f"cannot fetch the Git LFS files of {git.shown}"
        if size > bytes_max:
            raise ResourceExhaustedError(
                f"{failure}: they are larger than the limit of {bytes_max >> 20} MiB; leave some "
                "out with lfs.fetchexclude in .lfsconfig"
            )
        check_reserve(git.tree, needed)
        if cache is not None:
            fill = partial(cache.fill, is_main=not position)
            files = {k: v for k, v in files.items() if not await asyncio.to_thread(fill, k, v)}
        configured = config.get("lfs.url") or config.get("remote.origin.lfsurl", "")
        await _download_all(clone, configured, resolver, files, failure)
        for pointer, paths in files.items():
            if cache is not None:
                await asyncio.to_thread(cache.keep, pointer, paths[0], is_main=not position)
    if cache is not None:
        await asyncio.to_thread(cache.drop_unused)


async def _select(git: Git, names: set[str], config: Mapping[str, str]) -> set[str]:
    if patterns := config.get("lfs.fetchinclude"):
        names &= await _list_matches(git, patterns)
    if patterns := config.get("lfs.fetchexclude"):
        names -= await _list_matches(git, patterns)
    return names


async def _download_all(
    clone: Clone, configured: str, resolver: Resolver | None, files: _Files, failure: str
) -> None:
    async with open_client(resolver, failure) as client:
        pointers = list(files)
        for start in range(0, len(pointers), _BATCH_OBJECTS):
            # What an SSH server grants expires within minutes.
            endpoint = await _find_endpoint(clone, configured, resolver)
            batch = {key: files[key] for key in pointers[start : start + _BATCH_OBJECTS]}
            await _Transfer(clone.git, client, endpoint, failure).fetch(batch)


async def _list_matches(git: Git, patterns: str) -> set[str]:
    options = (f"--exclude={pattern.strip()}" for pattern in patterns.split(","))
    return set(await git.list_entries("ls-files", "--cached", "--ignored", *options))


def _read_pointers(tree: Path, names: Iterable[str], below: Path) -> _Files:
    files, real_tree = dict[Pointer, list[Path]](), os.path.realpath(tree)
    for name in sorted(names):
        path = tree / name
        has_link = os.path.realpath(path) != f"{real_tree}/{name}"
        if path.is_relative_to(below) and not has_link and path.is_file():
            with path.open("rb") as file:
                if pointer := lfsformat.parse_pointer(name, file.read(lfsformat.POINTER_BYTES)):
                    files.setdefault(pointer, []).append(path)
    return files


async def _find_endpoint(clone: Clone, configured: str, resolver: Resolver | None) -> Action:
    git = clone.git
    remote = git.choose_address(configured) if configured else clone.url
    url = configured.rstrip("/") if is_url(configured) else lfsformat.derive_endpoint(remote)
    # With a query, a commit could have the token sent to any route of the server.
    if not is_url(url) or "?" in url or "#" in url:
        raise InvalidError(
            f"the Git LFS server of {git.shown} needs an HTTP(S) or SSH address without a query: "
            "correct .lfsconfig"
        )
    if parse_ssh(remote) is None:
        return Action(url, {} if "@" in url else git.get_token_header(url))
    ssh = parse_ssh(remote if resolver is None else await git.confine(remote, resolver))
    assert ssh is not None
    asking = git.enter(git.tree, f"the Git LFS files of {git.shown}")
    output = await asking.run_on_server(ssh, "git-lfs-authenticate", ssh.path, "download")
    try:
        granted = msgspec.json.decode(output, type=Action)
    except msgspec.DecodeError, RecursionError:
        reason = "the response to git-lfs-authenticate is invalid"
        raise UnavailableError(f"cannot fetch {asking.shown}: {reason}") from None
    return Action(granted.href.rstrip("/") or url, granted.header)


class _Transfer:
    """One batch request, and its downloads."""

    def __init__(self, git: Git, client: WebClient, endpoint: Action, failure: str) -> None:
        self._git = git
        self._client = client
        self._endpoint = endpoint
        self._failure = failure
        self._turns = asyncio.Semaphore(_PARALLEL_DOWNLOADS)

    def _create_error(self, subject: str, reason: str) -> UnavailableError:
        return UnavailableError(f"{self._failure}: {hide_secrets(subject)}: {hide_secrets(reason)}")

    async def fetch(self, files: _Files) -> None:
        found = {entry.oid: entry for entry in await self._request_batch(files)}
        tasks = [
            asyncio.create_task(self._download(key, found.get(key.oid, BatchObject()), paths))
            for key, paths in files.items()
        ]
        try:
            await asyncio.gather(*tasks)
        finally:
            await cancel_tasks(tasks)

    async def _request_batch(self, files: _Files) -> list[BatchObject]:
        url, body = self._endpoint.href, lfsformat.encode_batch(files)
        headers = (self._endpoint.header or {}) | lfsformat.MEDIA_TYPES
        async with await self._client.follow(f"{url}/objects/batch", headers, body) as response:
            try:
                await response.content.readexactly(_RESPONSE_BYTES_MAX)
            except asyncio.IncompleteReadError as ended:
                batch = lfsformat.parse_batch(ended.partial)
            else:
                raise self._create_error(url, "its response is too large")
        if response.status == HTTPStatus.UNAUTHORIZED:
            raise self._create_error(url, self._git.explain_login(url))
        if not response.ok or batch.objects is None:
            raise self._create_error(url, f"status {response.status}: {batch.message}")
        return batch.objects

    async def _download(self, pointer: Pointer, entry: BatchObject, paths: Sequence[Path]) -> None:
        name = quoted(str(paths[0].relative_to(self._git.tree)))
        if (action := (entry.actions or {}).get("download")) is None:
            reason = entry.error.message if entry.error else "the server does not have it"
            raise self._create_error(name, f"{reason}; upload it with git lfs push --all")
        headers = action.header or {}
        is_signed = entry.authenticated or "authorization" in map(str.lower, headers)
        if not is_signed and is_same_origin(action.href, self._endpoint.href):
            headers = (self._endpoint.header or {}) | headers
        async with self._turns, await self._client.follow(action.href, headers) as response:
            if response.status != HTTPStatus.OK:
                raise self._create_error(name, f"status {response.status} from {response.url.host}")
            if await _save(response, paths[0], pointer.size) != pointer:
                raise self._create_error(name, "the content does not match its pointer")
        for path in paths[1:]:
            await asyncio.to_thread(shutil.copyfile, paths[0], path)


async def _save(response: aiohttp.ClientResponse, path: Path, bytes_max: int) -> Pointer:
    """Overwrite a file, which keeps its mode; return the pointer to what was received."""
    digest, size = hashlib.sha256(), 0
    with await asyncio.to_thread(path.open, "wb") as file:
        async for chunk in response.content.iter_any():
            size += len(chunk)
            if size > bytes_max:
                break
            digest.update(chunk)
            await asyncio.to_thread(file.write, chunk)
    return Pointer(digest.hexdigest(), size)
