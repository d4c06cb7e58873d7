"""A deployment as a client asks for it, and the checks that need no other object. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Protocol

import msgspec

from manager.control.specs.registry_auth import AuthSource
from manager.store import Transaction
from proto.deployments.generated import Recipe
from proto.deployments.stacks import Substitution, check_stack_name
from proto.errors import DeniedError, InvalidError
from proto.objects import FileSpec, NetworkSpec, RegistryAuth, ServiceSpec, StackProject
from proto.parsing.names import NAMESPACE_LABEL
from proto.services.consequences import Consent
from proto.text import printable
from proto.volumes.hostpaths import PathReports

PROBLEMS_SHOWN_MAX = 50


class WantedService(msgspec.Struct, frozen=True):
    """A service of a deployment.

    Attributes:
        spec: names its networks, secrets and configs by name.
        registry_auth: the credentials for its image, or that the stored ones stay.
        keeps_image: whether it keeps its digest if the compose file names the same image as before.
        is_unbuilt: whether its image is still to be built, so that a dry run does not check it.
        holds_image: whether `keeps_image` applies if the service has data.
        names_failure_action: whether its file says what follows a failed update.
    """

    spec: ServiceSpec
    registry_auth: RegistryAuth | AuthSource | None = AuthSource.SPEC
    keeps_image: bool = False
    is_unbuilt: bool = False
    holds_image: bool = False
    names_failure_action: bool = False


class Deployment(msgspec.Struct, frozen=True, kw_only=True):
    """All objects that a stack shall have.

    Attributes:
        external_networks: the names of networks that have to exist already.
        deferred: the other services of its files, which stay as they are.
        compose_files: the texts by their names, which the revision keeps.
        prunes: whether all other services of the stack are removed.
        orphans: those that are removed in any case.
        restores: the number of the revision that this is made from; 0 if it is no rollback. Its
            specs were accepted once, so they are not validated again, and jobs do not run again.
        warnings: what is to be said to the user in any case.
        variables: the names of the variables for which the compose files had values.
        secret_variables: the stack's secret variables, by the names of the secrets that get them.
        recipes: how to make secret variables that it lacks; `generated` names those that were.
        skips_one_offs: whether migrations count as done, as they do for a revision that has worked.
        project: None if the files were read with the meaning of `docker stack`.
        is_confirmed: whether it may change a stack of the other meaning, or of another project.
        replaced_binds: the paths of nodes that such a change may give up.
        paths: what the nodes have at the absolute paths of a project; None if they were not asked.
        substitutions: the variables that do not get their stored or last values.
        uploads: the volumes that the client fills before it.
    """

    stack: str
    networks: tuple[NetworkSpec, ...] = ()
    external_networks: tuple[str, ...] = ()
    secrets: tuple[FileSpec, ...] = ()
    configs: tuple[FileSpec, ...] = ()
    services: tuple[WantedService, ...] = ()
    deferred: tuple[ServiceSpec, ...] = ()
    compose_files: Mapping[str, str] = {}
    prunes: bool = False
    restores: int = 0
    warnings: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()
    secret_variables: Mapping[str, str] = {}
    recipes: Mapping[str, Recipe] = {}
    generated: tuple[str, ...] = ()
    skips_one_offs: bool = False
    project: StackProject | None = None
    is_confirmed: bool = False
    replaced_binds: tuple[str, ...] = ()
    consent: Consent = Consent()
    paths: PathReports | None = None
    substitutions: Mapping[str, Substitution] = {}
    uploads: tuple[str, ...] = ()
    orphans: tuple[str, ...] = ()

    def removes(self, service: str) -> bool:
        """Tell whether a service of the stack is removed, if the deployment does not have it."""
        is_deferred = any(spec.name == service for spec in self.deferred)
        return (self.prunes or service in self.orphans) and not is_deferred

    def list_specs(self) -> list[ServiceSpec]:
        """Return all services of its files."""
        return [*self.deferred, *(wanted.spec for wanted in self.services)]


class Steps(Protocol):
    """What happens in the transaction of a deployment besides its changes."""

    def admit(self, tx: Transaction, deployment: Deployment) -> str:
        """Check it before anything is changed, and return the description of its revision."""

    def record(self, tx: Transaction, revision: int) -> None:
        """Note that it was applied, and which revision is the newest."""


def check_deployment(deployment: Deployment) -> None:
    """Reject a deployment that has an object twice, or one with another stack's label.

    Raises:
        InvalidError: the message has all problems.
    """
    check_stack_name(deployment.stack)
    refuse(deployment.stack, list(_problems(deployment)))


def _problems(deployment: Deployment) -> Iterator[str]:
    kinds: dict[str, tuple[NetworkSpec | FileSpec | ServiceSpec, ...]] = {
        "network": deployment.networks,
        "secret": deployment.secrets,
        "config": deployment.configs,
        "service": tuple(wanted.spec for wanted in deployment.services),
    }
    for noun, specs in kinds.items():
        names = Counter(spec.name if noun == "network" else spec.name.lower() for spec in specs)
        for name in sorted(name for name, count in names.items() if count > 1):
            yield f"{noun} {printable(name, 100)} is defined more than once, in different ways"
        for spec in specs:
            if spec.labels.get(NAMESPACE_LABEL) != deployment.stack:
                yield (
                    f"{noun} {printable(spec.name, 100)} needs the label "
                    f"{NAMESPACE_LABEL}={deployment.stack}"
                )


def refuse(stack: str, problems: list[str], *, is_denied: bool = False) -> None:
    """Raise one error for all problems of a deployment, if it has any.

    Raises:
        InvalidError: with a line for each problem.
        DeniedError: the same, if one of them is a missing permission.
    """
    if not problems:
        return
    lines = problems[:PROBLEMS_SHOWN_MAX]
    if len(problems) > len(lines):
        lines.append(f"and {len(problems) - len(lines)} more problems")
    error = DeniedError if is_denied else InvalidError
    raise error("\n  ".join([f"stack {stack} was not changed:", *lines]))
