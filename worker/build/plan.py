"""A build plan: what a Dockerfile means for one set of options and base images. Pure values.

`worker.build.dockerfile.planner.plan_build` makes a plan, and the executor carries it out. All
variables are expanded and all names resolved, so the executor needs no Dockerfile rule. An
operation holds everything that determines its result except the contents of its sources, and no
line number: it can be encoded as a part of a cache key.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

import msgspec

from worker.images.formats.config import ImagePlatform


class _Value(msgspec.Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """The base of the values that occur in unions."""


class Location(msgspec.Struct, frozen=True):
    """The first and the last line of an instruction, counted from 1."""

    first: int
    last: int


class Scratch(_Value, frozen=True, kw_only=True):
    """An empty file system."""


class ImageSource(_Value, frozen=True, kw_only=True):
    """An image, by the reference as it was written, for a platform such as `linux/amd64`."""

    reference: str
    platform: str


class StageSource(_Value, frozen=True, kw_only=True):
    """The result of the stage with this `Stage.index`."""

    index: int


class ContextSource(_Value, frozen=True, kw_only=True):
    """A directory that the client provides: a named context, or "" for the build context."""

    name: str = ""


class GitSource(_Value, frozen=True, kw_only=True):
    """A checkout of a git repository. `checksum` is a prefix of the commit that it must have.

    With `has_commit_times`, all files get the time of the commit.
    """

    remote: str
    ref: str = ""
    subdirectory: str = ""
    keep_git_dir: bool = False
    checksum: str = ""
    has_submodules: bool = True
    has_commit_times: bool = False
    fetches_by_commit: bool = False


class UrlSource(_Value, frozen=True, kw_only=True):
    """A directory with one downloaded file, called `filename`, which has mode 0600."""

    url: str
    filename: str
    checksum: str = ""


class InlineSource(_Value, frozen=True, kw_only=True):
    """A directory with one file, called `filename`, from a here-document."""

    filename: str
    content: str
    mode: int = 0o644


Source = Scratch | ImageSource | StageSource | ContextSource | GitSource | UrlSource | InlineSource


class BindMount(_Value, frozen=True, kw_only=True):
    """`--mount=type=bind`. What a step writes to a writable one is discarded."""

    target: str
    source: Source
    path: str = "/"
    read_only: bool = True


class CacheMount(_Value, frozen=True, kw_only=True):
    """`--mount=type=cache`. `path` of `source` is its first content."""

    target: str
    id: str
    sharing: Literal["shared", "private", "locked"] = "shared"
    read_only: bool = False
    source: Source = Scratch()
    path: str = "/"
    mode: int = 0o755
    uid: int = 0
    gid: int = 0


class TmpfsMount(_Value, frozen=True, kw_only=True):
    """`--mount=type=tmpfs`. A size of 0 means the default."""

    target: str
    size_bytes: int = 0


class SecretMount(_Value, frozen=True, kw_only=True):
    """`--mount=type=secret`: a file at `target`, the variable `env`, or both; "" means none."""

    id: str
    target: str = ""
    env: str = ""
    required: bool = False
    mode: int = 0o400
    uid: int = 0
    gid: int = 0


class SshMount(_Value, frozen=True, kw_only=True):
    """`--mount=type=ssh`. The first one that is provided is `SSH_AUTH_SOCK`, unless that is set."""

    id: str
    target: str
    required: bool = False
    mode: int = 0o600
    uid: int = 0
    gid: int = 0


Mount = BindMount | CacheMount | TmpfsMount | SecretMount | SshMount


class Run(_Value, frozen=True, kw_only=True):
    """Run a command, with no entrypoint.

    Attributes:
        env: `NAME=value` of the image and of the stage's arguments, without the proxy variables.
        user: as in `USER`; "" is root.
        network: "" is the build's own setting.
        mounts: with absolute targets. A here-document with a `#!` line is a bind mount.
    """

    args: tuple[str, ...]
    env: tuple[str, ...] = ()
    working_dir: str = "/"
    user: str = ""
    network: Literal["", "none", "host"] = ""
    mounts: tuple[Mount, ...] = ()


class CopyItem(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One source argument of `COPY` or `ADD`.

    Attributes:
        path: as written, relative to the root of `source`; it may have wildcards, and with
            `Copy.parents` a `/./`.
        unpack: a tar archive, compressed or not, is extracted.
    """

    source: Source
    path: str
    unpack: bool = False


class Copy(_Value, frozen=True, kw_only=True):
    """`COPY` or `ADD`.

    Attributes:
        destination: absolute; it ends in `/` if it was written as a directory.
        chown: `user[:group]` by name or number. With "", files of a context, a download or a
            here-document belong to root, and those of a stage or an image keep their owners.
        chmod: octal digits or a symbolic mode; "" keeps the modes.
        link: the layer is made on an empty file system, and does not depend on those below.
    """

    items: tuple[CopyItem, ...]
    destination: str
    chown: str = ""
    chmod: str = ""
    link: bool = False
    parents: bool = False
    exclude: tuple[str, ...] = ()


class MakeDirectory(_Value, frozen=True, kw_only=True):
    """`WORKDIR`: create what is missing of a path, with mode 0755, owned by `user`."""

    path: str
    user: str = ""


Operation = Run | Copy | MakeDirectory


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One instruction.

    Attributes:
        text: the instruction in one line, for progress messages.
        operation: None if it changes only the configuration. Each operation adds one layer, even an
            empty one.
        created_by: its entry in the image's history, which has `empty_layer` if `operation` is
            None; "" if it has no entry.
    """

    location: Location
    text: str
    operation: Operation | None = None
    created_by: str = ""


class Stage(msgspec.Struct, frozen=True, kw_only=True):
    """A stage that the target needs.

    Attributes:
        index: its position among all stages of the Dockerfile, from 0.
        name: in lower case; "" if it has none.
        location, text: of its `FROM` instruction.
        needs: the indexes of the stages that its base and its steps refer to.
        config: the member `config` of the resulting image's JSON.
    """

    index: int
    name: str
    location: Location
    text: str
    base: Source
    platform: ImagePlatform
    steps: tuple[Step, ...]
    needs: tuple[int, ...]
    config: Mapping[str, Any]
    author: str = ""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The stages to build. Each comes after those that it needs, and the last is the target.

    Attributes:
        proxy_env: `NAME=value` of the proxy arguments, which every command gets unless it has that
            variable. They belong to no cache key and no history.
        warnings: for the user.
    """

    stages: tuple[Stage, ...]
    proxy_env: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


class MissingImages(msgspec.Struct, frozen=True):
    """Planning needs the configurations of these base images; plan again when they are known."""

    images: Mapping[ImageSource, Location]


class PlanOptions(msgspec.Struct, frozen=True, kw_only=True):
    """What a plan depends on besides the Dockerfile and the base images.

    Attributes:
        platform: the image's platform.
        build_platform: the builder's platform.
        contexts: the named contexts. A value is `docker-image://REFERENCE`, the URL of a git
            repository, or `local` for a directory that the client provides under that name.
    """

    platform: ImagePlatform
    build_platform: ImagePlatform
    target: str = ""
    build_args: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    contexts: Mapping[str, str] = {}


HISTORY_COMMENT = "buildkit.dockerfile.v0"
"""The comment of each history entry. Tools recognize the format of `created_by` by it."""
