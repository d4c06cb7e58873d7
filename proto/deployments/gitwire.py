"""The JSON and the limits of stack variables and of stacks that follow git. Pure.

Times are in RFC 3339, and "" if there is none.
"""

from __future__ import annotations

from typing import Any, Literal, override

import msgspec

from proto.deployments.outcomes import DeploymentOutcome, OnFailure, RolloutCause
from proto.deployments.projects import WireStoredProject

SOURCES_PATH = "/git/v1/stacks"
WEBHOOK_PATH = "/.well-known/swarm/git/"
"""With a stack's name, the path of its webhook: on the API port, and on each host of the proxy."""
WEBHOOK_PATTERN = WEBHOOK_PATH.replace(".", "[.]") + "[A-Za-z0-9][A-Za-z0-9_.-]*/?"
SIGNATURE_HEADERS = (
    "X-Hub-Signature-256",
    "X-Gitea-Signature",
    "X-Gitlab-Token",
    "X-Hub-Signature",
)
WEBHOOK_BYTES_MAX = 2 * 1024 * 1024
HOST_VARIABLE = "STACK_HOST"
REVIEW_PATH = "/stacks/v1/{name}/review"
READING_SECONDS_MAX = 120.0
"""The time to fetch and read a repository for a review."""

INTERVAL_SECONDS, INTERVAL_SECONDS_MIN, INTERVAL_SECONDS_MAX = 60.0, 1.0, 86_400.0
PREVIEWS, PREVIEWS_MAX = 5, 50
PREVIEW_SECONDS, PREVIEW_SECONDS_MAX = 7 * 86_400.0, 365 * 86_400.0

RUNNING, DEPLOYED, UNCHANGED = "running", "deployed", "unchanged"
FAILED, CANCELLED = "failed", "cancelled"
"""The states of a deployment."""
PUSH, RETRY, FOLLOW, REDEPLOY = "push", "retry", "follow", "redeploy"
"""Its causes. The last two are a user's, and deploy even what has not changed."""
FORCE = "force"
"""The cause of a `REDEPLOY` that accepts a missing compose file or variable, or a new meaning."""
DISPLACED = "displaced"
"""The cause of the entry that says why a preview was stopped for production."""


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class WireVariable(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A variable. No list has the value of a secret one."""

    name: str
    value: str = ""
    secret: bool = False

    @override
    def __repr__(self) -> str:
        """Hide the value."""
        return "WireVariable()"


class VariablesChange(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Variables to set, and the names of those to remove."""

    set: list[WireVariable] = []
    remove: list[str] = []


class WireVariables(_Wire, frozen=True, kw_only=True):
    """The variables of a stack. `LastUsed` names those for which its last deployment had values.

    `Generated` names the secret ones that a deployer can read.
    `RefusesHarm` is always true: it tells clients of 0.4 to name their `Substitutions`.
    """

    collection: str
    variables: list[WireVariable]
    last_used: list[str]
    refuses_harm: bool = True
    generated: tuple[str, ...] = ()


class FollowChange(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a stack follows; a field that is absent stays as it is.

    Without `Branch` and `Tag` it is the default branch. `Files` are compose files in `Directory`.
    If these have no route, `Host` is routed to `Port` of `Service`. `Previews` is a pattern of
    branches, whose stacks get hosts below `PreviewDomain`, and expire `PreviewSeconds` after their
    last commit. `Account` names a service account; by default one is created. Previews raise alerts
    only with `PreviewAlerts`. `Compose` gives the stack Compose's meaning. With `ReportStatus`,
    commits get a status at their forge, which takes a `Token`, also beside an SSH address.
    """

    url: str | None = msgspec.field(default=None, name="URL")
    branch: str | None = None
    tag: str | None = None
    directory: str | None = None
    files: tuple[str, ...] | None = None
    interval_seconds: float | None = None
    token: str | None = None
    known_hosts: str | None = None
    account: str | None = None
    host: str | None = None
    port: int | None = None
    service: str | None = None
    previews: str | None = None
    preview_domain: str | None = None
    previews_max: int | None = None
    preview_seconds: float | None = None
    preview_alerts: bool | None = None
    compose: bool | None = None
    on_failure: OnFailure | None = None
    report_status: bool | None = None

    @override
    def __repr__(self) -> str:
        """Hide the token."""
        return "FollowChange()"


class WireRolloutFailure(_Wire, frozen=True, kw_only=True):
    """A service that has failed a deployment; `RolledBack` if it has got its old version back.

    `TaskError` is only for those who may read its logs, which have the task's last lines.
    """

    service: str
    service_id: str = msgspec.field(name="ServiceID")
    cause: RolloutCause
    message: str
    task_id: str = msgspec.field(name="TaskID")
    node: str
    task_error: str
    exit_code: int | None
    rolled_back: bool


class FailedBuild(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Why a client's deployment has ended before it was sent."""

    error: str


class WireGitDeployment(_Wire, frozen=True, kw_only=True):
    """A deployment of a commit, or with the `Cause` `deploy` or `rollback` that of a `User`.

    `State` and `FinishedAt` say whether and when it was stored: `running`, `deployed`, `unchanged`,
    `failed` or `cancelled`. `Outcome` and `EndedAt` include its rollout. `ReturnedTo` is the
    revision to which its failure has taken the stack; with `IsReturning`, that is still to come.
    `LeftVolumes` are those that the stack no longer mounts; they keep their data. `Files` are the
    compose files that were read, and `Mounts` says what became of each mounted path.
    `Harms` has the reasons for refusing a commit, by the words that `redeploy` accepts.
    """

    id: int = msgspec.field(name="ID")
    commit: str
    author: str
    subject: str
    cause: str
    state: str
    error: str
    revision: int
    rollout_failed: bool
    started_at: str
    finished_at: str
    warnings: tuple[str, ...] = ()
    removed_services: tuple[str, ...] = ()
    left_volumes: tuple[str, ...] = ()
    opened_ports: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    mounts: tuple[str, ...] = ()
    outcome: DeploymentOutcome = DeploymentOutcome.SUCCEEDED
    ended_at: str = ""
    user: str = ""
    restores: int = 0
    is_live: bool = False
    failures: tuple[WireRolloutFailure, ...] = ()
    is_returning: bool = False
    returned_to: int = 0
    return_error: str = ""
    harms: dict[str, str] = {}


class WireGitLog(WireGitDeployment, frozen=True, kw_only=True):
    """A deployment with the end of its log, before which came `LogOffset` characters."""

    log: str
    log_offset: int


class WirePreview(_Wire, frozen=True, kw_only=True):
    """A preview. `State` is that of its last deployment, or `removing`."""

    stack: str
    branch: str
    host: str
    expires_at: str
    state: str


class WireSource(_Wire, frozen=True, kw_only=True):
    """A stack that follows git: `following`, `stopped`, `removing` or `awaiting-takeover`.

    `Pending` means that a requested deployment waits for the next poll, and `Error` why the last
    poll has failed. `Drift` has the changes since `Revision`, which has `Commit`.
    `DriftCause` says if a failed rollout or a user's rollback has made them.
    `ReportError` says why the forge lacks the status of the newest commit.
    """

    stack: str
    collection: str
    account: str
    url: str = msgspec.field(name="URL")
    branch: str
    tag: str
    directory: str
    files: tuple[str, ...]
    interval_seconds: float
    host: str
    port: int
    service: str
    has_token: bool
    deploy_key: str
    host_keys: list[str]
    webhook_url: str = msgspec.field(name="WebhookURL")
    webhook_secret: str = ""
    state: str
    pending: bool
    error: str
    failing_since: str
    commit: str
    revision: int
    last_deployment: WireGitDeployment | None
    has_drift: bool = False
    drift_cause: Literal["", "failure", "rollback"] = ""
    drift: list[dict[str, Any]] = []
    previews: str
    preview_domain: str
    previews_max: int
    preview_seconds: float
    preview_alerts: bool = False
    compose: bool = False
    on_failure: OnFailure = OnFailure.REVERT
    report_status: bool = False
    report_error: str = ""
    live_revision: int = 0
    live_commit: str = ""
    preview_stacks: list[WirePreview]
    waiting_branches: tuple[str, ...]
    parent: str
    warnings: list[str] = []


class ReviewRequest(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What a stack would follow, and the variables that would be set before."""

    source: FollowChange
    variables: list[WireVariable] = []


class WireReviewedService(_Wire, frozen=True, kw_only=True):
    """A service of a repository. It has no `Image` if it is built."""

    name: str
    image: str
    ports: list[str]
    routes: list[str]


class WireNeededVariable(_Wire, frozen=True, kw_only=True):
    """A variable without a value. It is `Required` if a file uses it without a default."""

    name: str
    required: bool
    example: str


class WireReview(_Wire, frozen=True, kw_only=True):
    """What following a repository would deploy. `Commit` is "" if it cannot be fetched.

    `Files` are the compose files that would be merged, and `Candidates` all in the directory.
    `DevelopmentFiles` are those of `Files` whose names suggest settings for development.
    """

    commit: str = ""
    subject: str = ""
    deploy_key: str = ""
    host_keys: list[str] = []
    files: list[str] = []
    candidates: list[str] = []
    development_files: list[str] = []
    services: list[WireReviewedService] = []
    variables: list[WireNeededVariable] = []
    mounts: list[str] = []
    problems: list[str] = []
    warnings: list[str] = []


class ReviewFacts(msgspec.Struct, frozen=True):
    """What a review knows of the cluster, since its process has no API socket."""

    project: WireStoredProject = WireStoredProject()
    allowed: tuple[str, ...] = ()


class CommitResult(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The hash of a commit's deployment, and the digests of its builds by their inputs' hashes."""

    fingerprint: str = ""
    images: dict[str, str] = {}


class CommitJob(msgspec.Struct, frozen=True, kw_only=True):
    """What the leader gives the process that deploys a checkout, or removes a preview.

    Attributes:
        root: the absolute path of the checkout; "" removes the stack.
        adds_route: whether `host` is routed if the files have no route.
        production_hosts: for a preview, those of its parent, the main one first.
        last: the result of the last deployment; empty if everything is to be deployed again.
        last_files: the compose files from which the stack was deployed, by name.
        last_variables: the names of the variables that had values then.
        is_forced: whether the commit is deployed even if it lacks those.
        is_confirmed: whether it takes the stack over. Only a switch to Compose mode is asked about,
            since a user has named both the stack and the repository.
        accepted: the harm that it may do.
        origin: the project's, if the stack has Compose's meaning; otherwise "".
        review: with it, the checkout is only described.
    """

    stack: str
    collection: str
    socket: str
    root: str = ""
    directory: str = ""
    files: tuple[str, ...] = ()
    host: str = ""
    adds_route: bool = False
    port: int = 0
    service: str = ""
    values: dict[str, str] = {}
    secrets: dict[str, str] = {}
    is_preview: bool = False
    production_hosts: tuple[str, ...] = ()
    last: CommitResult = CommitResult()
    last_files: dict[str, str] = {}
    last_variables: tuple[str, ...] = ()
    is_forced: bool = False
    is_confirmed: bool = False
    accepted: tuple[str, ...] = ()
    origin: str = ""
    review: ReviewFacts | None = None

    @override
    def __repr__(self) -> str:
        """Hide the variables."""
        return f"CommitJob({self.stack!r})"


class JobOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """What that process answers: an error, or the result if there was nothing to deploy.

    Attributes:
        trial: after a review, the request for a dry run, if the files amount to one.
        is_temporary: whether the error says nothing about the commit, which is then tried again.
        harms: the consequences for which the leader has refused the commit, by their kinds.
    """

    error: str = ""
    unchanged: CommitResult | None = None
    warnings: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    mounts: tuple[str, ...] = ()
    review: WireReview | None = None
    trial: dict[str, Any] | None = None
    is_temporary: bool = False
    harms: dict[str, str] = {}
