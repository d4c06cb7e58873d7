"""Builds the request by which the leader deploys a whole stack."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from cli.commands.services.create import NO_DIGEST_WARNING, RegistryAnswers, pin, registry_headers
from cli.commands.stacks.files import LoadedStack, find_substitutions
from cli.commands.stacks.objects import stack_filter
from cli.errors import CommandError
from cli.files.contentfile import read_content
from cli.parsing.flags import Flags
from cli.program import Console
from proto.deployments.stacks import IMAGE_LABEL
from proto.errors import InvalidError
from proto.images.storenames import store_name
from stack.conversion.deployment import asks_for_pull, check_size, objects_of
from stack.conversion.requests import Body, Conversion

ALWAYS, CHANGED, NEVER = "always", "changed", "never"
KEPT_VERSION_WARNING = """\
image {image} could not be accessed on a registry to look for
a newer version. Service {name} keeps its current version.
"""


def is_resolved(flags: Flags, *, is_same_image: bool) -> bool:
    """Tell whether --resolve-image wants the registry asked for a service's digest."""
    resolve = flags.text("resolve-image") or ALWAYS
    return resolve == ALWAYS or (resolve == CHANGED and not is_same_image)


def unresolved_warning(service: str, wanted: str, deployed: str) -> str:
    """Return the warning for an image whose registry gave no digest."""
    if deployed != wanted:
        return KEPT_VERSION_WARNING.format(image=wanted, name=service)
    return NO_DIGEST_WARNING.format(image=wanted)


def is_about_build(warning: str, digests: Iterable[str]) -> bool:
    """Tell whether a warning only says that a built image comes from the store: that is no news."""
    return warning.endswith(tuple(f"store ({digest})" for digest in digests))


def deployment_request(
    console: Console,
    flags: Flags,
    stack: str,
    loaded: LoadedStack,
    conversion: Conversion,
    *,
    build: Callable[[], Mapping[str, str]] = dict,
) -> tuple[Body, dict[str, str]]:
    """Return the request, and by service the images for which a registry gave no digest.

    `build` is called when the files have proved valid, and returns the digests of built images.

    Raises:
        SwarmError: a file cannot be read or converted, or the stack is too large.
    """
    try:
        body, specs = objects_of(conversion, loaded.variables, read_content)
    except InvalidError as error:
        raise CommandError(error.message) from None
    specs = loaded.part.narrow(body, specs)
    body |= {"ComposeFiles": loaded.texts, "Prune": flags.is_on("prune")}
    if loaded.project:
        body["Project"] = loaded.project
    variables = loaded.variables
    if (
        (variables.found or variables.missing)
        and loaded.stored is not None
        and loaded.stored.answer
    ):
        body["Variables"] = sorted(variables.found)
    if substitutions := find_substitutions(loaded):
        body["Substitutions"] = substitutions
    built = build()
    body["Services"], unresolved = _services(console, flags, stack, specs, built)
    if not flags.has_any("pull", "resolve-image", "images-from"):
        _hold_images(stack, loaded, body["Services"], built)
    try:
        check_size(stack, body)
    except InvalidError as error:
        raise CommandError(error.message) from None
    return body, unresolved


def _hold_images(
    stack: str, loaded: LoadedStack, services: list[Body], built: Mapping[str, str]
) -> None:
    """Let services with data keep their images, unless the file asks for a pull."""
    for service in services:
        keys = loaded.manifest["services"][service["Spec"]["Name"].removeprefix(f"{stack}_")]
        if keys["image"] not in built and not asks_for_pull(keys):
            service["HoldImage"] = True


def _services(
    console: Console, flags: Flags, stack: str, specs: Mapping[str, Body], built: Mapping[str, str]
) -> tuple[list[Body], dict[str, str]]:
    """Pin images. A registry that is away must not replace the tasks of an unchanged service."""
    known: dict[str, Any] = {}
    if flags.text("resolve-image") == CHANGED:
        for service in console.engine.get("/services", stack_filter(stack)):
            known[service["Spec"]["Name"]] = service["Spec"]["Labels"].get(IMAGE_LABEL)
    answers, services, unresolved = RegistryAnswers(console), [], {}
    headers: dict[str, dict[str, str]] = {}
    for name, spec in specs.items():
        image = spec["TaskTemplate"]["ContainerSpec"]["Image"]
        if image in built:
            # By digest, since another build may move the name before the leader reads it.
            spec["TaskTemplate"]["ContainerSpec"]["Image"] = f"{store_name(image)}@{built[image]}"
            services.append({"Spec": spec, "RegistryAuth": "", "KeepImage": False})
            continue
        if image not in headers:
            headers[image] = registry_headers(flags, image)
        is_asked = is_resolved(flags, is_same_image=known.get(name) == spec["Labels"][IMAGE_LABEL])
        is_pinned = is_asked and pin(spec, image, headers[image], answers)
        if is_asked and not is_pinned:
            unresolved[name] = image
        auth = headers[image].get("X-Registry-Auth", "")
        # A digest in the file cannot have moved, but its platforms may be unknown this time.
        keeps_image = not is_pinned or "@" in image
        services.append({"Spec": spec, "RegistryAuth": auth, "KeepImage": keeps_image})
    return services, unresolved
