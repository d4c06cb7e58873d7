"""The control API: validated operations on the cluster's objects."""

from typing import TYPE_CHECKING

from manager.control.services.update_commands import UpdateOrder
from manager.control.specs.registry_auth import AuthSource
from proto.late import LateName, export_late

# A worker never loads these.
if TYPE_CHECKING:
    import manager.control.control
    import manager.control.specs.advice
    import manager.control.specs.service_changes
    from manager.control.control import Control
    from manager.control.specs.advice import warnings_about
    from manager.control.specs.service_changes import ServiceStatus
else:
    manager = LateName("manager")

_LATE = (
    manager.control.specs.advice.warnings_about,
    manager.control.control.Control,
    manager.control.specs.service_changes.ServiceStatus,
)
if not TYPE_CHECKING:  # Otherwise mypy would accept any name from this package.
    __getattr__ = export_late(__name__, _LATE)

__all__ = ["AuthSource", "Control", "ServiceStatus", "UpdateOrder", "warnings_about"]
