"""What managers and the command line agree on about signing in and client bundles. Pure."""

from __future__ import annotations

import base64
import hashlib
import re
import shlex

WEB_PORT_DEFAULT = 8443
GOOGLE_ISSUER = "https://accounts.google.com"

LOCAL_PROVIDER = "local"
"""What a user chooses instead of an identity provider, for an account of the cluster itself."""
CODE_REQUIRED = "a TOTP code is required"
"""The error for a right password without a code, at which a client asks for one."""

UI_PATH = "/ui/"
UI_SETUP_PATH = f"{UI_PATH}setup"
UI_CALLBACK_PATH = f"{UI_PATH}oidc"
UI_MISSING = (
    "This installation has no web UI, because npm was missing or failed when it was built. Install "
    "the Debian package or its wheel, or install Node.js 26 or later with npm and then reinstall "
    "Swarm (in a checkout: make setup)."
)

_CERTIFICATE = re.compile(
    r"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/\s]+=?=?)\s*-----END CERTIFICATE-----"
)


def renewal_advice(client: str, user: str) -> str:
    """Say how to get a new client certificate. For a user's, it never leads to an unbound one."""
    command = f"swarm client create --renew {client}"
    if not user:
        return f"on a manager, issue a new one with: {command}"
    return f"sign in again with swarm context login, or on a manager run: {command} --user {user}"


def certificates_in(pem: str) -> list[str]:
    """Split a PEM text into its certificates."""
    return [f"{found[0]}\n" for found in _CERTIFICATE.finditer(pem)]


def fingerprint_of(pem: str) -> str:
    """Return the SHA-256 fingerprint of the first certificate of a text, as `sha256:HEX`.

    Raises:
        ValueError: the text has no certificate.
    """
    found = _CERTIFICATE.search(pem)
    if found is None:
        raise ValueError("there is no certificate")
    return f"sha256:{hashlib.sha256(base64.b64decode(found[1])).hexdigest()}"


def env_script(client_id: str, host: str, folder: str = "") -> bytes:
    """Return a bundle's `env.sh`, which points `docker` and `swarm` at the cluster.

    A plain `sh` does not tell a sourced file its path. So the script also tries the working
    directory and `folder`, where it was written, and recognizes its bundle by the client's ID.
    """
    marker, written = shlex.quote(client_id), f" {shlex.quote(folder)}" if folder else ""
    return f"""\
# Use it with: . ./env.sh
swarm_bundle=
for swarm_folder in "$(dirname -- "${{BASH_SOURCE:-$0}}")" .{written}; do
    if grep -qsF {marker} "$swarm_folder/env.sh"; then
        swarm_bundle=$(CDPATH= cd -- "$swarm_folder" && pwd)
        break
    fi
done
if [ -n "$swarm_bundle" ]; then
    unset DOCKER_CONTEXT SWARM_HOST SWARM_CERT_PATH SWARM_TOKEN
    export DOCKER_HOST={shlex.quote(host)} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH="$swarm_bundle"
    unset swarm_bundle swarm_folder
else
    echo "env.sh: change to the directory of this file first" >&2
    false
fi
""".encode(errors="surrogateescape")
