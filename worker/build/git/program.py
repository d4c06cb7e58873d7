"""Runs the stock git. It gets credentials in its environment, and follows no redirect itself."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import copy
import os
import re
import shlex
import signal
from pathlib import Path
from typing import Self
from urllib.parse import unquote, urlsplit

from yarl import URL

from proto.errors import InvalidError, UnavailableError
from proto.text import printable, quoted
from resolver.routes import explain_ipv6_only
from worker.build.dockerfile.sources import is_url, without_credentials
from worker.build.gitremote import REMOTE, SSHAddress, convert_to_https, is_same_origin, parse_ssh
from worker.build.web import CONNECT_SECONDS, SILENCE_SECONDS, hide_secrets, resolve_checked
from worker.images.addresses import needs_host_access
from worker.images.distribution.dns import Resolver
from worker.images.distribution.proxies import proxy_for

NEEDS_TOKEN = "the server asks for a valid token"  # noqa: S105 -- a message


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
    """Runs git in one directory.

    Attributes:
        may_change_host: whether a repository may redirect to another server, which gets no token.
    """

    def __init__(self, tree: Path, environment: dict[str, str], shown: str) -> None:
        """Take all of git's environment, and the repository's address without credentials."""
        self.tree = tree
        self.shown = shown
        self.may_change_host = False
        self._main_url = shown
        self._environment = environment
        # After a redirect, git would send the token's header to the new server too.
        self._options = ["-c", "http.followRedirects=false"]

    def enter(self, tree: Path, shown: str) -> Self:
        """Return git for a submodule, with the same credentials and checked addresses."""
        other = copy.copy(self)
        other.tree, other.shown = tree, shown
        return other

    def get_token_header(self, url: str) -> dict[str, str]:
        """Return the header with the token, if there is one and a URL may get it."""
        name, _, value = self._environment.get("GIT_CONFIG_VALUE_0", "").partition(": ")
        return {name: value} if value and is_same_origin(url, self._main_url) else {}

    def has_key_for(self, _address: SSHAddress, /) -> bool:
        """Tell whether an SSH server may be signed in to."""
        return "SSH_AUTH_SOCK" in self._environment

    def choose_address(self, remote: str) -> str:
        """Return a remote that a commit names, by HTTPS if there is no key for its SSH server."""
        ssh = parse_ssh(remote)
        if ssh is None or self.has_key_for(ssh):
            return remote
        return convert_to_https(remote, self._main_url)

    def explain_login(self, url: str) -> str:
        """Say why a server that asks for credentials has not got valid ones."""
        if is_same_origin(url, self._main_url):
            return NEEDS_TOKEN
        return (
            "the server asks for credentials, but they go only to the server of "
            f"{hide_secrets(self._main_url)}, by the same protocol: use an address there, or make "
            "it public"
        )

    async def admit(self, remote: str, resolver: Resolver | None) -> None:
        """With a resolver, check a remote's addresses, and let git reach only those by its name."""
        if resolver is not None and (checked := await self.confine(remote, resolver)) != remote:
            self._options += ("-c", f"url.{checked}.insteadOf={remote}")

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
        found = await resolve_checked(host.strip("[]"), resolver, is_proxied=is_proxied)
        addresses = [f"[{address}]" if ":" in address else address for address in found]
        if url is None:  # The keys of SSH servers are not checked, so their names do not matter.
            start, end = match.span("host" if scheme else "scp_host")
            return remote[:start] + addresses[0] + remote[end:]
        if addresses and not host.startswith("["):
            self._options += ("-c", f"http.curloptResolve={host}:{url.port}:{','.join(addresses)}")
        return remote

    async def __call__(self, *arguments: str) -> str:
        """Return the output of a command; raises `UnavailableError` if it fails."""
        return (await self._run("git", *self._options, *arguments)).decode(errors="replace").strip()

    async def list_entries(self, command: str, *arguments: str) -> list[str]:
        """Return the exact entries that a command prints with `-z`."""
        output = await self._run("git", *self._options, command, "-z", *arguments)
        return os.fsdecode(output).split("\0")[:-1]

    async def read_config(self, *source: str) -> dict[str, str]:
        """Return the settings of one config file."""
        entries = await self.list_entries("config", "--no-includes", *source, "--list")
        return dict(entry.partition("\n")[::2] for entry in entries)

    async def run_on_server(self, address: SSHAddress, *command: str) -> bytes:
        """Return the output of a command on an SSH server, whose address has been checked."""
        ssh = shlex.split(self._environment["GIT_SSH_COMMAND"])
        server = address.user + address.host.strip("[]")
        return await self._run(*ssh, "-p", address.port, "--", server, shlex.join(command))

    def _explain(self, errors: str) -> str:
        if "returned error: 429" in errors:
            return "the server's rate limit is reached (status 429): try again later"
        return NEEDS_TOKEN if "could not read Username" in errors else errors

    def _create_error(self, errors: bytes) -> UnavailableError:
        text = " ".join(without_credentials(errors.decode(errors="replace")).split())
        hint = explain_ipv6_only() if re.search(r"Failed to connect|is unreachable", text) else ""
        return UnavailableError(
            f"cannot fetch {self.shown}: {printable(self._explain(text))}{hint}"
        )

    async def _run(self, *command: str) -> bytes:
        process = await asyncio.create_subprocess_exec(
            *command,
            cwd=self.tree,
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
            raise self._create_error(errors[-2000:])
        return output
