"""Completes and validates the spec that a deployment gives a service. Pure."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from manager.control.deployments.request import WantedService
from manager.control.specs.unsupported import refuse_unsupported
from manager.control.specs.validation import check_service_spec
from manager.store import View
from proto.deployments.stacks import IMAGE_LABEL
from proto.errors import InvalidError, SwarmError
from proto.ids import ConfigID, SecretID
from proto.objects import File, ReplicatedMode, ServiceSpec
from proto.services.autoscaling import scaling_rule
from proto.services.choices import is_stopped

replace = msgspec.structs.replace


def merged_spec(wanted: WantedService, former: ServiceSpec | None) -> ServiceSpec:
    """Return the wanted spec with what a service keeps through deployments.

    That is the count of forced updates, the replicas of an autoscaled service, and on request the
    digest of its image.

    Raises:
        InvalidError: the autoscaling rule is invalid.
    """
    spec = wanted.spec
    rule = None if is_stopped(spec.labels) else scaling_rule(spec.labels)
    mode = (former or spec).mode
    if rule and isinstance(spec.mode, ReplicatedMode) and isinstance(mode, ReplicatedMode):
        spec = replace(spec, mode=ReplicatedMode(replicas=rule.within(mode.replicas)))
    if former is None:
        return spec
    task = replace(spec.task, force_update=former.task.force_update)
    image = spec.labels.get(IMAGE_LABEL)
    if wanted.keeps_image and image and image == former.labels.get(IMAGE_LABEL):
        platforms = task.placement.platforms or former.task.placement.platforms
        task = replace(
            task,
            container=replace(task.container, image=former.task.container.image),
            placement=replace(task.placement, platforms=platforms),
        )
    return replace(spec, task=task)


def with_files(view: View, spec: ServiceSpec, contents: Mapping[str, int]) -> ServiceSpec:
    """Return a spec with the IDs of the secrets and configs that it names.

    Args:
        view: the state of the cluster, with the deployment's files.
        spec: the spec.
        contents: the contents of the files that the deployment defines, by ID. A reference to
            another file keeps the content that the service has.

    Raises:
        InvalidError: one of them does not exist.
    """
    container = spec.task.container
    if not container.secrets and not container.configs:
        return spec
    secrets, configs = [], []
    for secret in container.secrets:
        row = _named(
            [row for row in view.secrets.find("name", secret.secret_name) if view.shows(row)],
            "secret",
            secret.secret_name,
        )
        version = secret.version or contents.get(row.id, 0)
        secrets.append(replace(secret, secret_id=SecretID(row.id), version=version))
    for config in container.configs:
        row = _named(
            [row for row in view.configs.find("name", config.config_name) if view.shows(row)],
            "config",
            config.config_name,
        )
        version = config.version or contents.get(row.id, 0)
        configs.append(replace(config, config_id=ConfigID(row.id), version=version))
    container = replace(container, secrets=tuple(secrets), configs=tuple(configs))
    return replace(spec, task=replace(spec.task, container=container))


def _named(rows: list[File], noun: str, name: str) -> File:
    if not rows:
        raise InvalidError(f"{noun} not found: {name}: create it with `swarm {noun} create` first")
    return rows[0]


class SpecChecks:
    """Validates the services of one deployment, and remembers the results.

    Validation is most of a deployment's work. It is done before the transaction, between turns of
    the event loop, and again within it only for a service that has changed meanwhile.
    """

    def __init__(self) -> None:
        """Begin without results."""
        self._known: dict[str, tuple[ServiceSpec | None, str]] = {}

    def problem(self, wanted: WantedService, former: ServiceSpec | None) -> str:
        """Return why a service cannot have a spec; "" if it can."""
        known = self._known.get(wanted.spec.name)
        if known is None or known[0] is not former:
            known = self._known[wanted.spec.name] = former, _problem(wanted, former)
        return known[1]


def _problem(wanted: WantedService, former: ServiceSpec | None) -> str:
    try:
        spec = merged_spec(wanted, former)
        check_service_spec(spec, former)
        refuse_unsupported(spec)
    except SwarmError as error:
        return error.message
    return ""
