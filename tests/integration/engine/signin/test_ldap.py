"""Signing in at Debian's slapd, which `tools/setup` unpacks into the virtual environment."""

import contextlib
import socket
import subprocess
import time

import msgspec
import pytest

from engine.signin.upkeep import Upkeep
from proto.clock import SystemClock
from tests.integration.engine.signin.conftest import PASSWORD, free_port
from tests.support.certificates import issue
from tests.support.packages import ROOT

SLAPD = ROOT / ".venv/slapd"
BASE = "dc=example,dc=org"
READER, READER_PASSWORD = f"cn=reader,{BASE}", "the reader's password"
CONFIG = """
include {slapd}/etc/ldap/schema/core.schema
include {slapd}/etc/ldap/schema/cosine.schema
include {slapd}/etc/ldap/schema/inetorgperson.schema
modulepath {slapd}/usr/lib/ldap
moduleload back_mdb
{tls}
allow bind_anon_dn
database mdb
suffix "{base}"
directory {folder}
access to attrs=userPassword by anonymous auth
access to * by dn.exact="{reader}" read by anonymous auth
"""


def dn(name):
    """Return a user's DN; its parentheses would break a filter that does not escape them."""
    return f"cn={name} (staff),{BASE}"


class Directory:
    """A server that allows binds with an empty password, as Active Directory does."""

    def __init__(self, folder):
        self.folder, self.process = folder, None
        self.ca = issue("ldap ca", is_ca=True)
        server = issue("ldap.example", self.ca)
        (folder / "server.pem").write_text(server.pem + server.key_pem)
        self.plain, self.secure = free_port(), free_port()

    def start(self, users, groups, *, has_tls=True):
        """Serve these users, each with a number that is its identity, and these groups."""
        self.stop()
        entries = [
            f"dn: {BASE}\nobjectClass: domain\ndc: example",
            f"dn: {READER}\nobjectClass: person\nsn: x\nuserPassword: {READER_PASSWORD}",
        ]
        entries += [
            f"dn: {dn(name)}\nobjectClass: inetOrgPerson\nsn: x\nuid: {name}\n"
            f"userPassword: {PASSWORD}\nentryUUID: 00000000-0000-0000-0000-{number:012}"
            for name, number in users.items()
        ]
        entries += [
            f"dn: cn={name},{BASE}\nobjectClass: groupOfNames\n"
            + "\n".join(f"member: {dn(member)}" for member in members)
            for name, members in groups.items()
        ]
        pem, config = self.folder / "server.pem", self.folder / "slapd.conf"
        tls = f"TLSCertificateFile {pem}\nTLSCertificateKeyFile {pem}" * has_tls
        values = {"slapd": SLAPD, "base": BASE, "folder": self.folder, "reader": READER}
        config.write_text(CONFIG.format(tls=tls, **values))
        for file in self.folder.glob("*.mdb"):
            file.unlink()
        program = SLAPD / "usr/sbin/slapd"
        environment = {"LD_LIBRARY_PATH": str(next(SLAPD.glob("usr/lib/*-linux-*")))}
        ldif = "\n\n".join(entries).encode() + b"\n"
        subprocess.run([program, "-Tadd", "-qf", config], input=ldif, env=environment, check=True)
        urls = f"ldap://127.0.0.1:{self.plain}" + f" ldaps://127.0.0.1:{self.secure}" * has_tls
        self.process = subprocess.Popen([program, "-d0", "-f", config, "-h", urls], env=environment)
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline and self.process.poll() is None:
            with contextlib.suppress(ConnectionRefusedError):
                socket.create_connection(
                    ("127.0.0.1", self.secure if has_tls else self.plain)
                ).close()
                return
            time.sleep(0.01)
        pytest.fail("slapd has not started")

    def stop(self):
        """End the server."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def settings(self, **more):
        """Return the request that adds it as the provider `corp`, with StartTLS."""
        return {
            "Name": "corp",
            "Type": "ldap",
            "URL": f"ldap://127.0.0.1:{self.plain}",
            "CA": self.ca.pem,
            "BindDN": READER,
            "Secret": READER_PASSWORD,
            "UserBase": BASE,
            "GroupBase": BASE,
            **more,
        }


@pytest.fixture
def directory(tmp_path):
    """A server with alice, who is in the groups Web and DB, and bob, who is in none."""
    (tmp_path / "ldap").mkdir()
    server = Directory(tmp_path / "ldap")
    try:
        server.start({"alice": 1, "bob": 2}, {"Web": ["alice"], "DB": ["alice"]})
        yield server
    finally:
        server.stop()


def recheck(web):
    """Do what the leader does periodically."""
    return Upkeep(web.managers.store, SystemClock()).run_due()


async def test_groups_become_teams_and_are_rechecked(web, directory):
    """Removal from a group or from the directory has an effect without a new sign-in."""
    await web.admin("POST", "/providers/v1", directory.settings())
    await web.admin("POST", "/access/v1/orgs", {"Name": "ops"})
    mapped = {"web": "corp:web", "db": f"corp:cn=db,{BASE}", "other": "other:web", "own": "corp:x"}
    for team, group in mapped.items():
        body = {"Name": f"ops/{team}", "AddExternalGroups": [group]}
        await web.admin("POST", "/access/v1/teams", body)
    alice = await web.token(await web.sign_in("ALICE", Provider="corp"))
    await web.run("swarm", "team", "add", "ops/own", "alice")
    assert await web.teams(alice) == ["ops/db", "ops/own", "ops/web"]
    version = web.view.version
    await recheck(web)
    assert web.view.version == version

    directory.start({"alice": 1}, {"Web": ["alice"]})
    await recheck(web)
    assert await web.teams(alice) == ["ops/own", "ops/web"]

    directory.start({"alice": 99}, {"Web": ["alice"]})  # Another person has the name now.
    await recheck(web)
    assert await web.status(alice) == 401
    assert "belongs to another account" in (await web.try_sign_in("alice", Provider="corp")).message


async def test_access_runs_out_while_the_server_is_down(web, directory):
    """It comes back with the server. A stranger does not learn the server's address."""
    await web.admin("POST", "/providers/v1", directory.settings())
    alice = await web.sign_in("alice", Provider="corp")
    directory.stop()
    await recheck(web)
    assert await web.status(alice) == 200
    answer = await web.try_sign_in("alice", Provider="corp")
    assert (answer.status, "127.0.0.1" in answer.message) == (502, False)
    lapsed = msgspec.structs.replace(next(iter(web.view.accounts)), verified_until=time.time() - 1)
    await web.managers.store.update(lambda tx: tx.update(lapsed))
    assert await web.status(alice) == 403
    directory.start({"alice": 1}, {})
    await recheck(web)
    assert await web.status(alice) == 200


async def test_only_the_right_name_and_password_sign_in(web, directory):
    """Filter syntax in a name is text, and an empty password is no anonymous bind."""
    await web.admin("POST", "/providers/v1", directory.settings())
    names = ("*", "al*", "alice)(uid=*", "\\61lice", "{dn}", "", "carol", "alice\n")
    attempts = [("alice", ""), ("alice", "wrong"), *((name, PASSWORD) for name in names)]
    answers = [await web.try_sign_in(*attempt, Provider="corp") for attempt in attempts]
    assert {(answer.status, answer.message) for answer in answers} == {
        (401, "sign-in failed: the user name or password is wrong")
    }
    assert len(web.view.accounts) == 0


async def test_providers_user_takes_over_no_account(web, directory):
    """Neither a local one nor another provider's; and they have no local password."""
    await web.user("bob", IsAdmin=True)
    for name in ("corp", "twin"):
        await web.admin("POST", "/providers/v1", directory.settings(Name=name))
    alice = await web.sign_in("alice", Provider="corp")
    assert (await web.try_sign_in("bob", Provider="corp")).status == 403
    assert (await web.try_sign_in("alice", Provider="twin")).status == 403
    assert (await web.try_sign_in("alice")).status == 401
    assert (
        await web.ask("POST", "/signin/v1/totp", {"Password": PASSWORD}, by=alice)
    ).status == 400
    for method in ("GET", "POST"):  # Only administrators make the leader connect somewhere.
        assert (
            await web.ask(method, "/providers/v1", directory.settings(), by=alice)
        ).status == 403
    await web.admin("DELETE", "/providers/v1/corp")
    await web.admin("POST", "/providers/v1", directory.settings())
    assert await web.status(alice) == 401
    assert (await web.try_sign_in("alice", Provider="corp")).status == 403


async def test_commands_configure_ldaps_and_allowed_groups(web, directory):
    """The bind password is never shown."""
    (web.folder / "ldap.pem").write_text(directory.ca.pem)
    (web.folder / "ca.pem").write_text(web.ca_pem)
    await web.run(
        *("swarm", "auth-provider", "create", "corp", "--type", "ldap", "--secret-stdin"),
        *("--url", f"ldaps://127.0.0.1:{directory.secure}", "--ca-file", web.folder / "ldap.pem"),
        *("--bind-dn", READER, "--user-base", BASE, "--group-base", BASE),
        data=READER_PASSWORD,
    )
    bob = await web.sign_in("bob", Provider="corp")
    await web.run("swarm", "auth-provider", "update", "corp", "--allow-group", "web")
    await recheck(web)
    assert await web.status(bob) == 401
    assert "in no group" in (await web.try_sign_in("bob", Provider="corp")).message
    login = ("swarm", "context", "login", web.url, "--ca-file", web.folder / "ca.pem")
    await web.run(*login, "--provider", "corp", "-u", "alice", "--password-stdin", data=PASSWORD)
    assert "alice" in await web.run("swarm", "-c", "127.0.0.1", "access", "whoami")
    shown = await web.run("swarm", "auth-provider", "inspect", "corp")
    assert (READER in shown, READER_PASSWORD in shown) == (True, False)


async def test_settings_that_do_not_work_are_rejected(web, directory):
    """No password is sent without verified TLS."""

    async def rejection(**more):
        answer = await web.admin("POST", "/providers/v1", directory.settings(**more), status=400)
        assert READER_PASSWORD not in answer.message
        return answer.message

    for more, message in (
        ({"CA": issue("other", is_ca=True).pem}, "certificate verify failed"),
        ({"URL": f"ldaps://localhost:{directory.secure}"}, "not valid for 'localhost'"),
        ({"URL": f"ldap://127.0.0.1:{web.number}"}, "127.0.0.1"),
        ({"URL": "ldap://admin:word@127.0.0.1"}, "invalid LDAP URL"),
        ({"Secret": "wrong"}, "invalid credentials"),
        ({"Secret": ""}, "both a bind DN and its password"),
        ({"UserBase": "dc=elsewhere"}, "no such object"),
        ({"UserFilter": "(uid=alice)"}, "must contain {username}"),
        ({"UserFilter": "(&(uid={username})"}, "invalid LDAP filter"),
        ({"ClientID": "x"}, "only for oidc"),
        ({"ValiditySeconds": 1e6}, "between 10s and 24h"),
        ({"Name": "local"}, "own accounts"),
    ):
        assert message in await rejection(**more), more
    directory.start({}, {}, has_tls=False)
    assert "rejected StartTLS" in await rejection()
    assert len(web.view.providers) == 0


async def test_recheck_searches_for_the_name_that_has_signed_in(web, directory):
    """The filter may use another attribute than the one with the account's name."""
    await web.admin("POST", "/providers/v1", directory.settings(UserFilter="(cn={username})"))
    alice = await web.sign_in("alice (staff)", Provider="corp")
    await recheck(web)
    assert (await web.ask("GET", "/access/v1/self", by=alice)).json().get("Name") == "alice"
