"""An ACME server (RFC 8555 and 9773) and the DNS zone of its challenges, for the real client."""

import asyncio
import contextlib
import datetime as dt
import hashlib
import json
import math
import subprocess
from collections import Counter
from types import SimpleNamespace
from unittest import mock

import dns.message
import dns.rcode
import dns.rrset
import dns.update
import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from josepy.b64 import b64decode, b64encode

from manager.controllers.certificates import acmeclient, dns01, program
from manager.controllers.certificates.messages import Job, Ordered
from manager.controllers.dnsnames import jobs, messages, rfc2136
from manager.controllers.dnsnames import program as dns_program
from pki.chain import to_pem
from proto.world import get_world
from tests.sim.cluster.models import requesting
from tests.sim.cluster.models.threads import run_blocking, wait_for
from tests.sim.cluster.outside import Outage

NAME = "acme.test"
DIRECTORY = f"https://{NAME}/directory"
LIFE_SECONDS = 90 * 86_400
_VALIDATION_SECONDS = 0.4


def _hash(text):
    return b64encode(hashlib.sha256(text.encode()).digest()).decode()


def _to_date(seconds):
    return dt.datetime.fromtimestamp(seconds, dt.UTC)


def _describe_problem(kind, detail=""):
    return {"type": f"urn:ietf:params:acme:error:{kind}", "detail": detail}


def sign_certificate(issuer, host, public_key, serial, period):
    """Return the PEM of a certificate that is valid between two times."""
    key = ec.derive_private_key(1 << 200, ec.SECP256R1())
    names = [x509.Name.from_rfc4514_string(f"CN={name}") for name in (issuer, host)]
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    builder = x509.CertificateBuilder(*names, public_key, serial, *map(_to_date, period))
    for extension in (x509.SubjectAlternativeName([x509.DNSName(host)]), authority):
        builder = builder.add_extension(extension, critical=False)
    return to_pem(builder.sign(key, hashes.SHA256()))


async def _run_client(process):
    def report(message):
        process.write(msgspec.json.encode(message) + b"\n")
        if isinstance(message, Ordered):
            wait_for(stored.get)

    job, stored = msgspec.json.decode(await process.input.readline(), type=Job), asyncio.Queue()
    async with asyncio.TaskGroup() as group:
        work = run_blocking(lambda: report(acmeclient.do_job(job, report)))
        task = group.create_task(work)
        async for line in process.input:
            stored.put_nowait(line)
        task.cancel()


async def _run_dns_client(process):
    job = msgspec.json.decode(await process.input.readline(), type=messages.Job)
    process.write(msgspec.json.encode(await run_blocking(lambda: jobs.do_job(job))) + b"\n")


PROGRAMS = {program.__name__: _run_client, dns_program.__name__: _run_dns_client}


def _type_of(value):
    return "AAAA" if ":" in value else "A" if "." in value else "TXT"


class Zone:
    """The records, as pairs of name and value. RFC 2136 or a user's hook changes them.

    `on_change` is called after each change.
    """

    def __init__(self, loop):
        self.records, self.outage, self.on_change = set(), Outage(loop), lambda: None

    async def _change(self, name, value, *, is_added):
        await asyncio.sleep(requesting.LINK_SECONDS)
        if await self.outage.refuses():
            return False
        (self.records.add if is_added else self.records.discard)((name, value))
        self.on_change()
        return True

    def run_hook(self, command, **_options):
        _, verb, name, value = command
        return int(not wait_for(lambda: self._change(name, value, is_added=verb == "present")))

    def answer(self, _settings, message):
        response = dns.message.make_response(message)
        if not isinstance(message, dns.update.UpdateMessage):
            name, kind = message.question[0].name, message.question[0].rdtype.name
            if values := [
                v for n, v in sorted(self.records) if (n, _type_of(v)) == (str(name), kind)
            ]:
                response.answer.append(dns.rrset.from_text(name, 1, "IN", kind, *values))
            zone = name.split(3)[1]
            response.authority.append(dns.rrset.from_text(zone, 1, "IN", "SOA", ". . 1 1 1 1 1"))
            return response
        (change,) = message.update
        name, value = str(change.name), change[0].to_text().strip('"')
        if not wait_for(lambda: self._change(name, value, is_added=not change.deleting)):
            response.set_rcode(dns.rcode.SERVFAIL)
        return response


class Authority:
    """Each order has one name. Signatures and nonces are not verified.

    Attributes:
        orders: all of them; the serial number of a certificate is the position plus one.
        accounts: the thumbprints of the registered keys.
        limited_until: the end of a rate limit for new orders.
        lifetimes: those of the next certificates, in seconds.
        revoked: the certificates up to this serial number are to be replaced at once.
        refusals: how often the rate limit has hit each name.
    """

    def __init__(self, loop, clock, fetch):
        """`fetch` returns the text that a host name and path have on port 80."""
        self._clock, self._fetch = clock, fetch
        self.outage, self.zone = Outage(loop), Zone(loop)
        self.orders, self.accounts, self.lifetimes, self.refusals = [], set(), [], Counter()
        self.limited_until = self.revoked = 0

    @contextlib.contextmanager
    def install(self):
        """Lead the client's requests, pauses and DNS updates here."""
        programs = SimpleNamespace(**vars(subprocess) | {"call": self.zone.run_hook})
        with (
            requesting.serve_requests({NAME}, self._handle),
            mock.patch.multiple(acmeclient, time=requesting, _clock=self._clock),
            mock.patch.object(dns01, "subprocess", programs),
            mock.patch.object(rfc2136, "_ask", self.zone.answer),
        ):
            yield

    async def _handle(self, request):
        host = getattr(get_world(), "host", None)
        if (host and host.is_firewalled) or await self.outage.refuses():
            return 503, "Service Unavailable", {}
        kind, _, name = request.path_url[1:].partition("/")
        if request.method == "POST":
            signed = json.loads(request.body)
            parts = (json.loads(b64decode(signed[k]) or "{}") for k in ("protected", "payload"))
            status, body, headers = self._post(kind, name, *parts)
        elif kind == "renewalInfo":
            status, body, headers = 200, self._suggest_window(name), {"Retry-After": "60"}
        else:
            kinds = ("newNonce", "newAccount", "newOrder", "renewalInfo")
            status, body, headers = 200, {kind: f"https://{NAME}/{kind}" for kind in kinds}, {}
        return status, body, headers | {"Replay-Nonce": "bm9uY2Uh"}

    def _suggest_window(self, name):
        serial = int.from_bytes(b64decode(name.partition(".")[2]))
        start, end = self.orders[serial - 1].period
        start += 0 if serial <= self.revoked else (end - start) * 0.6
        window = {"start": start, "end": start + 1}
        return {"suggestedWindow": {key: _to_date(at).isoformat() for key, at in window.items()}}

    def _post(self, kind, name, header, payload):
        if kind == "newAccount":
            account = _hash(json.dumps(header["jwk"], sort_keys=True, separators=(",", ":")))
            status = 200 if account in self.accounts else 201
            self.accounts.add(account)
            return status, {}, {"Location": f"https://{NAME}/account/{account}"}
        if (account := header["kid"].rpartition("/")[2]) not in self.accounts:
            return 400, _describe_problem("accountDoesNotExist"), {}
        if kind == "newOrder":
            return self._place(account, payload["identifiers"][0]["value"])
        if kind == "account":
            return 200, {}, {}
        order = self.orders[int(name)]
        if kind == "finalize" and order.status != "ready":
            return 403, _describe_problem("orderNotReady"), {}
        return 200, self._advance(order, kind, name, payload), {}

    def _place(self, account, host):
        if (seconds := math.ceil(self.limited_until - self._clock.monotonic())) > 0:
            self.refusals[host] += 1
            problem = _describe_problem("rateLimited", "too many new orders")
            return 429, problem, {"Retry-After": str(seconds)}
        order = SimpleNamespace(account=account, host=host, status="pending", proof="pending")
        self.orders.append(order)
        return 201, {}, {"Location": f"https://{NAME}/order/{len(self.orders) - 1}"}

    def _advance(self, order, kind, name, payload):
        now, kinds = self._clock.wall(), ["dns-01"] + ["http-01"] * (order.host[0] != "*")
        if kind in kinds and order.proof == "pending":
            order.proof, order.kind, order.due = "processing", kind, now + _VALIDATION_SECONDS
        if order.proof == "processing" and now >= order.due:
            is_valid = self._validate(order, f"token{name}")
            order.proof, order.status = ("valid", "ready") if is_valid else ("invalid", "invalid")
        if kind == "finalize":
            key = x509.load_der_x509_csr(b64decode(payload["csr"])).public_key()
            life = self.lifetimes.pop() if self.lifetimes else LIFE_SECONDS
            order.status, order.period = "valid", (now, now + life)
            order.pem = sign_certificate(NAME, order.host, key, int(name) + 1, order.period)
        if kind == "certificate":
            return order.pem
        link = f"https://{NAME}/{{}}/{name}".format
        if kind == "authorization":
            error = _describe_problem("unauthorized") if order.proof == "invalid" else None
            shared = {"status": order.proof, "token": f"token{name}", "error": error}
            return {
                "status": order.proof.replace("processing", "pending"),
                "challenges": [{"type": kind, "url": link(kind), **shared} for kind in kinds],
            }
        links = {kind: link(kind) for kind in ("finalize", "certificate")}
        return {"status": order.status, "authorizations": [link("authorization")], **links}

    def _validate(self, order, token):
        proof, host = f"{token}.{order.account}", order.host.removeprefix("*.")
        if order.kind == "dns-01":
            return (f"_acme-challenge.{host}.", _hash(proof)) in self.zone.records
        return self._fetch(host, f"/.well-known/acme-challenge/{token}") == proof
