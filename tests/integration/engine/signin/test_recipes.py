"""The recipes of `docs/sign-in.md`, with mocks in place of the providers."""

import re
import shlex

from engine.signin.idtokens import challenge_of
from engine.signin.upkeep import Upkeep
from proto.clock import SystemClock
from tests.integration.engine.signin import mocks
from tests.integration.engine.signin.conftest import PASSWORD
from tests.support.packages import ROOT

REDIRECT = "http://127.0.0.1:8400/callback"
VERIFIER = "v" * 43


async def follow_recipe(web, heading, url):
    """Run the commands of a section, with another URL of the provider."""
    await web.admin("POST", "/access/v1/orgs", {"Name": "ops"})
    await web.admin("POST", "/access/v1/teams", {"Name": "ops/web"})
    section = (ROOT / "docs/sign-in.md").read_text().split(f"\n### {heading}\n")[1]
    script, count = re.subn(r"--url \S+", f"--url {url}", section.split("```")[1][len("sh\n") :])
    assert count == 1
    script = script.replace("\\\n", "").replace("ca.pem", str(web.folder / "ca.pem"))
    for line in script.splitlines():
        await web.run(*shlex.split(line), data=PASSWORD if "--secret-stdin" in line else "")


async def sign_in(web, server, **user):
    """Return the response to a user's sign-in at the only provider."""
    (provider,) = web.view.providers
    flow = {"Provider": provider.name, "RedirectURI": REDIRECT}
    begin = {"State": "s" * 43, "CodeChallenge": challenge_of(VERIFIER)}
    page = (await web.ask("POST", "/signin/v1/authorization", flow | begin)).json()["URL"]
    proof = {"Code": server.authorize(page, user), "CodeVerifier": VERIFIER}
    return await web.ask("POST", "/signin/v1/session", flow | proof)


async def test_google_admits_only_the_workspace_domain(web):
    """A personal account can have an address in that domain."""
    async with mocks.oidc_server(mocks.google_claims) as google:
        await follow_recipe(web, "Google", google.url)
        answer = await sign_in(web, google, name="a@example.com", domain="example.com")
        assert await web.teams(answer.json()["Token"]) == ["ops/web"]
        assert (await sign_in(web, google, name="b@example.com")).status == 403
        assert (
            await sign_in(web, google, name="c@example.org", domain="example.org")
        ).status == 403
    assert [account.name for account in web.view.accounts] == ["a@example.com"]


async def test_entra_roles_work_and_group_overage_changes_nothing(web):
    """The user's name has an apostrophe."""
    user = {"name": "o'brien@example.com", "roles": ["swarm-user", "web"]}
    many = [f"g{number}" for number in range(201)]
    async with mocks.oidc_server(mocks.entra_claims) as entra:
        await follow_recipe(web, "Microsoft Entra ID", entra.url)
        session = (await sign_in(web, entra, **user, groups=many)).json()
        assert session["User"].startswith("obrien@example.com-")
        assert await web.teams(session["Token"]) == ["ops/web"]
        assert (await sign_in(web, entra, name="unassigned@example.com")).status == 403

        for allowed in (["g1"], []):
            change = {"GroupsField": "groups", "AllowedGroups": allowed}
            await web.admin("POST", "/providers/v1/entra/update", change)
            answer = await sign_in(web, entra, **user, groups=many)
            assert (answer.status, "group overage" in answer.message) == (403, True)
            assert await web.teams(session["Token"]) == ["ops/web"]


async def test_keycloak_user_without_the_claim_is_not_confirmed(web):
    """The user may have left the last group, so the validity must run out."""
    async with mocks.oidc_server(mocks.keycloak_claims) as keycloak:
        await follow_recipe(web, "Keycloak", keycloak.url)
        answer = await sign_in(web, keycloak, name="dana", groups=["/swarm", "/swarm/web"])
        token, accounts = answer.json()["Token"], list(web.view.accounts)
        for allowed in (["/swarm"], []):
            await web.admin("POST", "/providers/v1/keycloak/update", {"AllowedGroups": allowed})
            answer = await sign_in(web, keycloak, name="dana")
            assert (answer.status, "not sent the claim groups" in answer.message) == (403, True)
            assert (list(web.view.accounts), await web.teams(token)) == (accounts, ["ops/web"])
        assert (await sign_in(web, keycloak, name="dana", groups=["/other"])).status == 201
        assert await web.teams(token) == []
        # Now nothing depends on the groups.
        assert (await sign_in(web, keycloak, name="dana")).status == 201


async def test_active_directory_user_loses_access_when_disabled_or_expired(web):
    """The allowed group has its members through another group."""
    async with mocks.active_directory(web.folder / "ca.pem") as directory:
        users = {name: directory.add_user(name) for name in ("disabled", "expired", "staying")}
        directory.add_user("outsider")
        directory.add_group("webmasters", *users)
        directory.add_group("Swarm-Users", "webmasters")
        await follow_recipe(web, "Active Directory", directory.url)
        tokens = [await web.token(await web.sign_in(name, Provider="ad")) for name in users]
        assert await web.teams(tokens[0]) == ["ops/web"]
        assert (await web.try_sign_in("outsider", Provider="ad")).status == 403

        users["disabled"]["userAccountControl"] = ["514"]
        users["expired"]["accountExpires"] = ["132000000000000000"]
        await Upkeep(web.managers.store, SystemClock()).run_due()
        assert [await web.status(token) for token in tokens] == [401, 401, 200]
        assert (await web.try_sign_in("disabled", Provider="ad")).status == 401
