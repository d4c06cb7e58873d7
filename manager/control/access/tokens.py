"""Creates, finds and removes API tokens and sessions. Pure.

A token is `swt_ID_SECRET`. Only the SHA-256 of the secret is stored: it has 256 random bits, so a
slow hash would add nothing.
"""

from __future__ import annotations

import hashlib
import hmac
import itertools
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from manager.access.actions import GRANTABLE
from manager.access.places import collection_exists, missing_collection
from manager.access.resolve import actions_of, role_of
from manager.control.access.token_creators import Creator, bounds_of, check_lifetime, owner_for
from manager.store import Transaction, View
from proto.access.collections import parse_collection
from proto.errors import InvalidError, NameConflictError, NotFoundError, ResourceExhaustedError
from proto.objects import ApiToken, ClientCertificate
from proto.parsing.names import check_name
from proto.text import did_you_mean, printable, quoted
from proto.world import SecureRandom

TOKEN_SECONDS_DEFAULT = 30 * 86_400.0
SESSION_SECONDS = 12 * 3600.0
ACCOUNT_TOKENS_MAX = 50
ACCOUNT_SESSIONS_MAX = 20
TOKEN_COLLECTIONS_MAX = 32
COLLECTED_ROWS_MAX = 1_000
"""How many expired credentials one transaction removes."""

_TOKEN = re.compile(r"swt_(?P<id>[a-z0-9]{1,64})_(?P<secret>[0-9a-f]{64})")


class NewToken(NamedTuple):
    """The ID and the secret of a token that is about to be created."""

    id: str
    secret: str

    @classmethod
    def drawn(cls, token_id: str, rng: SecureRandom) -> NewToken:
        """Draw a secret."""
        return cls(token_id, rng.randbytes(32).hex())

    @property
    def text(self) -> str:
        """What the client sends."""
        return f"swt_{self.id}_{self.secret}"


class TokenRequest(msgspec.Struct, frozen=True):
    """What a caller asks for. `roles` and `actions` together are the only actions allowed."""

    name: str
    account: str = ""
    expiry_seconds: float = TOKEN_SECONDS_DEFAULT
    roles: tuple[str, ...] = ()
    actions: tuple[str, ...] = ()
    collections: tuple[str, ...] = ()


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def is_token(text: str) -> bool:
    """Tell whether a text has the form of a token."""
    return _TOKEN.fullmatch(text) is not None


def token_for(view: View, text: str) -> ApiToken | None:
    """Return the row of a token that a client has sent, even if expired; None if it is wrong."""
    parts = _TOKEN.fullmatch(text)
    row = parts and view.tokens.get(parts["id"])
    is_right = parts and row and hmac.compare_digest(row.secret_digest, _digest(parts["secret"]))
    return row if is_right else None


def create_token(tx: Transaction, creator: Creator, asked: TokenRequest, new: NewToken) -> ApiToken:
    """Create an API token. It expires earlier than asked if the creator's credential does.

    Raises:
        InvalidError: the request breaks a rule.
        NotFoundError: it names an account, role or collection that does not exist.
        DeniedError: the caller may not create it.
        NameConflictError: the account has a token of this name.
        ResourceExhaustedError: the account has too many.
    """
    check_name("token", asked.name)
    check_lifetime("a token", asked.expiry_seconds)
    owner = owner_for(tx, creator, asked.account, allows_service=True)
    if not owner:
        raise InvalidError("a token belongs to an account: name one with --user or --account")
    bounds = bounds_of(tx, creator, is_certificate=False)
    others = [row for row in _swept(tx, owner, new.id) if not row.is_session]
    if any(row.name == asked.name for row in others):
        raise NameConflictError("token", asked.name)
    if len(others) >= ACCOUNT_TOKENS_MAX:
        raise ResourceExhaustedError(
            f"the limit of {ACCOUNT_TOKENS_MAX} tokens per account is reached: remove unused ones"
        )
    return tx.create(
        ApiToken(
            id=new.id,
            account_id=owner,
            name=asked.name,
            secret_digest=_digest(new.secret),
            expires_at=min(tx.now + asked.expiry_seconds, bounds.until),
            actions=_actions(tx, asked),
            collections=_collections(tx, creator, asked),
            parent_id=bounds.parent_id,
        )
    )


def _swept(tx: Transaction, account_id: str, new_id: str) -> list[ApiToken]:
    """Remove an account's expired tokens, and that of an earlier attempt; return the others."""
    for row in list(tx.tokens.find("account_id", account_id)):
        if row.id == new_id or row.expires_at <= tx.now:
            tx.delete(ApiToken, row.id)
    return list(tx.tokens.find("account_id", account_id))


def _actions(view: View, asked: TokenRequest) -> tuple[str, ...]:
    actions = set(asked.actions)
    for unknown in sorted(actions - GRANTABLE):
        raise InvalidError(
            f"a token cannot be narrowed to the action {quoted(unknown[:100])}: no role can have "
            f"it{did_you_mean(unknown[:100], GRANTABLE)}"
        )
    for name in set(asked.roles):
        role = role_of(view, name) or next(view.roles.find("name", name), None)
        if role is None:
            raise NotFoundError("role", name, f"role {printable(name, 100)} not found")
        actions |= actions_of(view, role.id)
    if asked.roles and not actions:  # No actions would mean all of them.
        raise InvalidError("these roles have no actions, so the token would allow nothing")
    return tuple(sorted(actions))


def _collections(view: View, creator: Creator, asked: TokenRequest) -> tuple[str, ...]:
    if len(asked.collections) > TOKEN_COLLECTIONS_MAX:
        raise InvalidError(f"a token can name at most {TOKEN_COLLECTIONS_MAX} collections")
    paths = sorted({parse_collection(text) for text in asked.collections})
    for path in paths:
        # Others must not learn which collections exist.
        if creator.is_admin and not collection_exists(view, path):
            raise missing_collection(path)
    return tuple(paths)


def open_session(
    tx: Transaction, account_id: str, new: NewToken, seconds: float = SESSION_SECONDS
) -> ApiToken:
    """Create the token of a user who has signed in; the oldest sessions make room for it."""
    sessions = [row for row in _swept(tx, account_id, new.id) if row.is_session]
    for row in sorted(sessions, key=lambda row: -row.version)[ACCOUNT_SESSIONS_MAX - 1 :]:
        tx.delete(ApiToken, row.id)
    return tx.create(
        ApiToken(
            id=new.id,
            account_id=account_id,
            secret_digest=_digest(new.secret),
            expires_at=tx.now + min(seconds, SESSION_SECONDS),
            is_session=True,
        )
    )


def end_sessions(tx: Transaction, account_id: str, *, keep: str = "") -> None:
    """Remove the tokens and certificates of an account's sign-ins, except `keep`."""
    for token in list(tx.tokens.find("account_id", account_id)):
        if token.is_session and keep != f"token:{token.id}":
            tx.delete(ApiToken, token.id)
    for client in list(tx.clients.find("account_id", account_id)):
        if client.is_session and keep != f"client:{client.id}":
            tx.delete(ClientCertificate, client.id)


def find_token(view: View, creator: Creator, reference: str) -> ApiToken:
    """Return a token that the caller manages, by its ID or name; their own ones come first.

    Raises:
        NotFoundError: there is none.
        InvalidError: several accounts have a token of this name.
    """
    row = view.tokens.get(reference)
    if row is not None and creator.manages(row.account_id):
        return row
    own = view.tokens.find("account_id", creator.account_id)
    named = [row for row in own if row.name == reference]
    if not named and creator.is_admin:
        named = [row for row in view.tokens if row.name == reference]
    if len(named) > 1:
        raise InvalidError(f"{len(named)} accounts have a token {quoted(reference)}: use its ID")
    if not named:
        raise NotFoundError("token", reference, f"No such token: {printable(reference, 100)}")
    return named[0]


def remove_token(tx: Transaction, token: ApiToken) -> None:
    """Remove a token, and all credentials that were created with it."""
    _remove_tokens(tx, [token])


def remove_credentials(tx: Transaction, account_id: str) -> None:
    """Remove an account's tokens and certificates, and all that were created with those tokens."""
    _remove_tokens(tx, list(tx.tokens.find("account_id", account_id)))
    for client in list(tx.clients.find("account_id", account_id)):
        tx.delete(ClientCertificate, client.id)


def _remove_tokens(tx: Transaction, tokens: list[ApiToken]) -> None:
    children: defaultdict[str, list[ApiToken | ClientCertificate]] = defaultdict(list)
    ids = {token.id for token in tokens}
    for row in () if all(token.is_session for token in tokens) else _credentials(tx):
        if row.parent_id and row.id not in ids:
            children[row.parent_id].append(row)
    doomed: list[ApiToken | ClientCertificate] = [*tokens]
    while doomed:
        row = doomed.pop()
        tx.delete(type(row), row.id)
        doomed += children.pop(row.id, ())


def _credentials(view: View) -> Iterator[ApiToken | ClientCertificate]:
    yield from view.tokens
    yield from (client for client in view.clients if client.account_id)


def expired(view: View, now: float) -> list[ApiToken | ClientCertificate]:
    """Return some of the accounts' expired tokens and certificates."""
    rows = (
        row
        for row in _credentials(view)
        if (row.expires_at if isinstance(row, ApiToken) else row.valid_until) <= now
    )
    return list(itertools.islice(rows, COLLECTED_ROWS_MAX))
