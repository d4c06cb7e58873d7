"""`swarm service create` and `swarm service update`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from cli.collectionflag import with_collection
from cli.commands import common
from cli.commands.services import flags as service_flags
from cli.commands.services.service import fetch, order_update, put_service, roll_back, wait_for
from cli.connection.transport import filters, quoted
from cli.consent import list_accepted, post_change, with_consent
from cli.errors import CommandError, DaemonError
from cli.parsing.flags import Flags
from cli.parsing.values import merged_environment, read_env_file
from cli.program import Console, Spec
from cli.specs.servicespec import References, at, create_spec
from cli.specs.serviceupdate import NOT_AN_UPDATE, PROGRESS, update_spec
from proto.errors import InvalidError, UnavailableError
from proto.images.references import has_host, parse_reference, with_tag
from proto.services.consequences import Harm

NO_DIGEST_WARNING = """\
image {image} could not be accessed on a registry to record
its digest. Each node will access {image} independently,
possibly leading to different nodes running different
versions of the image.
"""
LOCAL_DIFFERS_WARNING = (
    "WARNING: this node's image {image} is not the one in the cluster's image store, which is "
    "used. To deploy the local one, run: swarm image publish {image}"
)


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    image = with_tag(arguments[0])
    from_files = merged_environment(*map(read_env_file, flags.many("env-file")))
    references = _references(console, flags, ())
    spec = create_spec(flags, image, arguments[1:], references, from_files)
    headers = registry_headers(flags, image)
    is_pinned = flags.is_on("no-resolve-image") or pin(
        spec, image, headers, RegistryAnswers(console)
    )
    answer = post_change(console, "/services/create", spec, headers=headers)
    if not is_pinned:
        console.warn(NO_DIGEST_WARNING.format(image=image))
    common.print_warnings(console, answer)
    console.line(answer["ID"])
    if not flags.is_on("detach"):
        wait_for(console, answer["ID"], quiet=flags.is_on("quiet"))
        _print_addresses(console, flags, answer["ID"])


def _print_addresses(console: Console, flags: Flags, service_id: str) -> None:
    if flags.has_any("route", "route-add") and not flags.is_on("quiet"):
        from cli.commands.services.route import print_addresses  # noqa: PLC0415 -- only with routes

        print_addresses(console, {service_id})


def _update(
    console: Console, flags: Flags, arguments: list[str], *, is_restart: bool = False
) -> None:
    reference = arguments[0]
    orders = [name for name in ("rollback", *PROGRESS) if flags.is_on(name)]
    if flags.is_on("back") and orders != ["cancel"]:
        raise CommandError("--back can only be used with --cancel")
    if orders:
        if set(flags) - NOT_AN_UPDATE or len(orders) > 1:
            raise CommandError(f"other flags may not be combined with --{orders[0]}")
        if flags.is_on("back"):
            _refuse_without_update(fetch(console, reference))
        if orders == ["rollback"] or flags.is_on("back"):
            roll_back(console, flags, reference)
        else:
            order_update(console, flags, reference, orders[0])
        return
    service = fetch(console, reference)
    if "image" in flags:
        flags["image"] = with_tag(flags["image"])
    references = _references(console, flags, flags.many("network-rm"))
    if "route-add" in flags and Harm.OPEN_ROUTE not in list_accepted(flags):
        flags = _keep_protections(console, service["Spec"], flags)
    spec = update_spec(service["Spec"], flags, references)
    image = at(spec, "TaskTemplate", "ContainerSpec").get("Image", "")
    headers = registry_headers(flags, image)
    needs_pin = "image" in flags and not flags.is_on("no-resolve-image")
    is_pinned = not needs_pin or pin(spec, image, headers, RegistryAnswers(console))
    source = {} if headers else {"registryAuthFrom": "spec"}
    answer = put_service(console, service, spec, query=source, headers=headers)
    if not is_pinned:
        console.warn(NO_DIGEST_WARNING.format(image=image))
    common.print_warnings(console, answer)
    console.line(reference)
    if not flags.is_on("detach"):
        wait_for(console, reference, quiet=flags.is_on("quiet"), is_new_version=not is_restart)
        _refuse_rolled_back(console, service)
        _print_addresses(console, flags, service["ID"])


def _refuse_rolled_back(console: Console, before: Any) -> None:
    earlier, status = (
        service.get("UpdateStatus") or {} for service in (before, fetch(console, before["ID"]))
    )
    is_new = status.get("StartedAt") != earlier.get("StartedAt")
    if is_new and status.get("State", "").startswith("rollback"):
        name = before["Spec"]["Name"]
        raise CommandError(
            f"the update of service {name} has failed, and was rolled back: see swarm service ps "
            f"{name}"
        )


def _keep_protections(console: Console, spec: Any, flags: Flags) -> Flags:
    """Give each route of --route-add the login and the allow list of the one that it replaces."""
    from proto.routing.protections import keep_protections  # noqa: PLC0415 -- only with routes

    kept = keep_protections(spec.get("Labels") or {}, flags.many("route-add"))
    for text, words in kept.items():
        if words:
            console.warn(
                f"route {text.partition(',')[0]} keeps {', '.join(words)}: to remove that, add "
                f"--accept {Harm.OPEN_ROUTE}"
            )
    return Flags({**flags, "route-add": [",".join([text, *words]) for text, words in kept.items()]})


def _refuse_without_update(service: Any) -> None:
    """Refuse to take back an update that has ended, or to undo the rollback of a bad version."""
    if (service.get("UpdateStatus") or {}).get("State") not in {"updating", "paused"}:
        name = service["Spec"]["Name"]
        raise CommandError(
            f"service {name} has no update to revert: to restore its previous version, use swarm "
            f"service rollback {name}"
        )


def _restart(console: Console, flags: Flags, arguments: list[str]) -> None:
    forced = Flags(flags, force=True)
    common.each(arguments, lambda name: _update(console, forced, [name], is_restart=True))


def registry_headers(flags: Flags, image: str) -> dict[str, str]:
    """Return the header with the credentials for an image's registry, if they are to be sent."""
    if not flags.is_on("with-registry-auth"):
        return {}
    from cli.connection.registry import auth_header  # noqa: PLC0415 -- only with the flag

    return {"X-Registry-Auth": auth_header(parse_reference(image))}


class RegistryAnswers:
    """What registries say of images, each asked once, since one that is away takes seconds."""

    def __init__(self, console: Console) -> None:
        """Ask the registries through the daemon."""
        self._console = console
        self._found: dict[str, Any] = {}
        self._absent: set[str] = set()

    def of(self, image: str, headers: dict[str, str]) -> Any:
        """Return the answer about an image; None if its registry has none, or is away."""
        domain = parse_reference(image).domain
        # The cluster's store may have a name without a registry, even if Docker Hub is away.
        if image not in self._found and (domain not in self._absent or not has_host(image)):
            path = f"/distribution/{quoted(image)}/json"
            try:
                self._found[image] = self._console.engine.call("GET", path, {}, headers=headers)
            except DaemonError as error:
                self._found[image] = None
                if error.status == UnavailableError.http_status:
                    self._absent.add(domain)
            if (self._found[image] or {}).get("LocalImageDiffers"):
                self._console.warn(LOCAL_DIFFERS_WARNING.format(image=image))
        return self._found.get(image)


def pin(spec: Any, image: str, headers: dict[str, str], answers: RegistryAnswers) -> bool:
    """Add the image's digest and platforms to the spec, if its registry tells them.

    Returns:
        Whether the spec has a digest now, or an image that the manager will refuse anyway.
    """
    try:
        reference = parse_reference(image)
    except InvalidError:
        return True
    found = answers.of(image, headers)
    try:
        digest = found["Descriptor"]["digest"]
    except KeyError, TypeError:
        return bool(reference.digest)
    if not reference.digest:
        container = at(spec, "TaskTemplate", "ContainerSpec")
        container["Image"] = reference._replace(digest=digest).familiar
    platforms = [
        {"Architecture": platform.get("architecture", ""), "OS": platform.get("os", "")}
        for platform in found.get("Platforms") or []
    ]
    if platforms:
        at(spec, "TaskTemplate", "Placement")["Platforms"] = platforms
    return True


def _references(console: Console, flags: Flags, removed: Iterable[str]) -> References:
    """Return the IDs of the networks, secrets and configs in the flags."""
    attached = [*flags.many("network"), *flags.many("network-add")]
    networks = dict.fromkeys([*(network.target for network in attached), *removed])
    return References(
        {
            name: console.engine.get(f"/networks/{quoted(name)}", {"scope": "swarm"})["Id"]
            for name in networks
        },
        _identifiers(console, "/secrets", [*flags.many("secret"), *flags.many("secret-add")]),
        _identifiers(console, "/configs", [*flags.many("config"), *flags.many("config-add")]),
    )


def _identifiers(console: Console, path: str, references: list[Any]) -> dict[str, str]:
    if not references:
        return {}
    names = dict.fromkeys(reference.source for reference in references)
    found = console.engine.get(path, {"filters": filters({"name": list(names)})})
    return {item["Spec"]["Name"]: item["ID"] for item in found}


CREATE = with_collection(
    with_consent(
        Spec(
            _create,
            service_flags.CREATE,
            "[OPTIONS] IMAGE [COMMAND] [ARG...]",
            least=1,
            most=None,
            interspersed=False,
        )
    )
)
UPDATE = with_collection(
    with_consent(Spec(_update, service_flags.UPDATE, "[OPTIONS] SERVICE", least=1, most=1))
)
RESTART = with_consent(
    Spec(
        _restart,
        (common.DETACH, common.QUIET_PROGRESS),
        "[OPTIONS] SERVICE [SERVICE...]",
        least=1,
        most=None,
    )
)
