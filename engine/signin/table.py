"""The routes for signing in, tokens, identity providers and the HTTPS port.

Their handlers are in `engine.signin`, which is imported at the first request.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from engine.consistency.attempts import Kind
from engine.convert import signin as wire
from engine.gate.call import CALL
from engine.gate.route import Audience, Body, Consistency, Doc, Place, Route
from engine.gate.targets import Lookup, Scope, Target, created, listed, whole
from engine.http.requests import BACKEND, body_decoder
from proto.late import LateName, call_late

if TYPE_CHECKING:
    import engine.signin.routes.factors
    import engine.signin.routes.providers
    import engine.signin.routes.sessions
    import engine.signin.routes.settings
    import engine.signin.routes.tokens
else:
    engine = LateName("engine")

SIGN_IN_BYTES_MAX = 16 * 1024
WEB_NODE_PATH = wire.WEB_NODE_PATH
_SETTINGS_BYTES_MAX = 256 * 1024
_CHECK = {"check": "0 stores the settings without contacting the provider."}
_COOKIE = {"cookie": "With 1, set a browser's cookie, and return CSRFToken instead of Token."}


def _write(
    method: str, path: str, handler: Handler, action: str, target: Target, **more: Any
) -> Route:
    """Declare a route of the leader, whose body is the request type of its `doc`."""
    limit = more.pop("bytes_max", SIGN_IN_BYTES_MAX)
    asked = more["doc"].request
    body = Body(None if asked is None else body_decoder(asked), limit)
    more.setdefault("retry", Kind.REPEATABLE)
    return Route(
        method, path, call_late(handler), action, target, place=Place.LEADER, body=body, **more
    )


def _read(path: str, handler: Handler, action: str, target: Target, **more: Any) -> Route:
    more.setdefault("consistency", Consistency.FRESH)
    return Route("GET", path, call_late(handler), action, target, **more)


def _existing(kind: str, lookup: Lookup) -> Target:
    return Target(
        kind,
        Scope.EXISTING,
        lambda request, _: (request.match_info["id"],),
        call_late(lookup),
        "id",
    )


def _known_user(request: web.Request, asked: wire.WireSignIn | None) -> str:
    """Name the user for the audit log, unless there is none: it may be a mistyped password."""
    backend = request.app[BACKEND]
    if asked is None or not backend.is_manager:
        return ""
    named = backend.control().view().accounts.find("name", asked.username)
    return next((account.name for account in named), "")


def _token_details(_request: web.Request, asked: wire.WireTokenRequest) -> Mapping[str, str]:
    narrowing = {"roles": asked.roles, "actions": asked.actions, "collections": asked.collections}
    return {"account": asked.account} | {key: ",".join(names) for key, names in narrowing.items()}


def _describe_owner(request: web.Request, _body: object) -> Mapping[str, str]:
    view, token = request.app[BACKEND].control().view(), request[CALL].resource
    row = view.tokens.get(token.id) if token else None
    account = view.accounts.get(row.account_id) if row else None
    return {"account": "" if account is None else account.name}


def _given_fields(_request: web.Request, asked: wire.WireProviderSpec) -> Mapping[str, str]:
    given = msgspec.to_builtins(asked)
    return {"fields": ",".join(name for name, value in given.items() if value is not None)}


_OWN = whole("credential")
_WEB = whole("web")
_PROVIDER = _existing("provider", engine.signin.routes.providers.lookup)

ROUTES = (
    _read(
        "/signin/v1",
        engine.signin.routes.sessions.options,
        "session.prepare",
        whole("session"),
        audience=Audience.SIGN_IN,
        consistency=Consistency.LOCAL,
        body=Body(bytes_max=0),
        doc=Doc("Return the CA and the identity providers.", response=wire.WireSignInOptions),
    ),
    _write(
        "POST",
        "/signin/v1/authorization",
        engine.signin.routes.sessions.authorize,
        "session.prepare",
        whole("session"),
        audience=Audience.SIGN_IN,
        is_audited=False,
        doc=Doc(
            "Begin to sign in at an OIDC provider.",
            request=wire.WireAuthorization,
            response=wire.WireAuthorizationPage,
        ),
    ),
    _write(
        "POST",
        "/signin/v1/session",
        engine.signin.routes.sessions.create,
        "session.create",
        created("session", _known_user),
        audience=Audience.SIGN_IN,
        audit_details=lambda _request, asked: {"provider": asked.provider},
        doc=Doc(
            "Sign in, and return a session token.",
            query=_COOKIE,
            request=wire.WireSignIn,
            response=wire.WireSession,
            status=201,
        ),
    ),
    _write(
        "POST",
        "/signin/v1/setup",
        engine.signin.routes.sessions.set_up,
        "session.setup",
        created("session", lambda _request, _asked: ""),
        audience=Audience.SIGN_IN,
        retry=Kind.ONCE,
        doc=Doc(
            "Create the first administrator with the secret of a setup link, and sign in.",
            query=_COOKIE,
            request=wire.WireSetup,
            response=wire.WireSession,
            status=201,
        ),
    ),
    _write(
        "DELETE",
        "/signin/v1/session",
        engine.signin.routes.sessions.remove,
        "session.remove",
        _OWN,
        doc=Doc("Sign out: revoke the user's token or certificate of this request.", status=204),
    ),
    _write(
        "POST",
        "/signin/v1/password",
        engine.signin.routes.factors.change_password,
        "password.update",
        _OWN,
        retry=Kind.ONCE,
        doc=Doc(
            "Change the caller's password, and end their other sessions.",
            request=wire.WirePasswordChange,
            status=204,
        ),
    ),
    _write(
        "POST",
        "/signin/v1/totp",
        engine.signin.routes.factors.begin_totp,
        "totp.create",
        _OWN,
        doc=Doc(
            "Create a TOTP key for the caller, given their password.",
            request=wire.WireProof,
            response=wire.WireTotpKey,
        ),
    ),
    _write(
        "POST",
        "/signin/v1/totp/confirm",
        engine.signin.routes.factors.confirm_totp,
        "totp.confirm",
        _OWN,
        retry=Kind.ONCE,
        doc=Doc("Enable the new key, given a code.", request=wire.WireProof, status=204),
    ),
    _write(
        "POST",
        "/signin/v1/totp/disable",
        engine.signin.routes.factors.disable_totp,
        "totp.disable",
        _OWN,
        retry=Kind.ONCE,
        doc=Doc(
            "Remove the caller's TOTP key, given their password and a code.",
            request=wire.WireProof,
            status=204,
        ),
    ),
    _write(
        "DELETE",
        "/signin/v1/totp/{id}",
        engine.signin.routes.factors.reset_totp,
        "totp.reset",
        _existing("user", engine.signin.routes.factors.lookup_user),
        doc=Doc("Remove a user's TOTP key.", status=204),
    ),
    _read(
        "/tokens/v1",
        engine.signin.routes.tokens.list_all,
        "token.list",
        listed("token"),
        doc=Doc("List API tokens and sessions.", response=list[wire.WireToken]),
    ),
    _write(
        "POST",
        "/tokens/v1",
        engine.signin.routes.tokens.create,
        "token.create",
        created("token"),
        audit_details=_token_details,
        doc=Doc(
            "Create an API token.",
            request=wire.WireTokenRequest,
            response=wire.WireToken,
            status=201,
        ),
    ),
    _write(
        "DELETE",
        "/tokens/v1/{id}",
        engine.signin.routes.tokens.remove,
        "token.remove",
        _existing("token", engine.signin.routes.tokens.lookup),
        audit_details=_describe_owner,
        doc=Doc("Revoke a token, and the credentials that were created with it.", status=204),
    ),
    _read(
        "/providers/v1",
        engine.signin.routes.providers.list_all,
        "provider.list",
        whole("provider"),
        doc=Doc("List the identity providers.", response=list[wire.WireProvider]),
    ),
    _read(
        "/providers/v1/{id}",
        engine.signin.routes.providers.inspect,
        "provider.inspect",
        _PROVIDER,
        doc=Doc("Return an identity provider.", response=wire.WireProvider),
    ),
    _write(
        "POST",
        "/providers/v1",
        engine.signin.routes.providers.create,
        "provider.create",
        created("provider", lambda _request, asked: (asked and asked.name) or ""),
        bytes_max=_SETTINGS_BYTES_MAX,
        doc=Doc(
            "Add an identity provider.",
            query=_CHECK,
            request=wire.WireProviderSpec,
            response=wire.WireProvider,
            status=201,
        ),
    ),
    _write(
        "POST",
        "/providers/v1/{id}/update",
        engine.signin.routes.providers.update,
        "provider.update",
        _PROVIDER,
        bytes_max=_SETTINGS_BYTES_MAX,
        audit_details=_given_fields,
        doc=Doc(
            "Change an identity provider.", query=_CHECK, request=wire.WireProviderSpec, status=204
        ),
    ),
    _write(
        "DELETE",
        "/providers/v1/{id}",
        engine.signin.routes.providers.remove,
        "provider.remove",
        _PROVIDER,
        doc=Doc("Remove an identity provider, which ends its users' access.", status=204),
    ),
    _read(
        "/web/v1",
        engine.signin.routes.settings.inspect,
        "web.inspect",
        _WEB,
        doc=Doc("Return the HTTPS port's settings, and its state.", response=wire.WireWeb),
    ),
    _read(
        WEB_NODE_PATH,
        engine.signin.routes.settings.inspect_node,
        "web.inspect",
        _WEB,
        consistency=Consistency.LOCAL,
        doc=Doc("Return the state of this manager's HTTPS port.", response=wire.WireWebNode),
    ),
    _write(
        "POST",
        "/web/v1",
        engine.signin.routes.settings.enable,
        "web.enable",
        _WEB,
        bytes_max=_SETTINGS_BYTES_MAX,
        audit_details=lambda _request, asked: {"port": str(asked.port)},
        doc=Doc(
            "Open the HTTPS port, or change it.",
            query={"keep": "With 1, hosts and a certificate that the body lacks stay as they are."},
            request=wire.WireWebSpec,
            status=204,
        ),
    ),
    _write(
        "POST",
        "/web/v1/setup",
        engine.signin.routes.settings.create_setup_link,
        "web.enable",
        _WEB,
        doc=Doc(
            "Return the secret of a one-time link that creates the first administrator.",
            response=wire.WireSetupLink,
            status=201,
        ),
    ),
    _write(
        "DELETE",
        "/web/v1",
        engine.signin.routes.settings.disable,
        "web.disable",
        _WEB,
        doc=Doc("Close the HTTPS port.", status=204),
    ),
)
