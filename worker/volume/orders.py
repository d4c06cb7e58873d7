"""What the leader has last told this node about its volumes. A file keeps it for a cut-off node."""

from __future__ import annotations

from pathlib import Path

import msgspec
import structlog

from disk.replace import replace_file
from proto.errors import reason_of
from proto.volumes.volumereports import VolumeOrders
from worker.volume.store import VolumeStore

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()


def _locate_file(volumes: VolumeStore) -> Path:
    return volumes.root.with_name("volume-orders.json")


def read_orders(volumes: VolumeStore) -> VolumeOrders:
    """Return the stored orders; without any, the defaults, which name no node."""
    try:
        return msgspec.json.decode(_locate_file(volumes).read_bytes(), type=VolumeOrders)
    except FileNotFoundError:
        return VolumeOrders()
    except (OSError, msgspec.DecodeError) as error:
        log.warning("volume_orders_not_read", reason=reason_of(error))
        return VolumeOrders()


def store_orders(volumes: VolumeStore, orders: VolumeOrders) -> None:
    """Replace the stored orders. If that fails, as on a full disk, the next ones try again."""
    if orders == read_orders(volumes):
        return
    try:
        replace_file(_locate_file(volumes), msgspec.json.encode(orders))
    except OSError as error:
        log.warning("volume_orders_not_stored", reason=reason_of(error))
