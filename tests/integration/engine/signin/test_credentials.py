"""API tokens and users' certificates: whose they are, what they allow, and how long they last."""

import time

import msgspec

from engine.signin.upkeep import Upkeep
from manager.control import clients
from manager.control.access import tokens
from pki.identity import Credentials
from proto.access.signin import fingerprint_of
from proto.clock import SystemClock
from tests.integration.engine.signin.conftest import PASSWORD

DAY = 86_400


def token_row(web, text):
    """Return the row of a token."""
    return web.view.tokens.get(text.split("_")[1])


def owners(web):
    """Return the name of each certificate's account."""
    names = {account.id: account.name for account in web.view.accounts}
    return {row.name: names.get(row.account_id) for row in web.view.clients}


def create_secret(web, by, name, collection):
    """Create a secret in a collection."""
    body = {"Name": name, "Data": "eA=="}
    return web.ask("POST", f"/secrets/create?collection={collection}", body, by=by)


async def test_narrowed_token_has_less_than_its_account_and_cannot_widen(web):
    """Naming a role or a collection that the account lacks adds nothing."""
    session, own = await web.user("alice"), "/Shared/Private/alice"
    await web.run("swarm", "collection", "create", "/Shared/shop")
    grant = {"Subject": "alice", "Role": "restricted-control", "Collection": "/Shared/shop"}
    await web.admin("POST", "/access/v1/grants", grant)
    shop = await web.token(session, "shop", Collections=["/Shared/shop"])
    reader = await web.token(session, "reader", Roles=["view-only"])
    greedy = await web.token(session, "greedy", Roles=["full-control"], Collections=["/"])
    attempts = [(shop, "/Shared/shop"), (shop, own), (reader, own), (greedy, own), (greedy, "/")]
    statuses = [
        (await create_secret(web, by, f"s{i}", path)).status
        for i, (by, path) in enumerate(attempts)
    ]
    assert statuses == [201, 403, 403, 201, 403]
    admin = await web.token(await web.user("root", IsAdmin=True), Roles=["full-control"])
    for by in (shop, admin):
        assert (await web.try_certify(by, "wider"))[0].status == 403
        for path in ("/tokens/v1", "/clients/v1/bundle", "/signin/v1/totp", "/access/v1/users"):
            assert (await web.ask("POST", path, {"Name": "wider"}, by=by)).status == 403


async def test_bad_token_requests_create_nothing(web):
    """A misspelt or empty restriction must not yield a token without any."""
    session = await web.user("alice")
    await web.token(session, "taken")
    for more, message in (
        ({"Name": "taken"}, "taken"),
        ({"Name": ""}, "no name"),
        ({"ExpirySeconds": 0}, "between one second and 365 days"),
        ({"ExpirySeconds": 366 * DAY}, "between one second and 365 days"),
        ({"Role": ["view-only"]}, "unknown field"),
        ({"Roles": ["viewer"]}, "role viewer not found"),
        ({"Roles": [""]}, "not found"),
        ({"Actions": ["service.lsit"]}, "did you mean service.list"),
        ({"Actions": ["user.create"]}, "no role can have it"),
        ({"Collections": [""]}, "collection"),
    ):
        answer = await web.ask("POST", "/tokens/v1", {"Name": "new", **more}, by=session)
        assert answer.status in {400, 404, 409}
        assert message in answer.message
    assert "belongs to an account" in await web.run("swarm", "token", "create", "x", fails=True)
    assert len(web.view.tokens) == 2


async def test_derived_credentials_end_with_their_token(web):
    """Renewing a certificate in between does not help."""
    session = await web.user("alice")
    parent, other = await web.token(session, ExpirySeconds=DAY), await web.token(session, "other")
    child = await web.token(parent, "child", ExpirySeconds=300 * DAY)
    renewed = await web.certify(await web.certify(child, "laptop"), "laptop", Renew=True)
    last = await web.token(renewed, "last", ExpirySeconds=300 * DAY)
    end = token_row(web, parent).expires_at
    assert token_row(web, child).expires_at == end
    assert max(token_row(web, last).expires_at, next(iter(web.view.clients)).valid_until) <= end
    assert (await web.ask("DELETE", "/tokens/v1/ci", by=session)).status == 204
    statuses = [await web.status(by) for by in (parent, child, renewed, last, other)]
    assert statuses == [401, 401, 403, 401, 200]


async def test_removing_a_user_revokes_what_their_tokens_have_created(web):
    """That includes the tokens of a service account; one that a session has created stays."""
    root = await web.user("root", IsAdmin=True)
    await web.admin("POST", "/access/v1/service-accounts", {"Name": "robot"})
    derived = await web.token(await web.token(root), "derived", Account="robot")
    direct = await web.token(root, "direct", Account="robot")
    await web.admin("DELETE", "/access/v1/users/root")
    assert [await web.status(by) for by in (derived, direct)] == [401, 200]


async def test_token_does_not_outlive_the_certificate_that_creates_it(web):
    """That also holds for an administrator's certificate."""
    await web.admin("POST", "/access/v1/service-accounts", {"Name": "robot"})
    token = await web.token(await web.certify(None, "root", ExpirySeconds=DAY), Account="robot")
    assert token_row(web, token).expires_at == next(iter(web.view.clients)).valid_until
    assert (await web.ask("GET", "/access/v1/self", by=token)).json()["Name"] == "robot"
    assert (await web.ask("POST", "/tokens/v1", {"Name": "more"}, by=token)).status == 403


async def test_users_manage_only_their_own_credentials(web):
    """Another's are absent, by name, by ID and by the beginning of an ID."""
    alice, bob, root = [await web.user(n, IsAdmin=n == "root") for n in ("alice", "bob", "root")]
    await web.admin("POST", "/access/v1/service-accounts", {"Name": "robot"})
    token = await web.token(alice)
    await web.certify(alice, "laptop")
    client_id = next(iter(web.view.clients)).id
    assert (await web.ask("GET", "/clients/v1", by=bob)).json() == []
    listed = (await web.ask("GET", "/tokens/v1", by=bob)).json()
    assert [(row["Account"], "Token" in row) for row in listed] == [("bob", False)]
    paths = [f"/clients/v1/{name}" for name in ("laptop", client_id, client_id[:3])]
    for path in (*paths, "/tokens/v1/ci", f"/tokens/v1/{token_row(web, token).id}"):
        assert (await web.ask("DELETE", path, by=bob)).status == 404
    for by, account in ((bob, "alice"), (bob, "robot"), (bob, "nobody"), (root, "alice")):
        body = {"Name": "stolen", "Account": account}
        assert (await web.ask("POST", "/tokens/v1", body, by=by)).status == 403
    await web.token(root, Account="robot")
    assert "use its ID" in await web.run("swarm", "token", "rm", "ci", fails=True)
    await web.run("swarm", "token", "rm", token)
    assert (await web.ask("DELETE", "/clients/v1/laptop", by=alice)).status == 204
    assert "alice" in await web.run("swarm", "token", "ls")


async def test_certificates_stay_with_their_users(web):
    """No request unbinds one, or replaces somebody else's."""
    alice, root = await web.user("alice"), await web.user("root", IsAdmin=True)
    await web.certify(None, "plain")
    await web.certify(None, "issued", User="alice")
    await web.certify(alice, "own", User="")
    await web.certify(root, "admins")
    expected = {"plain": None, "issued": "alice", "own": "alice", "admins": "root"}
    before = set(web.view.clients)
    for by, name, user, status in (
        (alice, "new", "root", 403),
        (root, "new", "alice", 403),
        (alice, "plain", "", 409),
        (alice, "admins", "", 409),
        (root, "own", "", 409),
        (None, "plain", "alice", 409),
        (None, "own", "root", 409),
        (None, "new", "nobody", 404),
    ):
        assert (await web.try_certify(by, name, User=user, Renew=True))[0].status == status
    assert set(web.view.clients) == before
    await web.certify(None, "own", Renew=True)
    renewed = await web.certify(await web.certify(alice, "own", Renew=True), "own", Renew=True)
    assert owners(web) == expected

    shown = Credentials(certificate_pem=renewed, key_pem=b"", roots_pem=b"")
    assert (await web.managers.ask_tls("m3", "/access/v1/self", shown)).json()["Name"] == "alice"
    assert (await web.managers.ask_tls("m3", "/web/v1", shown)).status == 403
    await web.admin("DELETE", "/access/v1/users/alice")
    assert (await web.managers.ask_tls("m3", "/_ping", shown)).status == 403


async def test_limits_are_each_accounts_own(web, monkeypatch):
    """Signing in never fails at one: the oldest session gives way."""
    for module, names in (
        (clients, ("CLIENTS_MAX", "ACCOUNT_CLIENTS_MAX", "ACCOUNT_LOGINS_MAX")),
        (tokens, ("ACCOUNT_TOKENS_MAX", "ACCOUNT_SESSIONS_MAX")),
    ):
        for name in names:
            monkeypatch.setattr(module, name, 2)
    oldest, bob = await web.user("alice"), await web.user("bob")
    await web.sign_in("alice")
    alice = await web.sign_in("alice")
    assert await web.status(oldest) == 401
    for number in range(2):
        await web.token(alice, f"t{number}")
        for by, name in ((alice, "a"), (bob, "b"), (None, "c")):
            await web.certify(by, f"{name}{number}")
    assert "per account" in (await web.try_certify(alice, "more"))[0].message
    assert "per account" in (await web.ask("POST", "/tokens/v1", {"Name": "x"}, by=alice)).message
    for number in range(3):
        await web.certify(alice, f"login{number}", IsSession=True)
    assert sorted(owners(web)) == ["a0", "a1", "b0", "b1", "c0", "c1", "login1", "login2"]


async def test_expired_credentials_are_refused_and_collected(web):
    """Administrators' certificates stay in the list, as they always have."""
    session = await web.user("alice")
    token = await web.token(session)
    await web.certify(session, "laptop")
    await web.certify(None, "plain")

    def age(tx):
        tx.update(msgspec.structs.replace(token_row(web, token), expires_at=time.time() - 1))
        for row in list(tx.clients):
            tx.update(msgspec.structs.replace(row, valid_until=time.time() - 1))

    await web.managers.store.update(age)
    assert await web.status(token) == 401
    await Upkeep(web.managers.store, SystemClock()).run_due()
    assert (list(web.view.tokens), owners(web)) == ([token_row(web, session)], {"plain": None})


async def test_revoked_certificate_does_not_come_back_as_an_administrators(web):
    """Neither by the advice in the error, nor by a renewal of its files; and logging out works."""
    await web.user("alice")
    login = ("swarm", "context", "login", web.url, "--name", "shop", "-u", "alice")
    await web.run(
        *login, "--password-stdin", "--fingerprint", fingerprint_of(web.ca_pem), data=PASSWORD
    )
    await web.run("swarm", "client", "revoke", *owners(web))
    assert "--user alice" in await web.run("swarm", "-c", "shop", "secret", "ls", fails=True)
    assert await web.run("swarm", "context", "logout", "shop") == "shop\n"

    (web.folder / "bundle").mkdir()
    (web.folder / "bundle/cert.pem").write_bytes(await web.certify(None, "laptop", User="alice"))
    await web.admin("DELETE", "/clients/v1/laptop")
    admin = web.folder / "admin"
    admin.mkdir()
    pair = await web.certify(None, "root")
    for name, content in {"ca.pem": web.ca_pem.encode(), "cert.pem": pair, "key.pem": pair}.items():
        (admin / name).write_bytes(content)
    await web.run("swarm", "context", "create", "admin", "--host", web.url, "--cert-path", admin)
    renew = ("client", "create", "--renew", "laptop", "-o", web.folder / "bundle")
    assert "the rights of alice" in await web.run("swarm", "-c", "admin", *renew)
    assert owners(web) == {"root": None, "laptop": "alice"}


async def test_login_warns_of_a_certificate_that_it_cannot_revoke(web):
    """That of another user, whose context it replaces."""
    login = ("swarm", "context", "login", web.url, "--name", "shop", "--password-stdin")
    warnings = []
    for name in ("alice", "eve"):
        await web.user(name)
        process = await web.start(*login, "-u", name, "--fingerprint", fingerprint_of(web.ca_pem))
        warnings.append((await process.communicate(PASSWORD.encode()))[1].decode())
    former = next(row for row in web.view.clients if row.name.startswith("alice"))
    assert [f"swarm client revoke {former.id}" in text for text in warnings] == [False, True]


async def test_shell_completes_the_names_of_tokens_and_users(web):
    """A session has no name."""
    await web.token(await web.user("alice"))
    for line, name in (("token rm", "ci"), ("totp reset", "alice")):
        typed = "".join(f"{word}\0" for word in (*line.split(), ""))
        proposed = await web.run("swarm", "__complete", "fish", data=typed)
        assert proposed.split("\n")[1:] == [f"{name}\t", ""]
