"""Stack variables, and what the cluster follows. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from collections.abc import Mapping
from typing import override

from proto.deployments.gitwire import INTERVAL_SECONDS, PREVIEW_SECONDS, PREVIEWS, RUNNING
from proto.deployments.outcomes import DeploymentOutcome, OnFailure, RolloutCause
from proto.objects.spec import Stored


class StackVariables(Stored, frozen=True):
    """The variables of a stack in one collection, or those for its previews; see `variables_id`."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    collection: str = "/"
    values: Mapping[str, str] = {}
    secrets: Mapping[str, str] = {}
    # The harm that was accepted with a change of them, and that the next deployment may do.
    accepted: tuple[str, ...] = ()
    # The secret ones whose values the cluster has made, and which a deployer may read.
    generated: tuple[str, ...] = ()

    @override
    def __repr__(self) -> str:
        """Hide the values."""
        return f"StackVariables({self.id!r})"


def variables_id(collection: str, stack: str, *, for_previews: bool = False) -> str:
    """Return the ID of a `StackVariables`."""
    return f"{collection} {stack}{' previews' if for_previews else ''}"


class SourceSpec(Stored, frozen=True):
    """What a stack follows. `proto.deployments.gitwire.FollowChange` describes the fields."""

    url: str = ""
    branch: str = ""
    tag: str = ""
    directory: str = ""
    files: tuple[str, ...] = ()
    interval_seconds: float = INTERVAL_SECONDS
    host: str = ""
    port: int = 0
    service: str = ""
    previews: str = ""
    preview_domain: str = ""
    previews_max: int = PREVIEWS
    preview_seconds: float = PREVIEW_SECONDS
    preview_alerts: bool = False
    compose: bool = False
    on_failure: OnFailure = OnFailure.REVERT
    report_status: bool = False


class GitCredentials(Stored, frozen=True):
    """The keys of one repository's address; `known_hosts` is in OpenSSH's format."""

    token: str = ""
    private_key: str = ""
    public_key: str = ""
    known_hosts: str = ""

    @override
    def __repr__(self) -> str:
        """Hide the keys."""
        return "GitCredentials()"


class StackSource(Stored, frozen=True):
    """A stack that follows a git repository. The ID is the stack's name.

    Attributes:
        account_id: the service account that deploys; `owns_account` if it was created for this.
        parent: for a preview, the stack whose repository and credentials it uses.
        assigns_hosts: whether the next deployment gets the hosts that nobody has.
        is_stopped: whether its services were removed by hand.
        ending_since: when the removal of a preview began; otherwise 0.
        wakes: counts the requests for a poll.
        pending: the cause of a deployment that is due even without a new commit.
        commit: the newest one for which a deployment was started, at `pushed_at`.
        retries: how often that was started again because it could not be fetched.
        deployed_commit: the newest one that was deployed, as `revision`, or has changed nothing.
        fingerprint: the hash of that deployment.
        images: the digests of its builds, by the hash of their inputs.
        error: why the last poll has failed, as all have since `failing_since`.
        expired: the branches whose previews were removed, with their commits at that time.
        waiting: the branches that have no preview because of the limit, or a taken name.
        accepted: the harm that a user has accepted for `commit`, until that is deployed.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: SourceSpec = SourceSpec()
    collection: str = "/"
    account_id: str = ""
    owns_account: bool = False
    credentials: GitCredentials = GitCredentials()
    webhook_secret: str = ""
    parent: str = ""
    assigns_hosts: bool = False
    is_stopped: bool = False
    ending_since: float = 0.0
    wakes: int = 0
    pending: str = ""
    commit: str = ""
    pushed_at: float = 0.0
    retries: int = 0
    deployed_commit: str = ""
    revision: int = 0
    fingerprint: str = ""
    images: Mapping[str, str] = {}
    error: str = ""
    failing_since: float = 0.0
    expired: Mapping[str, str] = {}
    waiting: tuple[str, ...] = ()
    accepted: tuple[str, ...] = ()

    @override
    def __repr__(self) -> str:
        """Hide the webhook's secret."""
        return f"StackSource({self.id!r})"


class RolloutFailure(Stored, frozen=True):
    """What is kept of a service that has failed its deployment. The lines stay on the node."""

    service: str
    service_id: str
    cause: RolloutCause
    message: str = ""
    task_id: str = ""
    node: str = ""
    task_error: str = ""
    exit_code: int | None = None
    is_rolled_back: bool = False


class Rollout(Stored, frozen=True):
    """What has become of a deployment since it was stored.

    Attributes:
        versions: the spec versions of the services to watch, by ID; empty after a later deployment.
        account_id: with whose rights the stack is rolled back; "" for an administrator's.
        returned_to, return_error: the revision of that rollback, or why there was none.
    """

    outcome: DeploymentOutcome = DeploymentOutcome.ROLLING_OUT
    started_at: float = 0.0
    ended_at: float = 0.0
    versions: Mapping[str, int] = {}
    failures: tuple[RolloutFailure, ...] = ()
    on_failure: OnFailure = OnFailure.PAUSE
    account_id: str = ""
    returned_to: int = 0
    return_error: str = ""


class GitDeployment(Stored, frozen=True):
    """One attempt to deploy a commit, or a client's deployment or rollback of a stack.

    Attributes:
        cause, state: words of `proto.deployments.gitwire`.
        log: the end of its output, compressed; `log_offset` characters came before that.
        warnings, removed_services, left_volumes, opened_ports: see `manager.git.results`.
        files, mounts: the compose files that were read, and what became of each mounted path.
        user, restores: who has asked for one that is not a commit's; the revision of a rollback.
        reported: the last status of the commit that the forge has taken, or has refused for good.
        report_error: why the last attempt to report one has failed.
        harms: the consequences for which the commit was refused, by their kinds.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    stack: str = ""
    number: int = 0
    commit: str = ""
    author: str = ""
    subject: str = ""
    cause: str = ""
    state: str = RUNNING
    error: str = ""
    revision: int = 0
    finished_at: float = 0.0
    log: bytes = b""
    log_offset: int = 0
    warnings: tuple[str, ...] = ()
    removed_services: tuple[str, ...] = ()
    left_volumes: tuple[str, ...] = ()
    opened_ports: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    mounts: tuple[str, ...] = ()
    rollout: Rollout | None = None
    user: str = ""
    restores: int = 0
    reported: str = ""
    report_error: str = ""
    harms: Mapping[str, str] = {}


class PolledTag(Stored, frozen=True):
    """What a registry has last said of a service's tag. The ID is that of the service.

    Attributes:
        image: the name and the tag.
        digest: the newest one that the service was given. None is given twice, so rollbacks stay.
        error: why the last poll or update has failed, as all have since `failing_since`.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    image: str = ""
    digest: str = ""
    error: str = ""
    failing_since: float = 0.0
