"""The cache of rights, which threads that filter long lists use too."""

import time

from manager.access import resolve


async def test_rights_of_an_earlier_state_are_not_kept(web, monkeypatch):
    """A grant is removed, and another request is served, while a thread computes them."""
    await web.user("alice")
    await web.user("bob")
    grant = {"Subject": "alice", "Role": "view-only", "Collection": "/Shared"}
    grant_id = (await web.admin("POST", "/access/v1/grants", grant)).json()["ID"]
    before = web.view
    await web.admin("DELETE", f"/access/v1/grants/{grant_id}")
    cache, compute = resolve.RightsCache(), resolve.rights_of_account

    def rights(view, name):
        (account,) = view.accounts.find("name", name)
        (token,) = view.tokens.find("account_id", account.id)
        return cache.rights(view, account.id, f"token:{token.id}", time.time())

    def interrupted(*arguments, **options):
        monkeypatch.setattr(resolve, "rights_of_account", compute)
        rights(web.view, "bob")
        return compute(*arguments, **options)

    monkeypatch.setattr(resolve, "rights_of_account", interrupted)
    assert rights(before, "alice").allows("service.list", "/Shared")
    assert not rights(web.view, "alice").allows("service.list", "/Shared")
