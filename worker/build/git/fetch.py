"""Fetches a commit and its submodules. Each address is checked before git is given it.

A resolver of None stands for `host.access`.
"""

from __future__ import annotations

import asyncio
import re
import shutil
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from proto.errors import InvalidError, UnavailableError
from proto.text import printable
from worker.build.dockerfile.sources import is_url
from worker.build.git.program import NEEDS_TOKEN, Git
from worker.build.gitremote import is_same_origin
from worker.build.web import REDIRECTS_MAX, find_redirect, hide_secrets, open_client
from worker.images.distribution.dns import Resolver

SUBMODULE_DEPTH_MAX = 8
COMMIT = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")

_REFS = "/info/refs?service=git-upload-pack"


class Clone(NamedTuple):
    """A repository that is checked out, and the address that has served it."""

    git: Git
    url: str


async def follow_redirects[T](
    git: Git, url: str, resolver: Resolver | None, attempt: Callable[[str], Awaitable[T]]
) -> T:
    """Make an attempt with an address, and again with each one to which its server redirects.

    GitLab redirects an address without `.git`, and most servers that of a renamed repository.
    """
    for _ in range(REDIRECTS_MAX + 1):
        await git.admit(url, resolver)
        try:
            return await attempt(url)
        except UnavailableError as error:
            if error.message.endswith(NEEDS_TOKEN):
                reason = git.explain_login(url)
                raise UnavailableError(f"cannot fetch {git.shown}: {reason}") from None
            if not is_url(url) or "returned error: 30" not in error.message:
                raise
        url = await _find_new_address(git, url, resolver)
    raise UnavailableError(f"cannot fetch {git.shown}: more than {REDIRECTS_MAX} redirects")


async def _find_new_address(git: Git, url: str, resolver: Resolver | None) -> str:
    failure, asked = f"cannot fetch {git.shown}", url.rstrip("/") + _REFS
    async with (
        open_client(resolver, failure) as client,
        await client.send(asked, git.get_token_header(url)) as response,
    ):
        target = find_redirect(response, asked)
    moved = target.removesuffix(_REFS)
    failure += f": the server redirects ({response.status}) to {hide_secrets(moved) or 'a page'}"
    if moved == target or not is_url(moved):
        raise UnavailableError(f"{failure}, which is no repository: check the address and token")
    if not (git.may_change_host or is_same_origin(url, moved)):
        raise UnavailableError(f"{failure}, which is another server: use that address")
    return moved


async def clone_ref(git: Git, url: str, ref: str, resolver: Resolver | None) -> Clone:
    """Check out a ref in git's empty directory."""

    async def fetch(address: str, *options: str) -> None:
        if (git.tree / ".git").exists():
            await asyncio.to_thread(shutil.rmtree, git.tree / ".git")
        await git("init", "--quiet", "--template=", *options)
        await git("remote", "add", "--", "origin", address)
        await check_out_ref(git, ref)

    async def attempt(address: str) -> Clone:
        try:
            await fetch(address)
        except UnavailableError as error:
            if "mismatched algorithms" not in error.message:
                raise
            await fetch(address, "--object-format=sha256")
        return Clone(git, address)

    return await follow_redirects(git, url, resolver, attempt)


async def check_out_ref(git: Git, ref: str) -> None:
    """Check out a branch, a tag or a commit."""
    try:
        await git("fetch", "--quiet", "--depth=1", "--no-tags", "origin", "--", ref or "HEAD")
        ref = "FETCH_HEAD"
    except UnavailableError as error:
        # Plain HTTP servers have no shallow fetches, and not every server gives a commit by ID.
        if COMMIT.fullmatch(ref):
            await git("fetch", "--quiet", "--tags", "origin")
        elif "shallow" in error.message:
            await git("fetch", "--quiet", "--no-tags", "origin", "--", ref or "HEAD")
            ref = "FETCH_HEAD"
        else:
            raise
    await git("checkout", "--quiet", "--detach", ref)


async def check_out_submodules(
    git: Git, tree: Path, resolver: Resolver | None, depth: int = 0
) -> list[Clone]:
    """Check out the submodules of a directory one by one, and return those of all levels."""
    if not (tree / ".gitmodules").exists():
        return []
    if depth >= SUBMODULE_DEPTH_MAX:
        raise InvalidError(f"the submodules are nested more than {SUBMODULE_DEPTH_MAX} deep")
    git = git.enter(tree, git.shown)
    await git("submodule", "--quiet", "init")
    declared = await git.read_config("--blob", "HEAD:.gitmodules")
    written = {
        key: url
        for key, url in (await git.read_config("--local")).items()
        if key.startswith("submodule.") and key.endswith(".url")
    }
    # All are checked first: in an ambiguous file, git may take a path for another submodule's.
    for key, url in written.items():
        await git.admit(git.choose_address(url), resolver)
        await git("config", "--local", "--", key, git.choose_address(url))
    entries = await git.list_entries("ls-files", "--stage")
    paths = {entry.partition("\t")[2] for entry in entries if entry.startswith("160000 ")}
    clones: list[Clone] = []
    for key, url in written.items():
        path, chosen = declared.get(f"{key.removesuffix('.url')}.path", ""), git.choose_address(url)
        if path not in paths:
            raise InvalidError(f".gitmodules has no valid path for {hide_secrets(url)}")
        shown = f"the submodule {printable(path, 300)} from {hide_secrets(chosen)}"
        if chosen != url:
            shown += f" (no SSH key may be used for {hide_secrets(url)})"
        above = git.enter(tree, shown)
        clone = await follow_redirects(above, chosen, resolver, partial(_update, above, key, path))
        if (tree / path / ".git").exists():  # With `update = none`, it stays empty.
            below = await check_out_submodules(clone.git, tree / path, resolver, depth + 1)
            clones += (clone, *below)
    return clones


async def _update(git: Git, key: str, path: str, url: str) -> Clone:
    await git("config", "--local", "--", key, url)
    await git("submodule", "--quiet", "update", "--", f":(literal){path}")
    return Clone(git.enter(git.tree / path, git.shown), url)
