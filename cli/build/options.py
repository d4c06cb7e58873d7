"""What a user asks of one build, and what comes of it. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple, override

STDIN = "-"
_REMOTE_PREFIXES = ("http://", "https://", "git://", "ssh://", "git@", "github.com/")


class Secret(NamedTuple):
    """A secret: its value, or else the file or the environment variable that has it."""

    file: str = ""
    variable: str = ""
    value: str | None = None

    @override
    def __repr__(self) -> str:
        """Hide the value."""
        return f"Secret(file={self.file!r}, variable={self.variable!r})"


class Output(NamedTuple):
    """Where the result's files go in place of an image: a `local` directory or a `tar` file."""

    type: str
    destination: str


class BuildOptions(NamedTuple):
    """One build. Relative paths begin at the working directory.

    Attributes:
        context: a directory, a URL, or `-` for an archive or a Dockerfile on standard input.
        dockerfile: its path, or `-`; "" for `Dockerfile` in the context. In an archive or a remote
            context, a relative path begins at the context.
        dockerfile_inline: the Dockerfile's text, in place of a file.
        contexts: for each named context a directory, a URL or `docker-image://IMAGE`.
        ssh: for each ID an agent's socket or some key files; none for `$SSH_AUTH_SOCK`.
        extra_hosts: `name:address`.
        ulimits: the name, the soft and the hard limit.
        local: the image does not enter the cluster's store.
        builder: the node that builds; "" lets the daemon choose.
        collection: that of the image and of the cache; "" for the label's or the caller's default.
        keeps_image: with `output`, whether there is an image as well.
    """

    context: str
    dockerfile: str = ""
    dockerfile_inline: str = ""
    tags: Sequence[str] = ()
    target: str = ""
    platform: str = ""
    build_args: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    contexts: Mapping[str, str] = {}
    secrets: Mapping[str, Secret] = {}
    ssh: Mapping[str, Sequence[str]] = {}
    no_cache: bool = False
    no_cache_stages: Sequence[str] = ()
    pull: bool = False
    cache_from: Sequence[str] = ()
    network: str = ""
    extra_hosts: Sequence[str] = ()
    shm_size_bytes: int = 0
    ulimits: Sequence[tuple[str, int, int]] = ()
    push: bool = False
    local: bool = False
    builder: str = ""
    output: Output | None = None
    collection: str = ""
    keeps_image: bool = False


class BuiltImage(NamedTuple):
    """The result of a build.

    Attributes:
        id: the image's ID; "" if the files were exported instead.
        digest: that of its manifest.
        published: whether its names have entered the cluster's store.
        note: tells the user where the image is; "" outside a swarm.
    """

    id: str
    digest: str
    tags: tuple[str, ...]
    published: bool
    note: str


def is_remote(source: str) -> bool:
    """Tell whether a context is a URL, which the builder fetches."""
    return source.startswith(_REMOTE_PREFIXES)
