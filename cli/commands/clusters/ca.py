"""`swarm ca`: shows the certificate of the root CA, or replaces the root CA."""

from __future__ import annotations

import re
import time
from typing import Any

from cli.commands import common
from cli.commands.clusters.cluster import CERT_EXPIRY, EXTERNAL_CA, put_cluster
from cli.errors import CommandError, DaemonError
from cli.files.contentfile import given_text
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.specs.clusterspec import merged
from proto.errors import InvalidError

TRUST_SECONDS_MAX = 10.0
"""So long after the end of the rotation, nodes are waited for that still say they trust both."""

_ONLY_ROTATING = ("ca-cert", "ca-key", "cert-expiry", "external-ca")


def _ca(console: Console, flags: Flags, _arguments: list[str]) -> None:
    cluster = console.engine.get("/swarm")
    if not flags.is_on("rotate"):
        for name in _ONLY_ROTATING:
            if name in flags:
                raise CommandError(f"`--{name}` flag requires the `--rotate` flag to update the CA")
        _print_root(console, cluster)
        return
    _check(flags)
    _warn_of_clients(console)
    put_cluster(console, cluster, _rotated(cluster["Spec"], flags))
    if flags.is_on("detach"):
        return
    quiet = flags.is_on("quiet")
    if _wait(console, quiet=quiet) and not quiet:
        _print_root(console, console.engine.get("/swarm"))


def _warn_of_clients(console: Console) -> None:
    """Say whose certificates the present root CA has issued: nodes get new ones, clients do not."""
    try:
        names = [one["Name"] for one in console.engine.get("/clients/v1") if one["IsTrusted"]]
    except DaemonError:
        return  # The daemon issues no such certificates.
    if names:
        console.warn(
            f"The rotation invalidates the certificates of these clients: {', '.join(names)}. "
            "Issue new ones with: swarm client create --renew NAME"
        )


def _check(flags: Flags) -> None:
    if "external-ca" in flags and "ca-cert" not in flags:
        raise CommandError(
            "rotating to an external CA requires the `--ca-cert` flag to specify the external "
            "CA's cert - to add an external CA with the current root CA certificate, use the "
            "`update` command instead"
        )
    if "ca-cert" in flags and not flags.has_any("external-ca", "ca-key"):
        raise CommandError(
            "the --ca-cert flag requires that a --ca-key flag and/or --external-ca flag be "
            "provided as well"
        )


def _rotated(spec: dict[str, Any], flags: Flags) -> dict[str, Any]:
    """Return the cluster's spec with the new root CA, or with the request to make one."""
    certificate, key = flags.text("ca-cert"), flags.text("ca-key")
    if "external-ca" in flags:
        named = [{**one, "CACert": certificate} for one in flags.many("external-ca")]
        flags = Flags({**flags, "external-ca": named})
    new = merged(spec, flags)
    authority = {**(new.get("CAConfig") or {}), "SigningCACert": certificate, "SigningCAKey": key}
    if not certificate and not key:
        authority["ForceRotate"] = authority.get("ForceRotate", 0) + 1
    return {**new, "CAConfig": authority}


def _wait(console: Console, *, quiet: bool) -> bool:
    """Show the progress until all nodes use the new root CA; return whether they do.

    An interrupt ends the command, and the rotation goes on.
    """
    from cli.output.progress import ProgressDisplay  # noqa: PLC0415 -- only when attached
    from cli.output.rootprogress import is_rotated, observe  # noqa: PLC0415 -- likewise

    display = ProgressDisplay(is_terminal=console.is_terminal)
    over_at: float | None = None
    try:
        while True:
            cluster, nodes = console.engine.get("/swarm"), console.engine.get("/nodes")
            step = observe(cluster, nodes)
            if not quiet:
                console.control("".join(map(display.show, step.lines)))
                console.flush()
            if step.is_done:
                return True
            if is_rotated(cluster, nodes):
                over_at = console.monotonic if over_at is None else over_at
                if console.monotonic - over_at >= TRUST_SECONDS_MAX:
                    console.warn(
                        "some nodes have not yet confirmed that they trust only the new root CA"
                    )
                    return True
            time.sleep(common.POLL_SECONDS)
    except KeyboardInterrupt:
        if not quiet:
            console.line("Operation continuing in background.")
            console.line("Use `swarm node ls` to check progress.")
        return False


def _print_root(console: Console, cluster: Any) -> None:
    root = str((cluster.get("TLSInfo") or {}).get("TrustRoot", "")).strip()
    if not root:
        raise CommandError("No CA information available")
    console.line(root)


_NOT_PEM = "file contents must be in PEM format"
_PEM = re.compile(r"^-----BEGIN ([A-Z0-9 ]+)-----\s[\s\S]+^-----END \1-----\s*$", re.MULTILINE)


def _pem_file(path: str) -> str:
    """Return the content of the PEM file that a flag names.

    Raises:
        InvalidError: the file cannot be read, or is not in PEM format.
    """
    try:
        text = given_text(path)
    except CommandError as error:
        raise InvalidError(error.message) from error
    if not text.isascii() or _PEM.search(text) is None:
        raise InvalidError(_NOT_PEM)
    return text


CA = Spec(
    _ca,
    (
        Flag(
            "ca-cert",
            "pem-file",
            "Path to the PEM-formatted root CA certificate to use for the new cluster",
            "",
            _pem_file,
        ),
        Flag(
            "ca-key",
            "pem-file",
            "Path to the PEM-formatted root CA key to use for the new cluster",
            "",
            _pem_file,
        ),
        CERT_EXPIRY,
        Flag(
            "detach",
            "",
            "Exit immediately instead of waiting for the root rotation to converge",
            "d",
        ),
        EXTERNAL_CA,
        Flag("quiet", "", "Suppress progress output", "q"),
        Flag(
            "rotate",
            "",
            "Rotate the swarm CA - if no certificate or key are provided, new ones will be "
            "generated",
        ),
    ),
    "[OPTIONS]",
)
