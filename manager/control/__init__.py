"""The control API: validated operations on the cluster's objects."""

from typing import TYPE_CHECKING

from manager.control.advice import warnings_about
from manager.control.registry_auth import AuthSource
from manager.control.update_orders import UpdateOrder
from proto.lazy import lazy_exports

# A worker never loads these.
if TYPE_CHECKING:
    from manager.control.control import Control
    from manager.control.service_changes import ServiceStatus
else:
    __getattr__ = lazy_exports(
        __name__, {"control": ("Control",), "service_changes": ("ServiceStatus",)}
    )

__all__ = ["AuthSource", "Control", "ServiceStatus", "UpdateOrder", "warnings_about"]
