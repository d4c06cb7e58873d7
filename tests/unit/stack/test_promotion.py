"""An image is taken from another stack only if it is the one that this stack would build."""

import pytest

from proto.errors import InvalidError
from stack.builds import plan_builds
from stack.loading.manifest import LoadSettings, load
from stack.promotion import take_images
from stack.variables.interpolation import Variables

FILE = "services: {web: {build: {context: ., args: [API, UNUSED]}}}"
IMAGE = "staging_web:latest@sha256:" + "0" * 64


def plan(**values):
    """Return the manifest, with its builds planned."""
    settings = LoadSettings(
        directory="/shop", home="/", variables=Variables(values), read=lambda _: "FROM a\nARG API\n"
    )
    return plan_builds("shop", load([("compose.yml", FILE)], settings), settings).manifest


def run(manifest, name="staging_web", **more):
    """Return the JSON of a stack that was deployed from a manifest."""
    labels = manifest["services"]["web"].get("deploy", {}).get("labels")
    spec = {"Name": name, "Labels": labels, "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}}}
    return [{"Spec": spec, **more}]


def test_argument_that_the_dockerfile_lacks_may_differ():
    """And no value is in the label."""
    running = run(plan(API="sesame", UNUSED="1"))
    taken = take_images(plan(API="sesame", UNUSED="2"), "staging", running)
    assert (taken["services"]["web"]["image"], "sesame" in repr(running)) == (IMAGE, False)


@pytest.mark.parametrize(
    ("running", "message"),
    [
        (run(plan(API="other")), "built with another API"),
        (run(plan()), "built with another API"),
        (run(plan(API="1"), "staging_api"), "no such service"),
        (run(plan(API="1"), UpdateStatus={"State": "paused"}), "has not ended"),
    ],
)
def test_other_image_is_refused(running, message):
    """The error names the cause."""
    with pytest.raises(InvalidError, match=message):
        take_images(plan(API="1"), "staging", running)
