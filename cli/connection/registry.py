"""The user's credentials for registries, where `docker login` keeps them as well.

They are in the configuration file of Docker's client, or a helper program that this file names has
them. Credentials go into requests and to the helper's standard input, never into a message or onto
a command line.
"""

from __future__ import annotations

import base64
import json
import subprocess
from typing import Any

from cli.connection.dockerconfig import change, load
from cli.errors import CommandError
from proto.images.references import DEFAULT_DOMAIN, Reference, host_of

HUB_KEY = "https://index.docker.io/v1/"
HELPER_SECONDS_MAX = 30
_HUB_HOSTS = ("docker.io", "index.docker.io", "registry-1.docker.io")
# Source: docker/cli cli/config/credentials/native_store.go (tokenUsername).
_TOKEN = "<token>"  # noqa: S105 -- the word that says that a secret is a token


def auth_header(reference: Reference) -> str:
    """Return the header with the credentials for an image's registry; it may hold none.

    Raises:
        CommandError: the file or the helper cannot be read.
    """
    key = HUB_KEY if reference.domain == DEFAULT_DOMAIN else reference.domain
    found = stored(key)
    return base64.urlsafe_b64encode(json.dumps(found).encode()).decode()


def key_of(server: str) -> str:
    """Return the name under which the credentials for a registry are stored.

    Args:
        server: the registry as a user names it; "" for Docker Hub.
    """
    host = host_of(server)
    return HUB_KEY if host in {"", *_HUB_HOSTS} else host


def stored(key: str) -> dict[str, str]:
    """Return the stored credentials for a registry, in the form of the Engine API; {} if none are.

    Raises:
        CommandError: the file or the helper cannot be read.
    """
    return _credentials(load(), key)


def store(key: str, username: str, password: str, identity_token: str = "") -> bool:
    """Store credentials for a registry; an identity token takes the place of the password.

    Returns:
        Whether they are now in a file where they were not before, for all who can read it.

    Raises:
        CommandError: they cannot be stored.
    """
    helper = _helper_of(load(), key)
    if helper:
        secret = {
            "ServerURL": key,
            "Username": _TOKEN if identity_token else username,
            "Secret": identity_token or password,
        }
        done = _helped(helper, "store", json.dumps(secret))
        if done.returncode != 0:
            reason = (done.stdout or done.stderr).decode(errors="replace").strip()
            raise CommandError(f"the credential helper docker-credential-{helper}: {reason}")
        entry = {}
    else:
        pair = f"{username}:{'' if identity_token else password}"
        entry = {"auth": base64.b64encode(pair.encode()).decode()}
        if identity_token:
            entry["identitytoken"] = identity_token
    is_new = False

    def put(configuration: dict[str, Any]) -> None:
        nonlocal is_new
        entries = configuration.setdefault("auths", {})
        is_new = bool(entry) and entries.get(key) != entry
        entries[key] = entry

    change(put)
    return is_new


def erase(key: str) -> None:
    """Remove the credentials for a registry, under whatever address they are stored.

    Raises:
        CommandError: they cannot be removed.
    """
    helper = _helper_of(load(), key)
    if helper:
        _helped(helper, "erase", key)  # It fails if it has none.

    def drop(configuration: dict[str, Any]) -> None:
        entries = configuration.get("auths", {})
        for address in [one for one in entries if key_of(one) == key]:
            del entries[address]

    change(drop)


def _helper_of(configuration: dict[str, Any], key: str) -> str:
    """Return the name of the helper that has the credentials for a registry; "" for none."""
    own = configuration.get("credHelpers", {})
    # An empty name says that this registry's credentials are in the file, whatever others have.
    return str((own[key] if key in own else configuration.get("credsStore")) or "")


def _credentials(configuration: dict[str, Any], key: str) -> dict[str, str]:
    helper = _helper_of(configuration, key)
    if helper:
        return _from_helper(helper, key)
    entries = configuration.get("auths", {})
    if key not in entries:
        # Older clients, and people, wrote the registry's address: https://registry.example/v2/.
        entries = {host_of(address): entry for address, entry in entries.items()}
    entry = entries.get(key) or {}
    if not isinstance(entry, dict):
        raise CommandError(f"the saved credentials for {key} are not a JSON object")
    found = {"serveraddress": key} if entry else {}
    found |= {name: entry[name] for name in ("identitytoken", "registrytoken") if entry.get(name)}
    if entry.get("auth"):
        try:
            user, _, password = base64.b64decode(str(entry["auth"])).decode().partition(":")
        except ValueError:
            raise CommandError(f"the saved credentials for {key} are not base64") from None
        found |= {"username": user, "password": password.rstrip("\0")}
    return found


def _helped(helper: str, action: str, given: str) -> subprocess.CompletedProcess[bytes]:
    """Run a credential helper; `given` goes to its standard input."""
    program = f"docker-credential-{helper}"
    try:
        return subprocess.run(
            [program, action],
            input=given.encode(),
            capture_output=True,
            timeout=HELPER_SECONDS_MAX,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise CommandError(f"cannot run the credential helper {program}: {error}") from None


def _from_helper(helper: str, key: str) -> dict[str, str]:
    program = f"docker-credential-{helper}"
    done = _helped(helper, "get", key)
    if done.returncode != 0:
        return {}  # this is how a helper answers that it has no credentials
    try:
        answer = json.loads(done.stdout)
        if answer["Username"] == _TOKEN:
            return {"identitytoken": answer["Secret"], "serveraddress": key}
        return {
            "username": answer["Username"],
            "password": answer["Secret"],
            "serveraddress": key,
        }
    except ValueError, KeyError:
        raise CommandError(f"the credential helper {program} did not answer in JSON") from None
