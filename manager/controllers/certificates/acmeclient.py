"""The ACME exchanges (RFC 8555 and 9773). Runs in the child process.

certbot's `acme` signs and sends the requests. Its `ClientV2` is not used, because that cannot
resume an order from its URL, and drops the `Retry-After` of errors.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import re
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from email.utils import mktime_tz, parsedate_tz
from http import HTTPStatus
from typing import Any, override

import josepy.errors
import msgspec
import requests
from acme import client, errors, messages
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from josepy.interfaces import JSONDeSerializable
from josepy.jwa import ES256
from josepy.jwk import JWKEC

from manager.controllers.certificates.messages import (
    Failed,
    Issued,
    Job,
    Message,
    Ordered,
    Registered,
    RenewalInfo,
    Result,
    Warned,
)
from pki.chain import extension_of, key_to_pem, load_certificates, load_signing_key, new_key
from proto.clock import SystemClock
from proto.errors import ProviderError
from proto.objects.certificates import ManagedCertificate
from proto.system.backoff import grow_pause
from proto.text import whole_number

REQUEST_SECONDS_MAX = 30
NONCE_ATTEMPTS_MAX = 5
POLL_SECONDS_FIRST, POLL_SECONDS_MAX = 0.25, 5.0
POLLING_SECONDS_MAX = 150
"""How long the child waits for a validation or a signature, before the leader schedules a retry."""
FAILING_SECONDS_MAX = 15
"""How long it waits for a validation that has an error, but that the server may still repeat."""
POLL_HINT_SECONDS_MAX = 10
"""The longest `Retry-After` that polling follows. ZeroSSL answers polls with a whole day."""

# Source: Let's Encrypt's limits (boulder, ratelimits/limiter.go). Those of one host need not name
# it: "too many certificates (5) already issued for this exact set of identifiers".
_ACCOUNT_LIMIT = re.compile(
    r"new orders|pending authorizations|this account|this IP address|too many requests",
    re.IGNORECASE,
)

_HTTP_PROBLEM = "HTTP"
"""The type of an error that is no ACME problem document, such as that of the server's proxy."""

_clock = SystemClock()


class _Problem(msgspec.Struct):
    type: str = ""
    detail: str = ""

    @override
    def __str__(self) -> str:
        return f"{self.detail or 'no reason given'} ({self.type.rpartition(':')[2] or 'unknown'})"


class _Challenge(msgspec.Struct):
    type: str
    url: str
    status: str
    token: str = ""
    error: _Problem | None = None


class _Authorization(msgspec.Struct):
    status: str
    challenges: list[_Challenge] = []

    @property
    def problem(self) -> _Problem | None:
        """The error of a challenge. A server may send an empty one while all is well."""
        problems = (item.error for item in self.challenges if item.error != _Problem())
        return next(filter(None, problems), None)


class _Order(msgspec.Struct):
    status: str
    authorizations: list[str] = []
    finalize: str = ""
    certificate: str = ""
    error: _Problem | None = None


class _Directory(msgspec.Struct, rename="camel"):
    new_nonce: str
    new_account: str
    new_order: str
    renewal_info: str = ""


class _Window(msgspec.Struct):
    start: datetime
    end: datetime


class _Renewal(msgspec.Struct, rename="camel"):
    suggested_window: _Window


class _Payload(JSONDeSerializable):
    """Any JSON object, in the form that `acme` signs."""

    def __init__(self, members: dict[str, Any]) -> None:
        self._members = members

    @override
    def to_partial_json(self) -> dict[str, Any]:
        return self._members

    @classmethod
    @override
    def from_json(cls, jobj: Any) -> _Payload:
        return cls(jobj)


def _base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def retry_after(text: str, now: float) -> float:
    """Return the seconds that a `Retry-After` header asks for; 0 if it is unreadable."""
    if (seconds := whole_number(text.strip())) is not None:
        return seconds
    try:
        date = parsedate_tz(text)
        return max(0.0, mktime_tz(date) - now) if date else 0.0
    except ValueError, OverflowError:
        return 0.0


def _affects_all_hosts(status: int, problem: _Problem, host: str) -> bool:
    """Tell whether an error would hit other orders too. If in doubt, each finds out for itself."""
    if ".".join(host.split(".")[-2:]) in problem.detail:
        return False
    if status == HTTPStatus.TOO_MANY_REQUESTS:
        return problem.type == _HTTP_PROBLEM or _ACCOUNT_LIMIT.search(problem.detail) is not None
    return status > HTTPStatus.INTERNAL_SERVER_ERROR


def _renewal_id(chain_pem: str) -> str:
    """Return a certificate's identifier for renewal information; "" if it has none."""
    leaf = load_certificates(chain_pem.encode(), "the certificate")[0]
    authority = extension_of(leaf, x509.AuthorityKeyIdentifier)
    if authority is None or authority.key_identifier is None:
        return ""
    serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)
    return f"{_base64(authority.key_identifier)}.{_base64(serial)}"


class _Client:
    """The requests of one job.

    Attributes:
        status: that of the last response.
        retry_seconds: its `Retry-After`.
    """

    def __init__(self, job: Job, report: Callable[[Message], None]) -> None:
        self._job, self._report = job, report
        self._key = JWKEC.load(job.account.key_pem.encode())
        self._net = client.ClientNetwork(
            self._key, alg=ES256, user_agent="swarmd", timeout=REQUEST_SECONDS_MAX
        )
        self._net.session.hooks["response"].append(self._note)
        self._directory = _Directory("", "", "")
        self.status, self.retry_seconds = 0, 0.0

    def _note(self, response: requests.Response, **_: Any) -> None:
        self.status = response.status_code
        self.retry_seconds = retry_after(response.headers.get("Retry-After", ""), _clock.wall())

    def _post(self, url: str, members: dict[str, Any] | None = None) -> requests.Response:
        payload = None if members is None else _Payload(members)
        attempts = NONCE_ATTEMPTS_MAX
        while True:
            attempts -= 1
            try:
                return self._net.post(url, payload, new_nonce_url=self._directory.new_nonce)
            except messages.Error as error:
                if error.code != "badNonce" or not attempts:
                    raise

    def _use_account(self, url: str) -> None:
        self._net.account = messages.RegistrationResource(uri=url, body=messages.Registration())

    def _is_rejection(self) -> bool:
        return self.status // 100 == 4 and self.status != HTTPStatus.TOO_MANY_REQUESTS  # noqa: PLR2004

    def close(self) -> None:
        """Close the connections."""
        self._net.session.close()

    def run(self) -> Result:
        """Do the job; `failure` explains the exceptions."""
        job = self._job
        found = self._net.get(job.settings.directory).content
        self._directory = msgspec.json.decode(found, type=_Directory)
        if job.certificate is None:
            return self._register()
        if not job.is_order:
            return self._renewal_info(job.certificate)
        self._use_account(job.account.url)
        return self._order(job.certificate)

    def _register(self) -> Registered:
        settings = self._job.settings
        contact = [f"mailto:{settings.email}"] if settings.email else []
        members: dict[str, Any] = {"termsOfServiceAgreed": True, "contact": contact}
        if settings.eab_key:
            members["externalAccountBinding"] = messages.ExternalAccountBinding.from_data(
                self._key.public_key(),
                settings.eab_key_id,
                settings.eab_key,
                messages.Directory({"newAccount": self._directory.new_account}),
            )
        response = self._post(self._directory.new_account, members)
        url = self._location(response)
        if response.status_code == HTTPStatus.OK:  # It existed, perhaps with another address.
            self._use_account(url)
            self._post(url, {"contact": contact})
        return Registered(url)

    def _location(self, response: requests.Response) -> str:
        if "Location" not in response.headers:
            raise ProviderError("the ACME server has sent no Location header")
        return response.headers["Location"]

    def _renewal_info(self, row: ManagedCertificate) -> RenewalInfo:
        base, name = self._directory.renewal_info, _renewal_id(row.chain_pem)
        if not base or not name:
            return RenewalInfo()
        found = self._net.get(f"{base.rstrip('/')}/{name}").content
        window = msgspec.json.decode(found, type=_Renewal).suggested_window
        return RenewalInfo((window.start.timestamp(), window.end.timestamp()), self.retry_seconds)

    def _place(self, row: ManagedCertificate) -> Ordered:
        members: dict[str, Any] = {"identifiers": [{"type": "dns", "value": row.host}]}
        response = None
        is_known = self._directory.renewal_info and row.directory == self._job.settings.directory
        if is_known and (replaced := _renewal_id(row.chain_pem)):
            try:
                response = self._post(self._directory.new_order, members | {"replaces": replaced})
            except errors.Error:
                if not self._is_rejection():  # An earlier order may have claimed to replace it.
                    raise
        if response is None:
            response = self._post(self._directory.new_order, members)
        return Ordered(self._location(response), key_to_pem(new_key()))

    def _polls(self) -> Iterator[float]:
        """Yield the seconds so far before each request for a state, until the time is up."""
        start, pause = _clock.monotonic(), POLL_SECONDS_FIRST
        while True:
            yield _clock.monotonic() - start
            seconds = max(pause, min(self.retry_seconds, POLL_HINT_SECONDS_MAX))
            if _clock.monotonic() + seconds > start + POLLING_SECONDS_MAX:
                return
            time.sleep(seconds)
            pause = grow_pause(pause, 0.0, POLL_SECONDS_MAX)

    def _order(self, row: ManagedCertificate) -> Issued | Failed:
        if row.order is not None and row.order.account_url == self._job.account.url:
            placed, is_resumed = Ordered(row.order.url, row.order.key_pem), True
        else:
            placed, is_resumed = self._place(row), False
            self._report(placed)
        order = msgspec.json.decode(self._post(placed.url).content, type=_Order)
        for url in order.authorizations:
            if problem := self._authorize(url, row.host, is_resumed=is_resumed):
                return Failed(problem, is_final=True)
        for _ in self._polls():
            order = msgspec.json.decode(self._post(placed.url).content, type=_Order)
            if order.status == "ready":
                found = self._post(order.finalize, {"csr": _csr(row.host, placed.key_pem)})
                order = msgspec.json.decode(found.content, type=_Order)
            if order.status in {"valid", "invalid"}:
                break
        else:
            return Failed("the ACME server has not finished the certificate yet")
        if order.status == "invalid":
            return Failed(f"the order is invalid: {order.error or 'it has expired'}", is_final=True)
        return Issued(self._post(order.certificate).text)

    def _authorize(self, url: str, host: str, *, is_resumed: bool) -> str:
        """Prove control of a host; return why the server has rejected the proof, or ""."""
        kind = "dns-01" if self._job.settings.uses_dns(host) else "http-01"
        found = msgspec.json.decode(self._post(url).content, type=_Authorization)
        challenge = next((item for item in found.challenges if item.type == kind), None)
        if challenge is None and found.status == "pending":
            return f"the ACME server does not offer the challenge {kind}"
        with contextlib.ExitStack() as stack:
            if challenge is not None:
                # After a fail-over, the server may be validating already, or have finished.
                # A new order may get a stuck challenge again; ask for a retry (RFC 8555, 8.2).
                is_stuck = challenge.status == "processing" and not is_resumed
                is_new = found.status == "pending" and (challenge.status == "pending" or is_stuck)
                if kind == "dns-01":
                    stack.callback(self._publish_record(host, challenge.token, is_new=is_new))
                if is_new:
                    self._post(challenge.url, {})
            try:
                found = self._await_validation(url)
            except OSError, errors.Error:
                # The server may still look for the record. The resumed order removes it.
                if found.status == "pending" and not self._is_rejection():
                    stack.pop_all()
                raise
        if found.status == "valid":
            return ""
        # ZeroSSL leaves a failed validation pending, so resuming that order would never end.
        state = "still pending" if found.status == "pending" else found.status
        return f"the challenge {kind} was not passed: {found.problem or f'it is {state}'}"

    def _await_validation(self, url: str) -> _Authorization:
        found = _Authorization("pending")
        for seconds in self._polls():
            found = msgspec.json.decode(self._post(url).content, type=_Authorization)
            if found.status != "pending" or (found.problem and seconds >= FAILING_SECONDS_MAX):
                break
        return found

    def _publish_record(self, host: str, token: str, *, is_new: bool) -> Callable[[], None]:
        """Publish a new challenge's record; return the function that removes it."""
        from manager.controllers.certificates.dns01 import change_record  # noqa: PLC0415 -- HTTP-01 does not need dnspython

        settings = self._job.settings.dns
        proof = f"{token}.{self._job.account.thumbprint}"
        value = _base64(hashlib.sha256(proof.encode()).digest())
        if is_new:
            change_record(settings, host, value, is_present=True)
            time.sleep(settings.wait_seconds)

        def remove() -> None:
            try:
                change_record(settings, host, value, is_present=False)
            except ProviderError as error:
                self._report(Warned(error.message))

        return remove

    def failure(self, error: Exception) -> Failed:
        """Explain an exception of `run`."""
        directory, row = self._job.settings.directory, self._job.certificate
        if isinstance(error, ProviderError):
            return Failed(error.message)
        if isinstance(error, OSError):
            cause: BaseException = error
            while inner := cause.__cause__ or cause.__context__:
                cause = inner
            is_tls = isinstance(error, requests.exceptions.SSLError)
            hint = "; if it has a private CA, specify --acme-ca" if is_tls else ""
            return Failed(f"cannot reach {directory}: {cause}{hint}", is_shared=True)
        if self.status < HTTPStatus.BAD_REQUEST:
            return Failed(f"{directory} does not respond as an ACME server does", is_shared=True)
        problem = _Problem(detail=f"status {self.status}", type=_HTTP_PROBLEM)
        if isinstance(error, messages.Error):
            problem = _Problem(str(error.typ), str(error.detail or ""))
        # With any other status, `Retry-After` is a hint for polling.
        must_wait = self.status in {HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE}
        is_lost = problem.type.endswith(":accountDoesNotExist")
        return Failed(
            f"the ACME server responded: {problem}",
            is_final=self._is_rejection() and not problem.type.endswith(":badNonce"),
            is_rate_limit=self.status == HTTPStatus.TOO_MANY_REQUESTS,
            is_shared=row is not None and _affects_all_hosts(self.status, problem, row.host),
            is_account_lost=is_lost,
            retry_seconds=self.retry_seconds if must_wait else 0.0,
        )


def _csr(host: str, key_pem: str) -> str:
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    names = x509.SubjectAlternativeName([x509.DNSName(host)])
    key = load_signing_key(key_pem.encode(), "the key of the order")
    request = builder.add_extension(names, critical=True).sign(key, hashes.SHA256())
    return _base64(request.public_bytes(serialization.Encoding.DER))


def do_job(job: Job, report: Callable[[Message], None]) -> Result:
    """Do a job; `report` returns once an `Ordered` is stored."""
    acme = _Client(job, report)
    try:
        return acme.run()
    except (
        ProviderError,
        OSError,
        errors.Error,
        josepy.errors.Error,
        msgspec.DecodeError,
    ) as error:
        return acme.failure(error)
    finally:
        acme.close()
