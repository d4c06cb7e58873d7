"""A missing image that only a rollback needs is no failure, and can be forgotten."""

import pytest

from manager.doctor.images import image_checks
from proto.errors import ConflictError, NotFoundError
from proto.images.imagestore import CopyReport
from tests.unit.control import test_images

_managers, deploy, publish = test_images._managers, test_images.deploy, test_images.publish


async def test_missing_image_is_a_failure_only_while_something_uses_it(
    control, store, publish, deploy
):
    """First a name has it, then only a service, and then only that service's history."""

    def grades():
        return {check.grade for check in image_checks(store.view())}

    old = await publish("shop:1", 1)
    await deploy("shop:1")
    with pytest.raises(ConflictError, match="is not missing"):
        await control.images.forget(f"shop:1@{old}")
    for manager in "ab":
        await control.images.apply(manager, CopyReport(lacking={old: ""}))
    assert grades() == {"failure"}

    new = await publish("shop:1", 2)
    await control.images.apply("c", CopyReport(held=(new,)))
    assert grades() == {"failure"}
    with pytest.raises(ConflictError, match="still uses it"):
        await control.images.forget(f"shop:1@{old}")

    await deploy("shop:1")
    assert grades() == {"advice"}
    with pytest.raises(NotFoundError):  # Both digests begin like this.
        await control.images.forget(f"shop:1@{old[:19]}")
    await control.images.forget(f"shop:1@{old}")
    assert (grades(), [image.id for image in store.view().images]) == ({"ok"}, [new])
    with pytest.raises(NotFoundError):
        await control.images.forget(f"shop:1@{old}")
