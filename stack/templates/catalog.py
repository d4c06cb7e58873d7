"""Reads a catalog of templates from git, through a bare clone in a cache."""

from __future__ import annotations

import hashlib
import io
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path, PurePosixPath

from msgspec.structs import replace

from proto.deployments.templatewire import WireTemplate, WireTemplateProject, check_address
from proto.errors import InvalidError
from proto.text import decode_text, did_you_mean, printable, quoted, system_reason
from stack.templates.header import is_hidden, read_header
from stack.templates.translating import Origin, translate

TEMPLATES = "templates/compose"
_TEMPLATE_BYTES_MAX = 1 << 20
_NAME = re.compile(r"[a-zA-Z0-9][\w.-]*", re.ASCII)


def run_git(*arguments: str, check: bool = True) -> subprocess.CompletedProcess[bytes]:
    """Run git, and return its output.

    Raises:
        InvalidError: it is missing, or with `check` has failed.
    """
    variables = os.environ | {"GIT_ALLOW_PROTOCOL": "https:http:ssh:git:file"}
    try:
        done = subprocess.run(["git", *arguments], env=variables, capture_output=True, check=False)
    except OSError as error:
        raise InvalidError(f"cannot run git: {system_reason(error)}") from error
    if check and done.returncode:
        reason = printable(" ".join(done.stderr.decode(errors="replace").split()), 500)
        raise InvalidError(f"cannot read the catalog: {reason}")
    return done


class Catalog:
    """One commit of a catalog."""

    def __init__(self, address: str, cache: Path, commit: str = "") -> None:
        """Fetch a commit; by default the newest."""
        check_address(address)
        if not re.fullmatch(r"[0-9a-f]{40,64}|", commit):
            raise InvalidError(f"invalid commit {printable(commit, 80)} of the catalog")
        self.address = str(Path(address).resolve()) if Path(address).is_dir() else address
        clone = cache / hashlib.sha256(self.address.encode()).hexdigest()[:16]
        run_git("init", "--quiet", "--bare", str(clone))
        self._clone = f"--git-dir={clone}"
        if not commit or run_git(self._clone, "cat-file", "-e", commit, check=False).returncode:
            wanted = f"+{commit}:refs/former" if commit else "+HEAD:refs/newest"
            try:
                run_git(self._clone, "fetch", "--quiet", "--depth=1", "--", self.address, wanted)
            except InvalidError:
                if any(clone.rglob("*.lock")):  # A killed git has left it, and the next would fail.
                    shutil.rmtree(clone)
                raise
        self.commit = (
            commit or run_git(self._clone, "rev-parse", "refs/newest").stdout.decode().strip()
        )

    def list_templates(self) -> list[WireTemplate]:
        """Return the templates that the catalog offers, sorted by name."""
        headers = sorted((name, read_header(text)) for name, text in self._read_texts().items())
        return [
            WireTemplate(
                name,
                printable(header.get("slogan", ""), 100),
                printable(f"{header.get('tags', '')} {header.get('category', '')}", 300),
            )
            for name, header in headers
            if not is_hidden(header)
        ]

    def translate(self, name: str, host: str) -> WireTemplateProject:
        """Return the project for a template, with the catalog's license."""
        texts = self._read_texts()
        if name not in texts:
            hint = did_you_mean(name, texts)
            raise InvalidError(f"the catalog has no template {quoted(name)}{hint}")
        project = translate(texts[name], Origin(self.address, name, self.commit, host))
        done = run_git(self._clone, "cat-file", "blob", f"{self.commit}:LICENSE", check=False)
        notice = {"LICENSE.template": decode_text(done.stdout, "replace")} if done.stdout else {}
        return replace(project, files={**project.files, **notice})

    def _read_texts(self) -> dict[str, str]:
        data = run_git(self._clone, "archive", "--format=tar", self.commit, TEMPLATES).stdout
        found = {}
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            for entry in (e for e in archive if e.isfile() and e.size <= _TEMPLATE_BYTES_MAX):
                path, file = PurePosixPath(entry.name), archive.extractfile(entry)
                if file and path.suffix in {".yaml", ".yml"} and _NAME.fullmatch(path.stem):
                    found[path.stem] = decode_text(file.read(), "replace")
        return found
