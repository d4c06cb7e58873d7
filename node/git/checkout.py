"""Keeps all reads of a deployment inside its checkout, which nothing changes meanwhile."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path

from cli.build.options import is_remote
from cli.files.contentfile import read_text
from proto.errors import InvalidError
from stack.builds import ServiceBuild
from stack.loading import Manifest

_OUTSIDE = "it is outside the repository"
_IMAGE_CONTEXT = "docker-image://"


class Checkout:
    """The files of one commit."""

    def __init__(self, root: str) -> None:
        """Begin with the checkout's absolute path."""
        self._root = Path(os.path.realpath(root))

    def contains(self, path: str) -> bool:
        """Tell whether an absolute path stays inside, with all symbolic links followed."""
        if "\0" in path or not Path(path).is_absolute():
            return False
        # The kernel resolves it: `realpath` takes a link for a file once the path is very long.
        try:
            descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
        except OSError:  # It cannot be read either. Whether a file outside exists must not show.
            return Path(os.path.realpath(path)).is_relative_to(self._root)
        try:
            return Path(f"/proc/self/fd/{descriptor}").readlink().is_relative_to(self._root)
        except OSError:
            return False
        finally:
            os.close(descriptor)

    def check(self, what: str, path: str) -> None:
        """Reject a path that leads outside."""
        if not self.contains(path):
            raise InvalidError(f"{what} {path} cannot be read: {_OUTSIDE}")

    def read(self, path: str) -> str:
        """Return the text of a file; raises `OSError`."""
        if not self.contains(path):
            raise PermissionError(errno.EACCES, _OUTSIDE)
        return read_text(path)

    def check_manifest(self, manifest: Manifest) -> None:
        """Reject files outside, and bind mounts of the checkout, which no node has."""
        for section in ("secrets", "configs"):
            for key, item in manifest.get(section, {}).items():
                if "file" in item:
                    self.check(f"{section.removesuffix('s')} {key}: the file", item["file"])
        for name, service in manifest["services"].items():
            for volume in service.get("volumes", ()):
                source = Path(volume.get("source", ""))
                if volume.get("type") == "bind" and source.is_relative_to(self._root.parent.parent):
                    raise InvalidError(
                        f"service {name}: the bind mount at {volume.get('target')} has a relative "
                        "source, but nodes have no checkout: use a config, or COPY it"
                    )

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
