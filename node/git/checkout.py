"""Keeps all reads of a deployment inside its checkout, which nothing changes meanwhile."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path

from cli.build.options import is_remote
from cli.commands.stacks.folder import OUTSIDE, is_inside
from cli.files.contentfile import read_text
from proto.errors import InvalidError
from stack.builds import ServiceBuild
from stack.loading.manifest import Manifest
from stack.report import LoadError

_IMAGE_CONTEXT = "docker-image://"


class Checkout:
    """The files of one commit."""

    def __init__(self, root: str) -> None:
        """Begin with the checkout's absolute path."""
        self._root = Path(os.path.realpath(root))

    def contains(self, path: str) -> bool:
        """Tell whether an absolute path stays inside, with all symbolic links followed."""
        return is_inside(self._root, path)

    def check(self, what: str, path: str) -> None:
        """Reject a path that leads outside."""
        if not self.contains(path):
            raise InvalidError(f"{what} {path} cannot be read: {OUTSIDE}")

    def read(self, path: str) -> str:
        """Return the text of a file; raises `OSError`."""
        if not self.contains(path):
            raise PermissionError(errno.EACCES, OUTSIDE)
        return read_text(path)

    def check_manifest(self, manifest: Manifest) -> None:
        """Reject files outside, and bind mounts of the checkout, which no node has.

        Raises:
            LoadError: with all of them. They are taken out, so that the rest can be checked.
        """
        problems = []
        for noun in ("secret", "config"):
            for key, item in manifest.get(f"{noun}s", {}).items():
                if "file" in item and not self.contains(item["file"]):
                    path, item["content"] = item.pop("file"), OUTSIDE
                    problems.append(f"{noun} {key}: the file {path} cannot be read: {OUTSIDE}")
        for name, service in manifest["services"].items():
            for volume in list(service.get("volumes", ())):
                source = Path(volume.get("source", ""))
                if volume.get("type") == "bind" and source.is_relative_to(self._root.parent.parent):
                    service["volumes"].remove(volume)
                    problems.append(
                        f"service {name}: the bind mount at {volume.get('target')} has a relative "
                        "source, but nodes have no checkout: follow with --compose, or COPY it"
                    )
        if problems:
            raise LoadError(problems, manifest)

    def check_build(self, name: str, build: ServiceBuild) -> None:
        """Reject a build that would read outside. Links within a context are sent, not followed."""
        if build.settings["ssh"]:
            raise InvalidError(f"service {name}: a build from git has no SSH agent: use a secret")
        for what, path in _list_inputs(build):
            if is_remote(path) or "://" in path:
                raise InvalidError(f"service {name}: {what} must be a path in the repository")
            self.check(f"service {name}: {what}", path)


def _list_inputs(build: ServiceBuild) -> Iterator[tuple[str, str]]:
    """Yield all paths that `cli.build.sources.Sources` opens."""
    settings = build.settings
    context, named = settings["context"], settings["additional_contexts"].values()
    for path in (context, *(path for path in named if not path.startswith(_IMAGE_CONTEXT))):
        yield "the build context", path
        yield "the ignore file", f"{path}/.dockerignore"
    for name in [settings["dockerfile"]] if settings.get("dockerfile") else _DEFAULT_DOCKERFILES:
        yield "the Dockerfile", str(Path(context, name))
        yield "the ignore file", f"{Path(context, name)}.dockerignore"
    for secret in settings["secrets"].values():
        if "file" in secret:
            yield "the build secret", secret["file"]


_DEFAULT_DOCKERFILES = ("Dockerfile", "dockerfile")
