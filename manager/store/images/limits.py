"""How many images, names and repositories the cluster's store may have. Pure."""

from __future__ import annotations

from manager.store.tables import View
from proto.errors import ResourceExhaustedError

IMAGES_MAX = 20_000
NAMES_MAX = 50_000
REPOSITORIES_MAX = 5_000


def check_room_for_image(view: View) -> None:
    """Reject another image in a full store."""
    if len(view.images) >= IMAGES_MAX:
        raise _full(IMAGES_MAX, "images")


def check_room_for_name(view: View) -> None:
    """Reject another name in a full store."""
    if len(view.image_tags) >= NAMES_MAX:
        raise _full(NAMES_MAX, "names")


def _full(limit: int, noun: str) -> ResourceExhaustedError:
    return ResourceExhaustedError(
        f"the cluster's image store has {limit} {noun}, which is the limit: remove some with "
        "swarm image rm --cluster, or swarm image prune --cluster --all"
    )
