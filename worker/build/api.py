"""What the builder's clients (`engine/build`) exchange with it, in the builder process."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol

import msgspec

from proto.access.collections import ROOT
from proto.access.imageaccess import FULL_ACCESS, ImageAccess
from proto.ids import ImageID
from proto.objects import RegistryAuth
from worker.build.plan import Source


class BuildRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One build.

    Attributes:
        dockerfile: the file as it was saved; `dockerfile_name` is for messages.
        contexts: the named contexts, as in `worker.build.plan.PlanOptions`.
        no_cache_stages: the names of the stages that ignore the cache.
        network: `default`, `none` or `host`.
        extra_hosts: `name:address`.
        ulimits: the name, the soft and the hard limit.
        push: the tags are pushed to their registries, with the client's credentials.
        local: the image does not enter the cluster's store.
        scope: whose cache is used. Builds of different scopes share nothing.
        access: the rights of the caller, and the collection of the image.
    """

    dockerfile: bytes
    dockerfile_name: str = "Dockerfile"
    tags: tuple[str, ...] = ()
    target: str = ""
    platform: str = ""
    build_args: Mapping[str, str] = {}
    labels: Mapping[str, str] = {}
    contexts: Mapping[str, str] = {}
    no_cache: bool = False
    no_cache_stages: tuple[str, ...] = ()
    pull: bool = False
    cache_from: tuple[str, ...] = ()
    network: str = "default"
    extra_hosts: tuple[str, ...] = ()
    shm_size_bytes: int = 0
    ulimits: tuple[tuple[str, int, int], ...] = ()
    push: bool = False
    local: bool = False
    scope: str = ""
    access: ImageAccess = FULL_ACCESS


class BuildInputs(Protocol):
    """What the client provides during a build."""

    async def context(self, name: str, paths: Sequence[str] | None) -> Path:
        """Return the directory with a named context, or for "" with the build context.

        It is asked for once, and only if the plan uses it. `.dockerignore` has been applied. The
        directory does not change until the build ends, and the builder only reads it. A file that
        has not changed since an earlier build keeps its inode and its times.

        Args:
            name: the context.
            paths: the paths and patterns that the plan reads; None for all.
        """

    async def secret(self, secret_id: str) -> bytes | None:
        """Return a secret, or None if the client has none with this ID."""

    def ssh_agent(self, agent_id: str) -> AbstractAsyncContextManager[Path | None]:
        """Provide a Unix socket that leads to the client's agent; None if it offers none."""

    async def credentials(self, registry: str) -> RegistryAuth | None:
        """Return the client's credentials for a registry."""

    async def stored_image(self, reference: str) -> str:
        """Return `NAME@DIGEST` if a manager lets this node read an image of the cluster's store.

        The result is "" if there is no such image, or if no manager has relayed the build.
        """


class StepStarted(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A step has begun. Steps of several stages may run at once.

    Attributes:
        step: identifies it within the build.
        stage: the name of its stage; "" if the Dockerfile has only one, or for the builder's own
            steps, such as the export.
        number, total: its position among the plan's instructions, from 1; 0 for the builder's own.
        is_metadata: it changes only the image's configuration.
    """

    step: int
    text: str
    stage: str = ""
    number: int = 0
    total: int = 0
    is_metadata: bool = False


class StepOutput(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Output of a step: of its command, or the progress of a pull."""

    step: int
    data: bytes
    is_stderr: bool = False


class StepFinished(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A step has ended. `cache_miss` says why the cache did not have it."""

    step: int
    cached: bool = False
    cache_miss: str = ""
    error: str = ""


class BuildWarning(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Something that the user should know, which does not stop the build."""

    text: str


BuildEvent = StepStarted | StepOutput | StepFinished | BuildWarning
Progress = Callable[[BuildEvent], None]


class BuildResult(msgspec.Struct, frozen=True, kw_only=True):
    """A finished build.

    Attributes:
        digest: of the image's manifest.
        published: the tags have entered the cluster's store.
        note: a sentence for the user on where the image is; "" outside a swarm.
        refusal: why tags without a registry's host have not entered the store.
    """

    image_id: ImageID
    digest: str = ""
    tags: tuple[str, ...] = ()
    published: bool = False
    note: str = ""
    refusal: str = ""


class CacheRecord(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of the build cache. `type` is `regular` or `exec.cachemount`, as in Docker."""

    id: str
    type: str
    description: str
    size_bytes: int
    created: float
    last_used: float
    usage_count: int = 0
    in_use: bool = False
    shared: bool = False
    scope: str = ""


class CacheSource(Protocol):
    """Other files that count as build cache, such as the contexts that clients have sent."""

    def records(self) -> list[CacheRecord]:
        """List them."""

    async def remove(self, record_id: str) -> None:
        """Remove one, unless it is in use by now."""


class Places(msgspec.Struct, frozen=True):
    """The directories of the transports, which only root can enter.

    Attributes:
        run_dir: for sockets; emptied when the process ends.
        scratch_dir: on the cache's disk; emptied when the process ends.
        contexts_dir: on the cache's disk; kept.
    """

    run_dir: Path
    scratch_dir: Path
    contexts_dir: Path


RootExport = Callable[[Path], Awaitable[None]]
"""Reads the files of a result from a directory. Links in it must not be followed."""

SourceCheck = Callable[[Source], Awaitable[None]]
"""Raises an error for a source that the build must not use, before it is fetched."""


class Builder(Protocol):
    """Builds images. Cancelling `build` stops the build and removes what it has left."""

    async def build(
        self,
        request: BuildRequest,
        inputs: BuildInputs,
        progress: Progress,
        *,
        export: RootExport | None = None,
        keeps_image: bool = False,
        check_source: SourceCheck | None = None,
    ) -> BuildResult:
        """Build, tag and publish an image.

        With `export` there is no image, and its ID is "", unless `keeps_image` is set.

        Raises:
            SwarmError: the build failed; a `DockerfileError` has the instruction's lines.
        """

    async def mark_published(self, result: BuildResult, access: ImageAccess = FULL_ACCESS) -> None:
        """Note that another node has entered a build's tags into the cluster's store."""

    def add_cache_source(self, source: CacheSource) -> None:
        """Include other files in the cache's listing, pruning and size limit."""

    def check_disk(self, extra_bytes: int = 0) -> None:
        """Refuse to write into the disk's reserve. It is cheap, and may be called in any thread.

        Raises:
            ResourceExhaustedError: there is not enough spare space.
        """

    async def cache_records(self, subtrees: Sequence[str] = (ROOT,)) -> list[CacheRecord]:
        """List the build cache of some collections."""

    async def prune(
        self,
        *,
        everything: bool,
        keep_bytes: int,
        filters: Mapping[str, Sequence[str]],
        subtrees: Sequence[str] = (ROOT,),
    ) -> list[CacheRecord]:
        """Remove entries of the build cache, and return them."""
