"""Logs, signatures, listings of refs, and polled tags."""

import hmac

import pytest

from manager.git import tags
from manager.git.deployments import LOG_CHARACTERS_MAX
from manager.git.logs import Log
from manager.git.polls import parse_refs
from manager.git.webhooks import is_signed
from tests.unit.access.conftest import spec_of

SIGNATURE = hmac.digest(b"key", b"body", "sha256").hex()
OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")


def test_log_masks_a_secret_that_arrives_in_pieces():
    """It keeps its end, and counts what it has dropped."""
    log = Log("/state/checkout", ["sesame\nsecond line"])
    for data in (b"a ses", b"ame /state/checkout/file\nsecond line", b""):
        log.feed(data)
    assert log.progress.log == "a *** file\n***\n"
    log.add("x" * (LOG_CHARACTERS_MAX - 1))
    assert (len(log.progress.log), log.progress.offset) == (LOG_CHARACTERS_MAX, 15)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("X-Hub-Signature-256", f"sha256={SIGNATURE}"),
        ("X-Hub-Signature", f"sha256={SIGNATURE}"),
        ("X-Gitea-Signature", SIGNATURE),
        ("X-Gitlab-Token", "key"),
    ],
)
def test_webhook_needs_the_secret(name, value):
    """A stack without a secret accepts none."""
    assert is_signed("key", {name: value}, b"body")
    assert not is_signed("other", {name: value}, b"body")
    assert not is_signed("key", {name: "ü"}, b"body")
    assert not is_signed("", {name: ""}, b"body")


def test_annotated_tag_stands_for_its_commit():
    """Otherwise each poll would differ from the commit that was fetched."""
    refs = parse_refs("aaa\trefs/tags/v1\nbbb\trefs/tags/v1^{}\nccc\tHEAD")
    assert (refs["refs/tags/v1"], refs["HEAD"]) == ("bbb", "ccc")


async def test_digest_is_given_to_a_service_once(world):
    """So a rollback stays. A service without a tag, or without the label, is not polled."""
    image, labels = "registry.test/web:1", {"swarm.update.poll": "1s"}
    await world.control.services.create(spec_of(labels=labels, image=f"{image}@{OLD}"))
    await world.control.services.create(spec_of("pinned", labels=labels, image=f"web@{OLD}"))
    await world.control.services.create(spec_of("plain", image=image))
    service = world.service()
    assert tags.list_intervals(world.view) == {service.id: tags.POLL_SECONDS_MIN}
    due = [tags.is_update_due(world.view, service, image, digest) for digest in (OLD, NEW)]
    assert due == [False, True]
    for digest, error in ((NEW, ""), ("", "the registry is down")):
        await world.store.update(
            lambda tx, found=(digest, error): tags.record_poll(tx, service.id, image, *found)
        )
        assert not tags.is_update_due(world.view, service, image, NEW)
    await world.control.services.remove("web")
    assert tags.list_obsolete(world.view) == [service.id]
