"""Builds those images of a commit whose inputs differ from the last deployment's.

The build cache alone would not do: without it, as on a new leader, a build gives another digest.
"""

from __future__ import annotations

import hashlib
import json
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path

from cli.build.sources import Sources
from cli.commands.stacks.build import build_images, convert_build
from cli.commands.stacks.inputs import Inputs
from cli.commands.stacks.platforms import resolve_targets
from cli.errors import CommandError
from cli.parsing.flags import Flags
from cli.program import Console
from node.git.checkout import Checkout
from proto.deployments.gitwire import CommitJob
from proto.errors import SwarmError
from proto.images.references import with_tag
from stack.builds import ServiceBuild


def _hash_inputs(build: ServiceBuild, needed: list[str], root: str) -> str:
    """Hash the settings, the Dockerfile, the secrets and the files that are not ignored."""
    sources = Sources(convert_build(build))
    # Managers may have different state directories.
    settings = json.dumps([build.tags, build.settings, needed], sort_keys=True, default=str)
    digest = hashlib.sha256(settings.replace(root, "").encode())
    platforms = sorted(target.platform for target in build.targets)
    if platforms[1:] or (any(platforms) and not build.platforms):  # The settings have the others.
        digest.update(repr(platforms).encode())
    digest.update(repr((sources.dockerfile, sorted(sources.secrets.items()))).encode())
    for name, directory in sorted(sources.directories.items()):
        for path, mode, _, _, link, _ in sorted(directory.listing(None)):
            digest.update(repr((name, path, mode, link)).encode())
            if stat.S_ISREG(mode):
                with Path(directory.root, path).open("rb") as file:
                    digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()


def find_missing_inputs(job: CommitJob, builds: Mapping[str, ServiceBuild]) -> Iterator[str]:
    """Yield a problem for each build whose context, Dockerfile or secret cannot be read."""
    for name, build in builds.items():
        try:
            Checkout(job.root).check_build(name, build)
            Sources(convert_build(build))
        except SwarmError as error:
            yield f"service {name}: {error.message.removeprefix(f'service {name}: ')}"


def build_changed(
    console: Console, job: CommitJob, builds: Mapping[str, ServiceBuild]
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the digests of all images: by their names, and by the hashes of their inputs.

    Raises:
        CommandError: a build has failed.
    """
    builds = resolve_targets(console, builds, job.collection)
    keys: dict[str, str] = {}
    for name, build in builds.items():
        try:
            keys[name] = _hash_inputs(build, [keys[other] for other in build.after], job.root)
        except SwarmError as error:
            raise CommandError(f"service {name}: {error.message}") from error
    wanted = {name for name in builds if keys[name] not in job.last.images}
    # A build finds another's image by its name, which a failed commit may have moved.
    for name in reversed(list(builds)):
        wanted.update(builds[name].after if name in wanted else ())
    for name in sorted(builds.keys() - wanted):
        console.line(f"The sources of service {name} are unchanged")
    chosen = {name: build for name, build in builds.items() if name in wanted}
    flags = Flags(collection=job.collection)
    built = build_images(console, flags, chosen, Inputs(), job.stack) if chosen else {}
    names = {name: with_tag(build.image) for name, build in builds.items()}
    digests = {name: job.last.images.get(keys[name]) or built[names[name]] for name in builds}
    by_name = {names[name]: digest for name, digest in digests.items()}
    return by_name, {keys[name]: digest for name, digest in digests.items()}
