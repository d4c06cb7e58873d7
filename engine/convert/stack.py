"""The JSON of the routes /stacks/v1. Specs are as in Docker's API. Pure."""

from __future__ import annotations

from typing import Any, Literal, override

import msgspec

from proto.deployments.generated import Recipe
from proto.deployments.gitwire import CommitResult
from proto.deployments.projects import WireProject
from proto.deployments.stacks import Substitution
from proto.services.consequencewire import WireConsequence
from proto.volumes.uploads import WireUploadGroup

Spec = dict[str, Any]


class WireService(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """A service of a deployment. Its spec names networks, secrets and configs by name.

    `RegistryAuth` is a value of the header X-Registry-Auth; without it the stored credentials stay.
    With `KeepImage` a service keeps its digest if its label com.docker.stack.image is unchanged.
    With `HoldImage` it does so only if it has data, and outside a project only for a database.
    In a dry run, image policies skip a service that is `Unbuilt`.
    """

    spec: Spec
    registry_auth: str = ""
    keep_image: bool = False
    unbuilt: bool = False
    hold_image: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the credentials."""
        return "WireService(hidden)"


class WireDeployment(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """A whole stack. Each spec needs the label com.docker.stack.namespace with the stack's name.

    `Variables` names those for which the files had values. `SecretVariables` maps the names of
    secrets to the stack's secret variables, whose values become their data. `Commit` counts only
    in the cluster's own deployments from git. `Substitutions` names the variables that do not get
    their stored or last values. `Uploads` names the volumes that the client fills: a dry run says
    where, and a deployment is refused unless its tasks get their data. `Deferred` has the specs of
    the files' other services, which are neither deployed nor removed. `Generate` has the recipes of
    secret variables that are made if the stack lacks them.
    """

    networks: list[Spec] = []
    external_networks: list[str] = []
    secrets: list[Spec] = []
    configs: list[Spec] = []
    services: list[WireService] = []
    compose_files: dict[str, str] = {}
    prune: bool = False
    variables: list[str] = []
    secret_variables: dict[str, str] = {}
    commit: CommitResult | None = None
    project: WireProject | None = None
    substitutions: dict[str, Substitution] = {}
    uploads: list[str] = []
    deferred: list[Spec] = []
    generate: dict[str, Recipe] = {}

    @override
    def __repr__(self) -> str:
        """Hide the secrets."""
        return "WireDeployment(hidden)"


class WireRollback(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    """Values of the header X-Registry-Auth, by the names of the services that get them."""

    registry_auths: dict[str, str] = {}

    @override
    def __repr__(self) -> str:
        """Hide the credentials."""
        return "WireRollback(hidden)"


class WireChange(msgspec.Struct, frozen=True, rename="pascal", omit_defaults=True):
    """A change of one object. The action `run` is that of an unchanged job which runs again.

    `Details` has a line for each changed compose key, and for a config its changed lines.
    `NewContents` names the secrets and configs of a service whose contents change.
    """

    kind: Literal["network", "secret", "config", "service"]
    name: str
    action: Literal["create", "update", "remove", "run"]
    replaces_tasks: bool = False
    new_contents: list[str] = []
    details: list[str] = []


class WireDeployed(msgspec.Struct, frozen=True, rename="pascal"):
    """A service of a deployment, with the start of the last update that it had before.

    With `IsSettled` it is unchanged, and its tasks have outlived their monitoring time.
    """

    name: str
    id: str = msgspec.field(name="ID")
    image: str
    earlier_update: str
    is_settled: bool = False


class WirePlan(msgspec.Struct, frozen=True, rename="pascal"):
    """What a deployment has changed, or in a dry run would change.

    `Revision` is the stack's newest afterwards, and `Restores` the one that a rollback returns to.
    `Question` says why it needs `Project.Confirmed`, if it does. A dry run with `ask=1` is not
    refused for harm, but lists in `Consequences` what the deployment has to accept. Its `Uploads`
    are those that have no data yet. `Deployment` is the number of its record; 0 without one.
    `AppliedAt` is the leader's time.
    """

    revision: int
    restores: int
    changes: list[WireChange]
    services: list[WireDeployed]
    warnings: list[str]
    question: str = ""
    consequences: list[WireConsequence] = []
    uploads: list[WireUploadGroup] = []
    deployment: int = 0
    applied_at: str = ""


class WireDifference(msgspec.Struct, frozen=True, rename="pascal"):
    """The changes from a revision to the present state of its stack."""

    revision: int
    changes: list[WireChange]


class WireRevision(msgspec.Struct, frozen=True, rename="pascal"):
    """A revision in a stack's history. It has `Failed` if an update was rolled back or paused."""

    revision: int
    created_at: str
    user: str
    description: str
    summary: str
    service_count: int
    failed: bool


class WireRevisionDetails(WireRevision, frozen=True, rename="pascal"):
    """A revision with its compose files and specs; contents of secrets and configs are left out."""

    compose_files: dict[str, str]
    networks: list[Spec]
    secrets: list[Spec]
    configs: list[Spec]
    services: list[Spec]
