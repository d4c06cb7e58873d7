"""Passwords, their rate limits, and the second factor."""

import asyncio
import os
import pty
import time

import structlog

from engine.audit.record import Selection
from engine.gate.credentials import passwords, throttle
from manager.control.signin.totp import STEP_SECONDS, code_at
from proto.access.signin import fingerprint_of
from tests.integration.engine.signin.conftest import PASSWORD

NEW_PASSWORD = "another long one"


async def test_all_failures_look_alike_and_write_nothing(web, monkeypatch):
    """There is no default account, and each failure computes one hash."""
    await web.user("alice")
    await web.admin("POST", "/access/v1/users", {"Name": "nopassword"})
    await web.admin("POST", "/access/v1/service-accounts", {"Name": "robot"})
    body = {"Name": "gone", "Password": PASSWORD, "IsDisabled": True}
    await web.admin("POST", "/access/v1/users", body)
    version, verify, verified = web.view.version, passwords._verify, []
    monkeypatch.setattr(passwords, "_verify", lambda *args: verified.append(1) or verify(*args))
    attempts = [
        *[("alice", "wrong"), ("alice", ""), ("admin", "admin"), ("", ""), ("x" * 5000, "x")],
        *[("nopassword", ""), ("robot", ""), ("gone", PASSWORD)],
    ]
    answers = [await web.try_sign_in(*attempt) for attempt in attempts]
    assert {(answer.status, answer.message) for answer in answers} == {
        (401, "sign-in failed: the user name or password is wrong")
    }
    assert (web.view.version, len(verified)) == (version, len(attempts))


async def test_guessing_is_limited_without_keeping_others_out(web, monkeypatch):
    """Parallel guesses count, a claimed address does not, and the user's own machine goes on."""
    monkeypatch.setattr(throttle, "PAIR_REFILL_SECONDS", 3600)
    await web.user("alice")
    await web.user("bob")

    def guess(number):
        body = {"Username": "alice".upper() if number % 2 else "alice", "Password": "guess"}
        headers = {"X-Forwarded-For": f"192.0.2.{number}"}
        return web.ask("POST", "/signin/v1/session", body, source="127.0.0.9", headers=headers)

    statuses = [answer.status for answer in await asyncio.gather(*map(guess, range(15)))]
    assert sorted(statuses) == [401] * 10 + [429] * 5
    assert "try again in" in (await web.try_sign_in("alice", source="127.0.0.9")).message
    await web.sign_in("bob", source="127.0.0.9")
    await web.sign_in("alice")


async def test_new_password_ends_other_sessions_only(web):
    """API tokens and bundles stay. An administrator's reset ends all credentials."""
    own = await web.user("alice")
    others = [await web.sign_in("alice"), await web.certify(own, "context", IsSession=True)]
    kept = [own, await web.token(own), await web.certify(own, "bundle")]

    def change(old, new):
        return web.ask("POST", "/signin/v1/password", {"Password": old, "NewPassword": new}, by=own)

    assert (await change("wrong", NEW_PASSWORD)).message == "the current password is wrong"
    assert (await change(PASSWORD, "short")).status == 400
    assert (await change(PASSWORD, NEW_PASSWORD)).status == 204
    assert [await web.status(by) for by in others + kept] == [401, 403, 200, 200, 200]
    assert (await web.try_sign_in("alice")).status == 401
    await web.sign_in("alice", NEW_PASSWORD)
    await web.admin("POST", "/access/v1/users/alice/update", {"Password": PASSWORD})
    assert [await web.status(by) for by in kept] == [401, 401, 403]


async def test_new_password_has_one_line(web):
    """`context login` could not send any other. Blank lines after it are ignored."""
    create = ("swarm", "user", "create", "alice", "--password-stdin")
    for data, message in (("", "is empty"), (f"# for alice\n{PASSWORD}\n", "one line")):
        assert message in await web.run(*create, data=data, fails=True)
    await web.run(*create, data=f"\ufeff{PASSWORD}\r\n \r\n\r\n")
    await web.sign_in("alice")


def code(secret, steps=0):
    """Return the present code, or a later one."""
    return code_at(secret, int(time.time() // STEP_SECONDS) + steps)


async def test_totp_counts_once_confirmed_and_each_code_once(web):
    """Only an administrator removes it without a code."""
    session = await web.user("alice")

    def post(path, **body):
        return web.ask("POST", f"/signin/v1/totp{path}", body, by=session)

    assert (await post("", Password="wrong")).status == 401
    secret = (await post("", Password=PASSWORD)).json()["Secret"]
    await web.sign_in("alice")
    assert (await post("/confirm", Code=code(secret, 9))).status == 400
    first = code(secret)
    assert (await post("/confirm", Code=first)).status == 204
    assert (await post("", Password=PASSWORD)).status == 400

    assert (await web.try_sign_in("alice")).message == "a TOTP code is required"
    assert "used already" in (await web.try_sign_in("alice", Code=first)).message
    second = code(secret, 1)
    assert (await web.try_sign_in("alice", "wrong", Code=second)).status == 401
    both = await asyncio.gather(*(web.try_sign_in("alice", Code=second) for _ in range(2)))
    assert sorted(answer.status for answer in both) == [201, 401]

    records = [record async for record in web.trail.log.read(Selection(), follows=False) if record]
    results = [record.result for record in records if record.action == "session.create"]
    assert sorted(results) == ["failed"] * 3 + ["ok"] * 3  # The request for the code is no failure.
    assert {r.object for r in records if r.action.startswith("totp.")} == {"alice"}

    assert (await post("/disable", Password=PASSWORD, Code=second)).status == 401
    assert (await web.ask("DELETE", "/signin/v1/totp/alice", by=session)).status == 403
    for number in range(2, 5):
        answer = await web.try_sign_in("alice", source=f"127.0.0.{number}", Code="x")
    assert "too many wrong TOTP codes" in answer.message
    await web.run("swarm", "totp", "reset", "alice")
    await web.sign_in("alice", source="127.0.0.2")


async def test_commands_for_password_and_totp(web):
    """The last sign-in is on a terminal, which asks for everything."""
    await web.user("alice")
    login = ("swarm", "context", "login", web.url, "--name", "shop")
    (web.folder / "ca.pem").write_text(web.ca_pem)
    scripted = (*login, "-u", "alice", "--password-stdin", "--ca-file", web.folder / "ca.pem")
    await web.run(*scripted, data=f"\ufeff{PASSWORD}\r\n")
    swarm = ("swarm", "-c", "shop")
    await web.run(
        *swarm, "user", "passwd", "--password-stdin", data=f"{PASSWORD}\n{NEW_PASSWORD}\n"
    )
    key = await web.run(*swarm, "totp", "enable", "--password-stdin", data=NEW_PASSWORD)
    secret = key.split()[1]
    await web.run(*swarm, "totp", "confirm", code(secret))
    assert "specify it with --totp" in await web.run(*scripted, data=NEW_PASSWORD, fails=True)
    await web.run("swarm", "context", "logout", "shop")
    assert (len(web.view.clients), await web.run("swarm", "context", "ls", "-q")) == (
        0,
        "default\n",
    )

    keyboard, terminal = pty.openpty()
    copied_from_browser = (*login[:3], f"{web.url}/ui/", *login[4:])
    process = await web.start(*copied_from_browser, stdin=terminal)
    try:
        async with asyncio.timeout(60):
            for prompt, answer in (
                (fingerprint_of(web.ca_pem), "yes"),
                ("Username: ", "alice"),
                ("Password: ", NEW_PASSWORD),
                ("TOTP code: ", code(secret, 1)),
            ):
                await process.stderr.readuntil(prompt.encode())
                os.write(keyboard, f"{answer}\n".encode())
            assert (await process.communicate())[0] == b"shop\n"
    finally:
        os.close(keyboard)
        os.close(terminal)
        await process.wait()
    assert [row.is_session for row in web.view.clients] == [True]


async def test_logs_name_sign_ins_and_hold_no_secret(web):
    """An unknown name may be a password that was typed into the wrong field."""
    with structlog.testing.capture_logs() as logged:
        session = await web.user("alice")
        await web.try_sign_in("alice", "hunter2-guess", source="127.0.0.9")
        await web.try_sign_in("hunter2-as-name", "x", source="127.0.0.9")
        token = await web.token(session)
        await web.ask("GET", "/info", by=token[:-3] + "xyz")
        enrolled = await web.ask("POST", "/signin/v1/totp", {"Password": PASSWORD}, by=session)
    records = [record async for record in web.trail.log.read(Selection(), follows=False) if record]
    sign_ins = [
        (record.user, record.object, record.source, record.result)
        for record in records
        if record.action == "session.create"
    ]
    assert sign_ins == [
        ("alice", "alice", "127.0.0.1", "ok"),
        ("anonymous", "alice", "127.0.0.9", "failed"),
        ("anonymous", "", "127.0.0.9", "failed"),
    ]
    stored = repr([(row.secret_digest, row.name) for row in web.view.tokens])
    everything = f"{records}{logged}{stored}"
    for secret in (PASSWORD, "hunter2", session[-60:-5], token[-60:-5], enrolled.json()["Secret"]):
        assert secret not in everything


async def test_last_administrator_cannot_lock_themselves_out(web):
    """One who cannot sign in is no second one. A manager's socket can still remove the last."""
    own, path = await web.user("root", IsAdmin=True), "/access/v1/users/root"
    for other in ({"Name": "idle"}, {"Name": "gone", "Password": PASSWORD, "IsDisabled": True}):
        await web.admin("POST", "/access/v1/users", other | {"IsAdmin": True})
    for method, target, body in (
        ("POST", f"{path}/update", {"IsAdmin": False}),
        ("POST", f"{path}/update", {"IsDisabled": True}),
        ("DELETE", path, None),
    ):
        assert (
            "root is the last administrator"
            in (await web.ask(method, target, body, by=own)).message
        )
    assert (await web.ask("POST", f"{path}/update", {"Description": "x"}, by=own)).status == 204
    second = await web.user("second", IsAdmin=True)
    demote = {"IsAdmin": False}
    answers = await asyncio.gather(
        web.ask("POST", "/access/v1/users/second/update", demote, by=own),
        web.ask("POST", f"{path}/update", demote, by=second),
    )
    assert [answer.status for answer in answers].count(204) == 1
    await web.run("swarm", "user", "rm", "root", "second")


async def test_audit_log_names_the_owner_of_a_credential(web):
    """Also if it is removed by its ID."""
    own, admin = await web.user("alice"), await web.user("root", IsAdmin=True)
    token_id = (await web.token(own)).split("_")[1]
    await web.certify(own, "laptop")
    for path in (f"/tokens/v1/{token_id}", "/clients/v1/laptop"):
        assert (await web.ask("DELETE", path, by=admin)).status == 204
    records = [record async for record in web.trail.log.read(Selection(), follows=False) if record]
    assert [(record.object, record.details) for record in records[-2:]] == [
        ("ci", {"account": "alice"}),
        ("laptop", {"user": "alice"}),
    ]
