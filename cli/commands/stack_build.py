"""Builds the images of a stack's services, several at once."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from pathlib import Path

from cli.build.client import Build
from cli.build.options import BuildOptions, BuiltImage, Secret, is_remote
from cli.build.reporter import Reporter
from cli.commands.stack_inputs import Inputs
from cli.errors import CommandError
from cli.flags import Flags
from cli.program import Console
from cli.transport import filters
from proto.errors import SwarmError
from proto.names import NAMESPACE_LABEL
from proto.references import with_tag
from stack.builds import ServiceBuild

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
    for name, build in builds.items():
        # A dry run moves no name, except on the building node for a build that needs it.
        tags = build.tags if not is_dry_run or name in needed else ()
        options = convert_build(build)._replace(tags=tags, local=is_dry_run, collection=collection)
        try:
            inputs.add_build(options)
            prepared[name] = Build(console.engine, options)
        except SwarmError as error:
            raise CommandError(f"service {name}: {error.message}") from error
    mode = "quiet" if flags.is_on("quiet") else "auto" if len(builds) == 1 else "plain"
    try:
        built = _run_all(builds, prepared, mode)
    finally:
        for finished in prepared.values():
            for directory in finished.directories:
                inputs.add_context(directory)
    for name, image in built.items():
        if not image.published and not is_dry_run:
            raise CommandError(f"service {name} cannot be deployed from source: {image.note}")
    return {with_tag(builds[name].image): image.digest for name, image in built.items()}


def _collection_of(console: Console, stack: str) -> str:
    """Return the collection of a deployed stack, so that its images stay there; "" for none."""
    query = {"filters": filters({"label": [f"{NAMESPACE_LABEL}={stack}"]})}
    services = console.engine.get("/services", query) if stack else ()
    found = {service.get("Collection", "") for service in services}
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
    builds: Mapping[str, ServiceBuild], prepared: Mapping[str, Build], mode: str
) -> dict[str, BuiltImage]:
    """Start each build when those that it needs have ended."""
    waiting = dict(builds)
    running: dict[Future[BuiltImage], str] = {}
    built: dict[str, BuiltImage] = {}
    width = max(map(len, builds))
    with ThreadPoolExecutor(PARALLEL_BUILDS_MAX) as pool:
        try:
            while waiting or running:
                for name in [name for name in waiting if built.keys() >= set(waiting[name].after)]:
                    del waiting[name]
                    reporter = Reporter(mode, f"{name:{width}} | ")
                    running[pool.submit(prepared[name].run, reporter)] = name
                for future in wait(running, return_when=FIRST_COMPLETED).done:
                    name = running.pop(future)
                    try:
                        built[name] = future.result()
                    except SwarmError as error:
                        raise CommandError(
                            f"{error.message}\nThe build of service {name} has failed, and the "
                            "stack was not changed."
                        ) from error
        finally:
            for future, name in running.items():
                future.cancel()
                prepared[name].cancel()
    return built
