"""Reads what this machine says about registries: registries.conf, certs.d and credential helpers.

The files are read for each operation, so a change needs no restart. The functions block.

Source: containers-registries.conf(5), containers-certs.d(5), the docker-credential-helpers README.
"""

from __future__ import annotations

import os
import ssl
import subprocess
from collections.abc import Sequence
from pathlib import Path

import msgspec

from proto.errors import InvalidError, RuntimeFailedError, reason_of
from proto.objects import RegistryAuth
from proto.parsing.json_text import JsonError, decode_json
from proto.text import decode_text
from worker.images.clusterroots import cluster_roots
from worker.images.distribution.endpoints import RegistryRules
from worker.images.registriesconf import REGISTRIES_VARIABLE, parse_registries

HELPER_SECONDS_MAX = 30.0
SYSTEM_DIRECTORY = Path("/etc/containers")
DOCKER_DIRECTORY = Path("/etc/docker")


class _HelperAnswer(msgspec.Struct, rename="pascal"):
    username: str = ""
    secret: str = ""


def user_directory() -> Path:
    """Return the directory whose files take precedence over those in `SYSTEM_DIRECTORY`."""
    return Path(os.environ.get("HOME") or "/root") / ".config" / "containers"


def read_rules() -> RegistryRules:
    """Read registries.conf and its drop-in files.

    Raises:
        InvalidError: a file is malformed or cannot be read.
    """
    directories = [SYSTEM_DIRECTORY, user_directory()]
    chosen = os.environ.get(REGISTRIES_VARIABLE)
    if not chosen and (user_directory() / "registries.conf").is_file():
        del directories[0]
    paths = [Path(chosen) if chosen else directories[0] / "registries.conf"]
    for directory in directories:
        paths += sorted(directory.glob("registries.conf.d/*.conf"))
    try:
        return RegistryRules(
            [parse_registries(path.read_bytes(), str(path)) for path in paths if path.is_file()]
        )
    except OSError as error:
        raise InvalidError(f"cannot read {error.filename}: {error.strerror}") from error


def tls_context(domain: str, *, is_insecure: bool) -> ssl.SSLContext:
    """Return the TLS settings for a registry, with its CAs and client certificate from certs.d.

    Raises:
        InvalidError: a file there cannot be used.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # As in Go, any certificate that the operator has installed is a trust anchor.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if is_insecure:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        context.load_default_certs()
        if roots := cluster_roots():
            context.load_verify_locations(cadata=roots.decode("ascii"))
    for directory in (DOCKER_DIRECTORY, SYSTEM_DIRECTORY, user_directory()):
        for path in sorted((directory / "certs.d" / domain).glob("*")):
            try:
                if path.suffix == ".crt":
                    text = decode_text(path.read_bytes(), "ignore")
                    pem = text.encode("ascii", "ignore").decode()  # OpenSSL takes nothing else.
                    context.load_verify_locations(cadata=pem)
                elif path.suffix == ".cert":
                    # Without a password, OpenSSL would ask for one on the terminal.
                    context.load_cert_chain(path, path.with_suffix(".key"), password=b"")
            except (OSError, ValueError) as error:
                needs = " with its .key file" if path.suffix == ".cert" else ""
                raise InvalidError(f"cannot load {path}{needs}: {reason_of(error)}") from error
    return context


def helper_credentials(helpers: Sequence[str], domain: str) -> RegistryAuth | None:
    """Return the credentials of the first helper that has some for a registry.

    Raises:
        RuntimeFailedError: a helper cannot be run, or its output cannot be read.
    """
    for helper in helpers:
        program = f"docker-credential-{helper}"
        try:
            done = subprocess.run(
                [program, "get"],
                input=domain.encode(),
                capture_output=True,
                timeout=HELPER_SECONDS_MAX,
                check=False,
            )
            if done.returncode != 0:
                continue  # This is how a helper says that it has none.
            answer = decode_json(done.stdout, _HelperAnswer)
        except (OSError, subprocess.TimeoutExpired, JsonError) as error:
            raise RuntimeFailedError(
                f"the credential helper {program} in registries.conf failed: {reason_of(error)}"
            ) from None
        if answer.username == "<token>":
            return RegistryAuth(identity_token=answer.secret)
        if answer.username:
            return RegistryAuth(username=answer.username, password=answer.secret)
    return None
