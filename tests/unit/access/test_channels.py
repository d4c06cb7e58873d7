"""A channel or a webhook gets messages only while its author could add it."""

import pytest

from manager.access.channels import explain_suspension, list_active
from manager.control.access import subjects
from manager.control.access.lookup import find_account
from manager.control.registry import repositories
from manager.control.registry.deliveries import announce
from manager.controllers.registry.webhooks import call_webhook
from manager.doctor.alerting import check_alerting
from manager.store.migrations.channels import bind_authors
from proto.errors import DeniedError
from proto.objects import AlertChannel, Grant, Repository, Webhook
from tests.unit.access.conftest import SHOP, replace
from tests.unit.access.test_subjects import remove_user


async def add(world, author, collection=SHOP, **fields):
    """Store a channel that has its author's name."""
    row = AlertChannel(id=author, name=author, author=author, collection=collection, **fields)
    await world.store.update(lambda tx: tx.create(row))


def active(world):
    """Return the names of the channels that get alerts."""
    return sorted(row.name for row in list_active(world.view))


@pytest.mark.parametrize(
    ("name", "fields"),
    [
        ("alice", {"is_disabled": True}),
        ("alice", {"provider_id": "sso"}),
        ("root", {"is_admin": False}),
    ],
)
async def test_channel_is_suspended_while_its_author_has_no_access(world, name, fields):
    """`doctor` names it, and no longer counts it."""
    await world.user("root", is_admin=True)
    account = find_account(world.view, name)
    await add(world, name, "/" if account.is_admin else SHOP, reader_id=account.id)
    await world.store.update(lambda tx: tx.update(replace(account, **fields)))
    assert active(world) == []
    report = repr(list(check_alerting(world.view)))
    assert f"The channel {name} gets no alerts: its author {name} " in report
    assert "Nobody is told" in report
    await world.store.update(
        lambda tx: tx.update(replace(account, version=tx.accounts.get(account.id).version))
    )
    assert active(world) == [name]


async def test_channel_ends_with_a_grant_or_an_account(world):
    """A new user of the same name does not revive it."""
    await add(world, "alice", reader_id=find_account(world.view, "alice").id)
    await world.store.update(lambda tx: [tx.delete(Grant, row.id) for row in list(tx.grants)])
    (channel,) = world.view.table(AlertChannel)
    assert "may no longer add channels" in explain_suspension(world.view, channel)
    await remove_user(world, "alice")
    await world.user("alice")
    await world.grant("alice", "restricted-control", SHOP)
    assert explain_suspension(world.view, channel) == "its author alice was removed"


async def test_channels_of_the_last_release_get_their_authors(world):
    """They had only names, some of which belong to nobody now."""
    await add(world, "administrator", "/")
    for name in ("alice", "carol"):
        await add(world, name, is_restricted=True)
    await world.store.update(bind_authors)
    assert active(world) == ["administrator", "alice"]
    change = subjects.AccountChange(is_disabled=True)
    await world.control.transact(
        lambda tx: subjects.update_account(tx, find_account(tx, "alice"), change)
    )
    assert active(world) == ["administrator"]


@pytest.mark.parametrize("loss", ["was removed", "is disabled", "may no longer add webhooks"])
async def test_webhook_falls_silent_with_its_authors_access(world, loss):
    """A call that is pending is not made either. The administrator's webhook goes on."""
    name, url = "alice/app", "http://127.0.0.1:1/hooks"
    await world.control.transact(lambda tx: repositories.change_targets(tx, [url], [], None))
    await world.store.update(lambda tx: tx.create(Repository(id=name, collection=SHOP)))
    for by in ("alice", ""):
        hook = Webhook(id=by or "admin", url=url)
        await world.as_(by).transact(lambda tx, hook=hook: repositories.add_webhook(tx, name, hook))

    async def push(tag):
        row = world.view.repositories.get(name)
        await world.store.update(lambda tx: announce(tx, row, "push", tag, "", actor="bob"))
        return {row.webhook_id: row for row in world.view.deliveries if row.tag == tag}

    pending, account = (await push("1"))["alice"], find_account(world.view, "alice")
    if loss == "was removed":
        await remove_user(world, "alice")
    elif loss == "is disabled":
        await world.store.update(lambda tx: tx.update(replace(account, is_disabled=True)))
    else:
        (grant,) = (row for row in world.view.table(Grant) if row.subject_id == account.id)
        await world.store.update(lambda tx: tx.delete(Grant, grant.id))
    assert list(await push("2")) == ["admin"]
    with pytest.raises(DeniedError, match=f"its author alice {loss}"):
        await call_webhook(world.view, pending)
