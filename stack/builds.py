"""Decides which images a deployment builds, under which names and in which order. Pure.

Source: the Compose Build Specification.
"""

from __future__ import annotations

import contextlib
import hashlib
import posixpath
import re
from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Any, NamedTuple

from proto.errors import InvalidError
from proto.images.references import parse_reference, with_tag
from proto.images.storenames import store_name
from stack.loading.manifest import LoadSettings, Manifest
from stack.promotion import ARGUMENTS_LABEL, format_arguments
from stack.schema.buildkey import is_built, is_remote
from stack.schema.keys import BUILD
from stack.schema.mounts import absolute
from stack.schema.used_names import undefined
from stack.schema.values import Spot

_SERVICE_CONTEXT = "service:"


class BuildTarget(NamedTuple):
    """A platform, and the ID of the node that builds for it; each is "" for the default."""

    platform: str
    builder: str


class ServiceBuild(NamedTuple):
    """The build of one service.

    Attributes:
        image: the name that the service is deployed with.
        tags: all names of the result, also that one.
        settings: the checked value of `build`, with absolute directories and a value for each of
            `args`. Its `secrets` map IDs to a `file` or a `value`.
        after: the services whose images it may need.
        platforms: those that the file names; if none, the service's nodes decide.
        constraints: the placement constraints that all services with this image have.
        targets: what the cluster has chosen from these two; () until it is asked.
    """

    image: str
    tags: tuple[str, ...]
    settings: dict[str, Any]
    after: tuple[str, ...]
    platforms: tuple[str, ...] = ()
    constraints: tuple[str, ...] = ()
    targets: tuple[BuildTarget, ...] = ()


class StackBuilds(NamedTuple):
    """The builds by service, each after those that it needs, and what is then deployed."""

    builds: dict[str, ServiceBuild]
    manifest: Manifest


def plan_builds(stack: str, manifest: Manifest, settings: LoadSettings) -> StackBuilds:
    """Replace `build` with `image` in the services that are built.

    Secrets that only these builds use are left out, so they are not stored in the cluster.

    Raises:
        InvalidError: a build is not valid; the message names its service.
    """
    services = dict(manifest["services"])
    names = [name for name in services if is_built(services[name], everything=settings.builds_all)]
    images = {name: service.get("image", "") for name, service in services.items()}
    images |= {name: _image_of(f"{stack}_{name}", images[name]) for name in names}
    builds, build_secrets = {}, set[str]()
    for name in names:
        try:
            builds[name] = _build(name, manifest, images, settings)
        except InvalidError as error:
            raise InvalidError(f"service {name}: {error.message}") from None
        build_secrets.update(builds[name].settings.pop("secret_names"))
        dropped = {"build", "platform", "pull_policy"}
        kept = {key: value for key, value in services[name].items() if key not in dropped}
        services[name] = _label_arguments(kept | {"image": images[name]}, builds[name], settings)
    for service in services.values():
        build_secrets.difference_update(use.get("source") for use in service.get("secrets", ()))
    secrets = {k: v for k, v in manifest.get("secrets", {}).items() if k not in build_secrets}
    return StackBuilds(_in_order(builds), manifest | {"services": services, "secrets": secrets})


def _label_arguments(
    service: dict[str, Any], build: ServiceBuild, settings: LoadSettings
) -> dict[str, Any]:
    found = build.settings
    if not (found["args"] or found.get("target")):
        return service
    dockerfile = found.get("dockerfile_inline")
    if dockerfile is None and not is_remote(found["context"]):
        with contextlib.suppress(OSError):  # The build reports that; all arguments count then.
            name = found.get("dockerfile", "Dockerfile")
            dockerfile = settings.read(posixpath.join(found["context"], name))
    deploy, label = service.get("deploy", {}), format_arguments(found, dockerfile)
    labels = (deploy.get("labels") or {}) | {ARGUMENTS_LABEL: label}
    return service | {"deploy": deploy | {"labels": labels}} if label else service


def _image_of(service: str, written: str) -> str:
    """Choose a name that the cluster's store can hold: one without a registry or a digest."""
    for name in (written, service):
        if store_name(name):
            return name
    words = re.findall(r"[a-z0-9]+", service.lower())
    return "-".join([*words, hashlib.sha256(service.encode()).hexdigest()[:8]])


def _build(
    name: str, manifest: Manifest, images: Mapping[str, str], settings: LoadSettings
) -> ServiceBuild:
    service = manifest["services"][name]
    written = service.get("image", "")
    has_digest = bool(written and parse_reference(written).digest)
    found = BUILD(service["build"], Spot({}, ("build",)))

    def resolved(path: str) -> str:
        return path if is_remote(path) else absolute(path, settings.directory, settings.home)

    found["context"] = resolved(found.get("context", "."))
    # `FROM` can name only an image that the file names.
    after = [
        other for other in service.get("depends_on", ()) if manifest["services"][other].get("image")
    ]
    contexts = {}
    for key, value in found.get("additional_contexts", {}).items():
        contexts[key] = resolved(value)
        if value.startswith(_SERVICE_CONTEXT):
            other = value.removeprefix(_SERVICE_CONTEXT)
            if not images.get(other):
                raise InvalidError(f"the context {key} refers to the unknown service {other}")
            contexts[key] = f"docker-image://{images[other]}"
            after.append(other)
    arguments = {
        key: settings.variables.get(key) if value is None else value
        for key, value in found.get("args", {}).items()
    }
    uses = found.get("secrets", ())
    listed = found.pop("platforms", ())
    platforms = (service["platform"],) if service.get("platform") else tuple(listed)
    found |= {
        "additional_contexts": contexts,
        "args": {key: value for key, value in arguments.items() if value is not None},
        "platform": ",".join(platforms),
        "secrets": {
            use.get("target", use["source"]): _secret(manifest, use, settings) for use in uses
        },
        "secret_names": [use["source"] for use in uses],
        "ssh": {key: path and resolved(path) for key, path in found.get("ssh", {}).items()},
    }
    tags = [images[name], "" if has_digest else written, *found.pop("tags", ())]
    tags = list(dict.fromkeys(filter(None, tags)))
    constraints = _find_constraints(manifest, images, tags)
    return ServiceBuild(images[name], tuple(tags), found, tuple(after), platforms, constraints)


def _find_constraints(
    manifest: Manifest, images: Mapping[str, str], tags: list[str]
) -> tuple[str, ...]:
    """Return the constraints that all services which run one of these names have in common."""
    names = set(map(with_tag, tags))
    each = [
        set(service.get("deploy", {}).get("placement", {}).get("constraints", ()))
        for name, service in manifest["services"].items()
        if images[name] and with_tag(images[name]) in names
    ]
    return tuple(sorted(set.intersection(*each)))


def _secret(manifest: Manifest, use: Mapping[str, str], settings: LoadSettings) -> dict[str, str]:
    definition: Mapping[str, str] | None = manifest.get("secrets", {}).get(use["source"])
    if definition is None:
        raise InvalidError(undefined("secrets", use["source"]))
    if "environment" in definition:
        if settings.variables.is_secret(name := definition["environment"]):
            if name not in settings.secret_values:
                raise InvalidError(
                    f"the build secret {use['source']} needs the secret variable {name}, which "
                    "only deployments from git can read: set it in the shell"
                )
            return {"value": settings.secret_values[name]}
        if name not in settings.variables:
            raise InvalidError(f"the build secret {use['source']} needs the variable {name}")
        return {"value": settings.variables[name]}
    if "file" not in definition:
        raise InvalidError(f"the build secret {use['source']} needs a file or a variable")
    return {"file": definition["file"]}


def _in_order(builds: dict[str, ServiceBuild]) -> dict[str, ServiceBuild]:
    owners: dict[str, str] = {}
    for name, build in builds.items():
        other = owners.setdefault(parse_reference(build.image).tagged().familiar, name)
        if builds[other].settings != build.settings:
            raise InvalidError(
                f"the services {other} and {name} have different builds for the image "
                f"{build.image}: give them different names"
            )
    graph = {
        name: [other for other in build.after if other in builds] for name, build in builds.items()
    }
    try:
        order = list(TopologicalSorter(graph).static_order())
    except CycleError as error:
        raise InvalidError(
            f"these builds need one another: {', '.join(error.args[1][1:])}"
        ) from None
    return {name: builds[name]._replace(after=tuple(graph[name])) for name in order}
