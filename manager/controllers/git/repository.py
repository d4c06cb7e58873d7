"""Reads a stack's repository with the stock git, by the address rules of a build's git context.

The deploy key is in a file in memory, and the token in git's environment.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import override

from manager.git.deployments import Commit
from manager.git.jobs import Remote
from manager.git.polls import Poll, parse_refs
from manager.git.specs import BRANCHES, TAGS, find_ssh_host
from proto.errors import (
    PreconditionError,
    ResourceExhaustedError,
    SwarmError,
    reason_of,
)
from proto.text import printable
from worker.build.git.fetch import check_out_submodules, clone_ref, follow_redirects
from worker.build.git.lfs import fetch_lfs_files
from worker.build.git.lfscache import LfsCache
from worker.build.git.lfsformat import derive_endpoint
from worker.build.git.program import Git, prepare_access
from worker.build.gitremote import SSHAddress, parse_ssh
from worker.build.web import CONNECT_SECONDS
from worker.children import end_tool, hold_in_memory, start_tool
from worker.diskspace import check_reserve
from worker.files import tree
from worker.images.distribution.dns import Resolver

REPOSITORY_BYTES_MAX = 1024 * 1024 * 1024
"""The size of a checkout with its submodules, its files in LFS and the fetched objects."""
POLL_SECONDS_MAX = 60.0
OUTPUT_BYTES_MAX = 16 * 1024 * 1024
MEMORY_BYTES_MAX = 4 * 1024 * 1024 * 1024
"""The address space of a git process, which maps its pack files."""

_ENTRY_BYTES = 4096
_MEASURE_SECONDS = 0.5
_ERROR_BYTES = 2000
_TEXT_CHARACTERS_MAX = 200
_ADVICE = {
    "Host key verification failed": (
        "the server's host key is not the pinned one: if it was replaced, give the new one with "
        "--known-hosts"
    ),
    "Permission denied (publickey": "the server rejects the deploy key: add it to the repository",
}


class _LimitedGit(Git):
    """Runs git within limits of memory, file size and output, and never past the daemon's end."""

    def __init__(
        self, directory: Path, variables: dict[str, str], url: str, bytes_max: int
    ) -> None:
        super().__init__(directory, variables, url)
        self._limits = (f"--as={MEMORY_BYTES_MAX}", f"--fsize={bytes_max + 1}")
        self._only_url = ""

    def restrict_credentials(self, url: str) -> None:
        """Keep the credentials from the server's other repositories, which a branch could name."""
        self._only_url = url
        self._environment["GIT_ALLOW_PROTOCOL"] = "http:https:git"
        if "GIT_CONFIG_KEY_0" in self._environment:
            self._environment["GIT_CONFIG_KEY_0"] = f"http.{url}.extraHeader"

    def _is_withheld(self, url: str) -> bool:
        return bool(self._only_url) and url not in {self._only_url, derive_endpoint(self._only_url)}

    @override
    def get_token_header(self, url: str) -> dict[str, str]:
        return {} if self._is_withheld(url) else super().get_token_header(url)

    @override
    def has_key_for(self, address: SSHAddress) -> bool:
        own = None if self._only_url else parse_ssh(self._main_url)
        return own is not None and (own.host, own.port) == (address.host, address.port)

    @override
    def explain_login(self, url: str) -> str:
        if not self._is_withheld(url):
            return super().explain_login(url)
        return (
            "the server asks for credentials, and a preview has none for other repositories: make "
            "it public, or follow the branch as a stack of its own"
        )

    @override
    def _explain(self, errors: str) -> str:
        advice = (advice for sign, advice in _ADVICE.items() if sign in errors)
        return next(advice, super()._explain(errors))

    @override
    async def _run(self, *command: str) -> bytes:
        process = await start_tool(
            ("prlimit", *self._limits, "sh", "-c", 'umask 022; exec "$0" "$@"', *command),
            self._environment,
            stdin=subprocess.DEVNULL,
            cwd=self.tree,
        )
        assert process.stdout is not None
        assert process.stderr is not None
        reading = asyncio.create_task(_read_end(process.stderr))
        try:
            try:
                await process.stdout.readexactly(OUTPUT_BYTES_MAX)
            except asyncio.IncompleteReadError as ended:
                output = ended.partial
            else:
                raise ResourceExhaustedError(f"{self.shown} has too many refs or files")
            errors = await reading
            await process.wait()
        finally:
            reading.cancel()
            await end_tool(process)
        if process.returncode:
            raise self._create_error(errors)
        return output


async def _read_end(stream: asyncio.StreamReader) -> bytes:
    end = b""
    while data := await stream.read(1 << 16):
        end = (end + data)[-_ERROR_BYTES:]
    return end


@contextlib.contextmanager
def _open_git(
    remote: Remote, directory: Path, bytes_max: int, *, may_learn_host: bool = False
) -> Iterator[tuple[_LimitedGit, Path]]:
    """Provide git with a repository's credentials, and the file of the SSH server's keys."""
    credentials, ssh_host = remote.credentials, find_ssh_host(remote.url)
    for program, package in (("git", "git"), *([("ssh", "openssh-client")] if ssh_host else [])):
        if shutil.which(program) is None:
            raise PreconditionError(
                f"the leader lacks {program}: install {package} on all managers"
            )
    url, token = remote.url, credentials.token
    _, variables = prepare_access(url, None, token, has_user=":" in token)
    learns = may_learn_host and not credentials.known_hosts
    with (
        hold_in_memory(credentials.private_key) as key,
        hold_in_memory(credentials.known_hosts) as known_hosts,
    ):
        options = (
            *("BatchMode=yes", "IdentitiesOnly=yes", "IdentityAgent=none", f"IdentityFile={key}"),
            *("GlobalKnownHostsFile=/dev/null", f"UserKnownHostsFile={known_hosts}"),
            f"StrictHostKeyChecking={'accept-new' if learns else 'yes'}",
            # Git is given the server's checked address instead of its name.
            *(f"HostKeyAlias={ssh_host or 'none'}", "CheckHostIP=no", "UpdateHostKeys=no"),
            *("LogLevel=ERROR", f"ConnectTimeout={CONNECT_SECONDS}", "ServerAliveInterval=30"),
        )
        ssh = shlex.join(["ssh", "-F", "/dev/null", *(f"-o{option}" for option in options)])
        variables |= {"GIT_SSH_COMMAND": ssh, "GIT_SSH_VARIANT": "ssh", "HOME": "/nonexistent"}
        yield _LimitedGit(directory, variables, url, bytes_max), known_hosts


def _create_resolver(remote: Remote) -> Resolver | None:
    return None if remote.has_host_access else Resolver()


async def poll(remote: Remote, previews: str = "") -> Poll:
    """List the followed ref, and the branches that match a pattern. This pins an SSH server's key.

    Raises:
        PreconditionError: a program is missing.
    """
    patterns = [remote.ref, *([BRANCHES + previews] if previews else [])]
    # With these, the server leaves out the refs of pull requests.
    kinds = {BRANCHES: "--heads", TAGS: "--tags"}
    flags = [flag for prefix, flag in kinds.items() if any(p.startswith(prefix) for p in patterns)]
    command = ("ls-remote", *(["--symref"] if remote.ref == "HEAD" else flags), "--")
    with _open_git(remote, Path("/"), OUTPUT_BYTES_MAX, may_learn_host=True) as (git, known_hosts):
        try:
            async with asyncio.timeout(POLL_SECONDS_MAX):
                listing = await follow_redirects(
                    git,
                    remote.url,
                    _create_resolver(remote),
                    lambda url: git(*command, url, *patterns, f"{remote.ref}^{{}}"),
                )
            found = Poll(parse_refs(listing))
        except TimeoutError:
            found = Poll(error=f"{remote.url} did not respond within {POLL_SECONDS_MAX:.0f} s")
        except (SwarmError, OSError) as error:
            found = Poll(error=reason_of(error))
        return found._replace(known_hosts=known_hosts.read_text())


async def check_out(
    remote: Remote, root: Path, bytes_max: int = REPOSITORY_BYTES_MAX, cache: LfsCache | None = None
) -> Commit:
    """Fill an empty directory with the files of a ref and its submodules, without `.git`.

    Raises:
        UnavailableError: git has failed.
        SwarmError: an address is denied, or the repository is too large for its limit or the disk.
    """
    with _open_git(remote, root, bytes_max) as (git, _):
        fetching = asyncio.create_task(_fetch(git, remote, root, bytes_max, cache))
        try:
            while True:
                done, _pending = await asyncio.wait([fetching], timeout=_MEASURE_SECONDS)
                metadata = await asyncio.to_thread(_measure, root, bytes_max)
                if done:
                    break
        finally:
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)  # `result` raises its error.
        commit = fetching.result()
    await asyncio.to_thread(_remove_all, metadata)
    return commit


async def _fetch(
    git: _LimitedGit, remote: Remote, root: Path, bytes_max: int, cache: LfsCache | None
) -> Commit:
    resolver = _create_resolver(remote)
    main = await clone_ref(git, remote.url, remote.ref, resolver)
    shown = await git("log", "-1", "--format=%H%x00%an%x00%s")
    if remote.is_preview:
        git.restrict_credentials(main.url)
    clones = [main, *await check_out_submodules(git, root, resolver)]
    await fetch_lfs_files(clones, resolver, below=root, bytes_max=bytes_max, cache=cache)
    return Commit(*(printable(text, _TEXT_CHARACTERS_MAX) for text in shown.split("\0", 2)))


def _measure(root: Path, bytes_max: int) -> list[str]:
    """Return the paths of all `.git`, if the directory has room. Git may be changing it."""
    check_reserve(root)
    waiting, size, metadata = [str(root)], 0, []
    while waiting:
        with (
            contextlib.suppress(FileNotFoundError, NotADirectoryError),
            os.scandir(waiting.pop()) as entries,
        ):
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):
                    size += max(entry.stat(follow_symlinks=False).st_size, _ENTRY_BYTES)
                if size > bytes_max:
                    raise ResourceExhaustedError(
                        f"the repository is larger than the limit of {bytes_max >> 20} MiB"
                    )
                if entry.name == ".git":
                    metadata.append(entry.path)
                if entry.is_dir(follow_symlinks=False):
                    waiting.append(entry.path)
    return metadata


def _remove_all(paths: Sequence[str]) -> None:
    for path in reversed(paths):
        tree.remove(path)
