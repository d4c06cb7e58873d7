"""Builds the images of a stack's services, several at once."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from pathlib import Path

from cli.build.client import Build
from cli.build.options import BuildOptions, BuiltImage, Secret, is_remote
from cli.build.reporter import Reporter
from cli.commands.stacks import platforms as stack_platforms
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.objects import stack_path
from cli.connection.transport import filters
from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console
from proto.access.collections import ROOT
from proto.errors import SwarmError
from proto.images.references import with_tag
from proto.parsing.names import NAMESPACE_LABEL
from stack.builds import BuildTarget, ServiceBuild

PARALLEL_BUILDS_MAX = 4


def build_images(
    console: Console,
    flags: Flags,
    builds: Mapping[str, ServiceBuild],
    inputs: Inputs,
    stack: str = "",
) -> dict[str, str]:
    """Build, and return the digests by the images' names. The first failure stops all builds.

    Raises:
        CommandError: a build has failed, or its image has not entered the cluster's store.
    """
    is_dry_run = flags.is_on("dry-run")
    needed = {other for build in builds.values() for other in build.after}
    collection, prepared = flags.text("collection") or _collection_of(console, stack), {}
    builds = stack_platforms.resolve_targets(console, builds, collection)
    for name, build in builds.items():
        # A dry run moves no name, except on the building node for a build that needs it.
        tags = build.tags if not is_dry_run or name in needed else ()
        options = convert_build(build)._replace(tags=tags, local=is_dry_run, collection=collection)
        parts = stack_platforms.split_build(options, build.targets)
        if is_dry_run:
            bases = [builds[other] for other in build.after]
            parts = [stack_platforms.redirect_bases(part, bases) for part in parts]
        try:
            inputs.add_build(options)
            prepared[name] = [Build(console.engine, part) for part in parts]
        except SwarmError as error:
            raise CommandError(f"service {name}: {error.message}") from error

    def finish(name: str, images: Sequence[BuiltImage]) -> str:
        for image in images:
            if not image.published and not is_dry_run:
                raise CommandError(f"service {name} cannot be deployed from source: {image.note}")
        if len(images) == 1:
            return images[0].digest
        combine = stack_platforms.predict_index if is_dry_run else stack_platforms.combine
        return combine(console, builds[name], images, collection)

    is_single = sum(map(len, prepared.values())) == 1
    mode = "quiet" if flags.is_on("quiet") else "auto" if is_single else "plain"
    try:
        digests = _run_all(builds, prepared, mode, finish)
    finally:
        for first, *_ in prepared.values():
            for directory in first.directories:
                inputs.add_context(directory)
    return {with_tag(builds[name].image): digest for name, digest in digests.items()}


def _collection_of(console: Console, stack: str) -> str:
    """Return the collection that a stack has or gets, for its images; "" for the default."""
    query = {"filters": filters({"label": [f"{NAMESPACE_LABEL}={stack}"]})}
    services = console.engine.get("/services", query) if stack else ()
    found = {service.get("Collection", "") for service in services}
    if stack and not found:
        found = {console.engine.get(stack_path(stack, "variables"))["Collection"]} - {ROOT}
    return found.pop() if len(found) == 1 else ""


def convert_build(build: ServiceBuild) -> BuildOptions:
    """Return the options of a service's build, without its names."""
    settings = build.settings
    context, dockerfile = settings["context"], settings.get("dockerfile", "")
    if dockerfile and not is_remote(context):
        dockerfile = str(Path(context, dockerfile))
    return BuildOptions(
        context=context,
        dockerfile=dockerfile,
        dockerfile_inline=settings.get("dockerfile_inline", ""),
        target=settings.get("target", ""),
        platform=settings["platform"],
        build_args=settings["args"],
        labels=settings.get("labels", {}),
        contexts=settings["additional_contexts"],
        secrets={
            secret_id: Secret(file=source.get("file", ""), value=source.get("value"))
            for secret_id, source in settings["secrets"].items()
        },
        ssh={agent: [path] if path else [] for agent, path in settings["ssh"].items()},
        no_cache=settings.get("no_cache", False),
        pull=settings.get("pull", False),
        cache_from=settings.get("cache_from", ()),
        network=settings.get("network", ""),
        extra_hosts=settings.get("extra_hosts", ()),
        shm_size_bytes=int(settings.get("shm_size", 0)),
    )


def _run_all(
    builds: Mapping[str, ServiceBuild],
    prepared: Mapping[str, Sequence[Build]],
    mode: str,
    finish: Callable[[str, Sequence[BuiltImage]], str],
) -> dict[str, str]:
    """Start each service's builds when those that it needs have ended; return the digests.

    `finish` gets the images of a service, one for each target, and returns its digest.
    """
    waiting = dict(builds)
    running: dict[Future[BuiltImage], tuple[str, int]] = {}
    images: dict[str, list[BuiltImage]] = {name: [] for name in builds}
    digests: dict[str, str] = {}
    labels = {
        (name, i): f"{name} {target.platform}" if build.targets[1:] else name
        for name, build in builds.items()
        for i, target in enumerate(build.targets)
    }
    width = max(map(len, labels.values()))
    with ThreadPoolExecutor(PARALLEL_BUILDS_MAX) as pool:
        try:
            while waiting or running:
                ready = [name for name in waiting if digests.keys() >= set(waiting[name].after)]
                for name in ready:
                    del waiting[name]
                    for i, build in enumerate(prepared[name]):
                        reporter = Reporter(mode, f"{labels[name, i]:{width}} | ")
                        running[pool.submit(build.run, reporter)] = (name, i)
                for future in wait(running, return_when=FIRST_COMPLETED).done:
                    name, i = running.pop(future)
                    try:
                        images[name].append(future.result())
                    except SwarmError as error:
                        message = _describe_failure(name, builds[name], builds[name].targets[i])
                        raise CommandError(f"{error.message}\n{message}") from error
                    if len(images[name]) == len(prepared[name]):
                        digests[name] = finish(name, images[name])
        finally:
            for future, (name, i) in running.items():
                future.cancel()
                prepared[name][i].cancel()
    return digests


def _describe_failure(name: str, build: ServiceBuild, target: BuildTarget) -> str:
    platform = f" for {target.platform}" if target.platform else ""
    message = f"The build of service {name}{platform} has failed, and the stack was not changed."
    if build.targets[1:] and not build.platforms:
        message += (
            " It is built for the platforms of all nodes on which it may run: to leave one out, "
            "set the service's platform, or a constraint on node.platform.arch."
        )
    return message
