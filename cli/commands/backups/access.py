"""The flags with the credentials of a backup target."""

from __future__ import annotations

import os
from pathlib import Path

from cli.files.contentfile import given_text
from cli.parsing.flags import Flag, Flags
from cli.signin.prompts import pem_in, read_secret_key
from proto.errors import InvalidError
from proto.images.bucket import TEMPORARY_KEY_REMEDY

ACCESS_FLAGS = (
    Flag("access-key", "string", "S3: ID of the access key (default: $AWS_ACCESS_KEY_ID)"),
    Flag("ca-file", "file", "S3: PEM file with the endpoint's CAs (default: the managers' own)"),
    Flag("endpoint", "string", "S3: URL of the server (default: Amazon S3)"),
    Flag("known-hosts", "file", "SFTP: the server's host keys (default: the one it shows now)"),
    Flag("region", "string", "S3: region of the bucket"),
    Flag("secret-key-file", "file", "S3: read the secret key from a file"),
    Flag("secret-key-stdin", "", "S3: read it from STDIN (default: $AWS_SECRET_ACCESS_KEY)"),
    Flag("ssh-key", "file", "SFTP: private key without a passphrase"),
    Flag("virtual-hosted", "", "S3: put the bucket's name into the host of URLs"),
)


def read_access(url: str, flags: Flags) -> dict[str, object]:
    """Return the JSON that names a target with its credentials."""
    access_key, secret_key = flags.text("access-key").strip(), read_secret_key(flags) or ""
    if url.startswith("s3://") and not (access_key or secret_key):
        access_key = os.environ.get("AWS_ACCESS_KEY_ID", "")
        secret_key = os.environ.get("AWS_SECRET_ACCESS_KEY", "")
        if access_key and os.environ.get("AWS_SESSION_TOKEN"):
            raise InvalidError(
                f"AWS_SESSION_TOKEN is set, which is not supported; {TEMPORARY_KEY_REMEDY}, and "
                "unset that variable"
            )
    files = {"ca-file": "CertificateAuthority", "ssh-key": "SSHKey"}
    access: dict[str, object] = {
        "URL": str(Path(url).absolute()) if url.startswith("./") else url,
        "Endpoint": flags.text("endpoint"),
        "Region": flags.text("region"),
        "AccessKey": access_key.strip(),
        "SecretKey": secret_key.strip(),
        "VirtualHosted": flags.is_on("virtual-hosted"),
        **{
            key: pem_in(flags[name]).replace("\r\n", "\n")
            for name, key in files.items()
            if name in flags
        },
    }
    if "known-hosts" in flags:
        access["HostKey"] = given_text(flags["known-hosts"]).replace("\r\n", "\n")
    return access
