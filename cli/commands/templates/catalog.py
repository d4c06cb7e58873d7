"""Reads a catalog of templates from git, through a bare clone in the user's cache."""

from __future__ import annotations

import hashlib
import io
import os
import re
import subprocess
import tarfile
from pathlib import Path, PurePosixPath
from urllib.parse import urlsplit

from cli.errors import CommandError
from proto.text import decode_text, printable, system_reason

TEMPLATES = "templates/compose"
_TEMPLATE_BYTES_MAX = 1 << 20
_NAME = re.compile(r"[a-zA-Z0-9][\w.-]*", re.ASCII)


def run_git(*arguments: str, check: bool = True) -> subprocess.CompletedProcess[bytes]:
    """Run git, and return its output.

    Raises:
        CommandError: it is missing, or with `check` has failed.
    """
    variables = os.environ | {"GIT_ALLOW_PROTOCOL": "https:http:ssh:git:file"}
    try:
        done = subprocess.run(["git", *arguments], env=variables, capture_output=True, check=False)
    except OSError as error:
        raise CommandError(f"cannot run git: {system_reason(error)}") from error
    if check and done.returncode:
        reason = printable(" ".join(done.stderr.decode(errors="replace").split()), 500)
        raise CommandError(f"cannot read the catalog: {reason}")
    return done


class Catalog:
    """One commit of a catalog."""

    def __init__(self, address: str, commit: str = "") -> None:
        """Fetch a commit; by default the newest."""
        parts = urlsplit(address)
        if parts.password or (parts.username and parts.scheme.startswith("http")):
            raise CommandError("the catalog's address has a login: use git's credential helper")
        if not re.fullmatch(r"[0-9a-f]{40,64}|", commit):
            raise CommandError(f"invalid commit {printable(commit, 80)} of the catalog")
        self.address = str(Path(address).resolve()) if Path(address).is_dir() else address
        cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "swarm/catalogs")
        clone = cache / hashlib.sha256(self.address.encode()).hexdigest()[:16]
        run_git("init", "--quiet", "--bare", str(clone))
        self._clone = f"--git-dir={clone}"
        if not commit or run_git(self._clone, "cat-file", "-e", commit, check=False).returncode:
            wanted = f"+{commit}:refs/former" if commit else "+HEAD:refs/newest"
            run_git(self._clone, "fetch", "--quiet", "--depth=1", "--", self.address, wanted)
        self.commit = (
            commit or run_git(self._clone, "rev-parse", "refs/newest").stdout.decode().strip()
        )

    def read_templates(self) -> dict[str, str]:
        """Return the text of each template by its name."""
        data = run_git(self._clone, "archive", "--format=tar", self.commit, TEMPLATES).stdout
        found = {}
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            for entry in (e for e in archive if e.isfile() and e.size <= _TEMPLATE_BYTES_MAX):
                path, file = PurePosixPath(entry.name), archive.extractfile(entry)
                if file and path.suffix in {".yaml", ".yml"} and _NAME.fullmatch(path.stem):
                    found[path.stem] = decode_text(file.read(), "replace")
        return found

    def read_license(self) -> str:
        """Return the catalog's license; "" if it has none."""
        done = run_git(self._clone, "cat-file", "blob", f"{self.commit}:LICENSE", check=False)
        return decode_text(done.stdout, "replace")
