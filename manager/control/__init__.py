"""The control API: validated operations on the cluster's objects."""

from typing import TYPE_CHECKING

from manager.control.registry_auth import AuthSource
from manager.control.update_orders import UpdateOrder
from proto.late import LateName, export_late

# A worker never loads these.
if TYPE_CHECKING:
    import manager.control.advice
    import manager.control.control
    import manager.control.service_changes
    from manager.control.advice import warnings_about
    from manager.control.control import Control
    from manager.control.service_changes import ServiceStatus
else:
    manager = LateName("manager")

_LATE = (
    manager.control.advice.warnings_about,
    manager.control.control.Control,
    manager.control.service_changes.ServiceStatus,
)
if not TYPE_CHECKING:  # Otherwise mypy would accept any name from this package.
    __getattr__ = export_late(__name__, _LATE)

__all__ = ["AuthSource", "Control", "ServiceStatus", "UpdateOrder", "warnings_about"]
