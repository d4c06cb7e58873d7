"""Identity providers on loopback that behave as Google, Entra ID, Keycloak and Active Directory."""

import asyncio
import contextlib
import ssl
from urllib.parse import parse_qsl, urlsplit

import sansldap
from aiohttp import web
from joserfc import jwk, jwt

from tests.integration.engine.signin.conftest import PASSWORD, free_port
from tests.support.certificates import issue

KEY = jwk.RSAKey.generate_key(2048)
BASE = "DC=example,DC=com"
IN_CHAIN = "1.2.840.113556.1.4.1941"


def google_claims(user, scopes):
    """It has neither `preferred_username` nor groups, and `hd` only for Workspace accounts."""
    claims = {"email": user["name"], "email_verified": True} if "email" in scopes else {}
    return claims | ({"hd": user["domain"]} if "domain" in user else {})


def entra_claims(user, scopes):
    """It omits empty lists, and refers to its Graph API for more than 200 groups."""
    claims = {"preferred_username": user["name"]} if "profile" in scopes else {}
    claims |= {key: user[key] for key in ("roles", "groups") if user.get(key)}
    if len(claims.get("groups", ())) > 200:
        del claims["groups"]
        claims["_claim_names"] = {"groups": "src1"}
        claims["_claim_sources"] = {"src1": {"endpoint": "https://graph.invalid/groups"}}
    return claims


def keycloak_claims(user, _scopes):
    """`profile` is a default scope. Since version 22 it omits an empty list of groups."""
    groups = {"groups": user["groups"]} if user.get("groups") else {}
    return {"preferred_username": user["name"]} | groups


class OidcServer:
    """An issuer whose tokens have the claims that a function returns for a user."""

    def __init__(self, url, claims_of):
        self.url, self.claims_of, self.claims = url, claims_of, {}

    def authorize(self, page, user):
        """Sign a user in at the page of an authorization request, and return the code."""
        query = dict(parse_qsl(urlsplit(page).query))
        own = {"iss": self.url, "aud": query["client_id"], "nonce": query["nonce"], "exp": 2**40}
        self.claims = own | {"sub": user["name"]} | self.claims_of(user, query["scope"].split())
        return "code"

    async def handle(self, request):
        """Serve the endpoints."""
        names = ("authorization_endpoint", "token_endpoint", "jwks_uri", "userinfo_endpoint")
        token = jwt.encode({"alg": "RS256"}, self.claims, KEY)
        responses = {
            "openid-configuration": {"issuer": self.url} | {n: f"{self.url}/{n}" for n in names},
            "jwks_uri": {"keys": [KEY.as_dict(private=False)]},
            "token_endpoint": {"id_token": token, "access_token": "a"},
            "userinfo_endpoint": {"sub": self.claims.get("sub")},
        }
        return web.json_response(responses[request.path.rpartition("/")[2]])


@contextlib.asynccontextmanager
async def oidc_server(claims_of):
    """Run an `OidcServer`."""
    port = free_port()
    mock = OidcServer(f"http://127.0.0.1:{port}/tenant", claims_of)
    runner = web.ServerRunner(web.Server(mock.handle))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        yield mock
    finally:
        await runner.cleanup()


class ActiveDirectory:
    """A domain controller. Disabled users keep their entries and groups, and cannot bind."""

    def __init__(self):
        self.port, self.entries = free_port(), {}
        self.url = f"ldaps://127.0.0.1:{self.port}"

    def add_user(self, name):
        """Add an account that never expires; return its attributes."""
        entry = self.entries[f"CN={name},{BASE}"] = {
            "objectCategory": ["person"],
            "sAMAccountName": [name],
            "objectGUID": [f"{name:_<16}"],
            "userAccountControl": ["512"],
            "accountExpires": [str(2**63 - 1)],
        }
        return entry

    def add_group(self, name, *members):
        """Add a group of users or groups."""
        self.entries[f"CN={name},{BASE}"] = {
            "objectCategory": ["group"],
            "sAMAccountName": [name],
            "cn": [name],
            "member": [f"CN={member},{BASE}" for member in members],
        }

    def _matches(self, entry, wanted):
        if isinstance(wanted, sansldap.FilterAnd):
            return all(self._matches(entry, part) for part in wanted.filters)
        values = entry.get(wanted.attribute, ())
        if isinstance(wanted, sansldap.FilterExtensibleMatch):
            assert wanted.rule == IN_CHAIN
            if any(self._matches(self.entries[dn], wanted) for dn in values):
                return True
        return wanted.value.decode().lower() in map(str.lower, values)

    def _bind(self, server, request):
        flags = self.entries.get(request.name, {}).get("userAccountControl", ["512"])
        is_known = request.name in {*self.entries, "swarm@example.com"}
        is_valid = is_known and request.authentication.password == PASSWORD
        codes = sansldap.LDAPResultCode
        code = codes.SUCCESS if is_valid and not int(flags[0]) & 2 else codes.INVALID_CREDENTIALS
        server.bind_response(request.message_id, result_code=code)

    def _search(self, server, request):
        for dn, entry in self.entries.items():
            if self._matches(entry, request.filter):
                attributes = [
                    sansldap.PartialAttribute(name, [value.encode() for value in entry[name]])
                    for name in request.attributes
                    if name in entry
                ]
                server.search_result_entry(request.message_id, dn, attributes)
        # A search from the domain's root also returns referrals to its other partitions.
        server.search_result_reference(request.message_id, ["ldaps://zones.invalid/DC=zones"])
        server.search_result_done(request.message_id)

    async def serve(self, reader, writer):
        """Serve one connection."""
        server = sansldap.LDAPServer()
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                for request in server.receive(data):
                    is_bind = isinstance(request, sansldap.BindRequest)
                    (self._bind if is_bind else self._search)(server, request)
                writer.write(server.data_to_send())
        writer.transport.abort()


@contextlib.asynccontextmanager
async def active_directory(ca_file):
    """Run an `ActiveDirectory`, and write its certificate to a file."""
    mock, issued = ActiveDirectory(), issue("dc1.example.com")
    ca_file.write_text(issued.pem)
    ca_file.with_suffix(".key").write_text(issued.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(ca_file, ca_file.with_suffix(".key"))
    async with await asyncio.start_server(mock.serve, "127.0.0.1", mock.port, ssl=context):
        yield mock
