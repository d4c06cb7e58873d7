"""The changes that Swarm makes inside a database. As in `spec.py`, fields are only appended."""

from __future__ import annotations

from enum import StrEnum

from proto.ids import NodeID, ServiceID
from proto.objects.spec import Stored


class UpgradePhase(StrEnum):
    """How far the data of a database has come on its way to another major version."""

    PREPARING = "preparing"
    """The new version starts on an empty volume, while the old one serves."""
    LOADING = "loading"
    """The service's tasks are stopped, and the volume is unchanged."""
    SWITCHING = "switching"
    """The tasks are stopped, and only the node knows which content the volume has."""
    DONE = "done"
    FAILED = "failed"


class DatabaseUpgrade(Stored, frozen=True):
    """Brings PostgreSQL's data to the major version of a service's new image.

    Attributes:
        id, former_id: those of the helper services with the new and with the former version.
        stack: its other services wait with their updates.
        former_version: the version of the service's spec that has served until now.
        former_major, major: the versions of the data before and after; 0 until the switch.
        former_name: the volume in the trash that has the replaced content.
        is_return: whether that content comes back, instead of a dump being loaded.
        snapshot: has that content for a replicated volume, until its restore has begun.
        is_tidy: whether the node has removed the temporary volumes.
        digest: of the service's password before the upgrade, as in `PasswordChange`.
        delay: what keeps it from going on, such as the pull of an image.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    former_id: str = ""
    service_id: ServiceID = ServiceID("")
    stack: str = ""
    volume: str = ""
    node_id: NodeID = NodeID("")
    image: str = ""
    former_image: str = ""
    former_version: int = 0
    phase: UpgradePhase = UpgradePhase.PREPARING
    former_major: int = 0
    major: int = 0
    former_name: str = ""
    is_return: bool = False
    snapshot: str = ""
    is_tidy: bool = False
    ended_at: float = 0.0
    digest: str = ""
    delay: str = ""

    @property
    def is_open(self) -> bool:
        """Whether it is neither done nor has failed."""
        return self.phase not in {UpgradePhase.DONE, UpgradePhase.FAILED}

    @property
    def stops_tasks(self) -> bool:
        """Whether no task of the service may run."""
        return self.phase in {UpgradePhase.LOADING, UpgradePhase.SWITCHING}


class PasswordChange(Stored, frozen=True):
    """Gives PostgreSQL its service's password. `id` is the service's, or `NODE/VOLUME`.

    Attributes:
        service_id: "" after a restore, which concerns whichever service gets the volume.
        is_awaited: whether updates wait for it. Otherwise it is made once a task runs.
        spec_version, former_version: those of the specs with the new and the former password.
        digest: of the password at the time of the backup; if that is the same, nothing is done.
        error: why it was not made in time, or with `has_failed` not at all.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    service_id: ServiceID = ServiceID("")
    stack: str = ""
    is_awaited: bool = False
    spec_version: int = 0
    former_version: int = 0
    digest: str = ""
    error: str = ""
    has_failed: bool = False
