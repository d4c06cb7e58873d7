"""The client of certificate authorities outside the cluster: CFSSL's protocol over mutual TLS.

The request is `POST <url>` with `{"certificate_request", "subject", "hosts"}`, the answer
`{"success", "result": {"certificate"}}`. The authorities are asked one after the other, in the
order of the cluster's spec, until one signs. A certificate is checked before it is used, because a
node with a wrong one could not connect to the others any more.

Source of the protocol: CFSSL doc/api/endpoint_authsign.txt and endpoint_sign.txt; of the fields
that Swarm's managers send: swarmkit ca/external.go.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import aiohttp
import msgspec
import structlog
from cryptography import x509

from manager.authority.external_rules import authorities_for, check_external_cas
from manager.authority.issue import Signer, load_csr
from pki.chain import (
    extension_of,
    is_authority,
    is_issued_by,
    load_certificates,
    public_key_der,
    to_pem,
)
from pki.contexts import client_context
from pki.identity import Credentials, read_identity, subject_alternative_names
from proto.errors import DeniedError, InvalidError, UnavailableError
from proto.ids import NodeID
from proto.objects import Cluster, ExternalCA, root_certificates_pem
from proto.parsing.json_text import JsonError, decode_json

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

# Source: swarmkit ca/external.go (the time-out of a request).
ANSWER_SECONDS_MAX = 5.0
ANSWER_BYTES_MAX = 256 * 1024
# Source: swarmkit ca/external.go (ExternalCrossSignProfile).
CROSS_SIGN_PROFILE = "CA"


__all__ = ["check_external_cas", "cross_sign_externally", "sign_externally"]


class _Result(msgspec.Struct):
    certificate: str = ""


class _Message(msgspec.Struct):
    message: str = ""


class _Answer(msgspec.Struct):
    """CFSSL's answer."""

    success: bool = False
    result: _Result | None = None
    errors: list[_Message] | None = None


async def sign_externally(
    cluster: Cluster,
    signer: Signer,
    csr_pem: bytes,
    *,
    node_id: NodeID,
    role: str,
    credentials: Credentials | None,
    now: float,
) -> bytes | None:
    """Have a node's certificate signed by an external authority, if the cluster has one.

    Args:
        cluster: the cluster's row.
        signer: its root certificate has to be the issuer.
        csr_pem: the node's certificate request.
        node_id: the node's ID, the certificate's common name.
        role: the node's role, the certificate's organizational unit.
        credentials: this manager's own, by which the authority knows it.
        now: seconds since the epoch.

    Returns:
        The certificate with its intermediate ones; None if no external authority is set for the
        signer's root certificate.

    Raises:
        UnavailableError: no external authority signed, with the reason of each.
    """
    authorities = authorities_for(cluster, signer.certificate_pem)
    if not authorities:
        return None
    names = subject_alternative_names(node_id, role, cluster.id)
    body = {
        "certificate_request": csr_pem.decode("ascii"),
        "subject": {"CN": node_id, "names": [{"OU": role, "O": cluster.id}]},
        "hosts": list(names),
    }

    def check(certificate: x509.Certificate) -> None:
        identity = read_identity(to_pem(certificate).encode())
        if (identity.node_id, identity.role, identity.cluster_id) != (node_id, role, cluster.id):
            raise InvalidError(
                f"the certificate is for CN={identity.node_id} OU={identity.role} "
                f"O={identity.cluster_id}, but the request was for CN={node_id} OU={role} "
                f"O={cluster.id}"
            )
        _check_issued(certificate, signer.certificate_pem, load_csr(csr_pem), now)
        _check_node(certificate, names)

    certificate = await _ask_all(cluster, authorities, body, credentials, check)
    return (to_pem(certificate) + signer.intermediates_pem).encode()


async def cross_sign_externally(
    cluster: Cluster,
    root: x509.Certificate,
    csr_pem: bytes,
    *,
    credentials: Credentials | None,
    now: float,
) -> str:
    """Have a new root certificate signed by the present one, whose key an external authority has.

    Args:
        cluster: the cluster's row.
        root: the new root certificate.
        csr_pem: a certificate request with the new root's subject, signed by the new root's key.
        credentials: this manager's own, by which the authority knows it.
        now: seconds since the epoch.

    Returns:
        The certificate, in PEM.

    Raises:
        InvalidError: no external authority is set for the present root certificate.
        UnavailableError: no external authority signed, with the reason of each.
    """
    authorities = authorities_for(cluster, cluster.root_ca_certificate_pem)
    if not authorities:
        raise InvalidError(
            "the cluster does not have the root CA key, and no external CA is configured, so the "
            "new root cannot be cross-signed; set one with: swarm ca --external-ca"
        )
    body = {
        "certificate_request": csr_pem.decode("ascii"),
        "profile": CROSS_SIGN_PROFILE,
    }

    def check(certificate: x509.Certificate) -> None:
        _check_issued(certificate, cluster.root_ca_certificate_pem, root.public_key(), now)
        if certificate.subject != root.subject:
            raise InvalidError("the certificate's subject does not match the new root certificate")
        if not is_authority(certificate):
            raise InvalidError("the certificate for the new root is not a CA certificate")

    return to_pem(await _ask_all(cluster, authorities, body, credentials, check))


def _check_issued(certificate: x509.Certificate, issuer_pem: str, key: object, now: float) -> None:
    (issuer,) = load_certificates(issuer_pem.encode(), "the root certificate")
    if not is_issued_by(certificate, issuer):
        raise InvalidError("the certificate was not signed by the cluster's root certificate")
    if public_key_der(certificate.public_key()) != public_key_der(key):
        raise InvalidError("the certificate's key does not match the request")
    begin = certificate.not_valid_before_utc.timestamp()
    end = certificate.not_valid_after_utc.timestamp()
    if not begin <= now < end:
        raise InvalidError(
            "the certificate is not currently valid: the clocks of the external CA and this "
            "manager differ"
        )


def _check_node(certificate: x509.Certificate, names: Sequence[str]) -> None:
    if is_authority(certificate):
        raise InvalidError("the node certificate must not be a CA certificate")
    extension = extension_of(certificate, x509.SubjectAlternativeName)
    found = [] if extension is None else extension.get_values_for_type(x509.DNSName)
    missing = [name for name in names if name not in found]
    if missing:
        raise InvalidError(f"the certificate lacks the names {', '.join(missing)}")


async def _ask_all(
    cluster: Cluster,
    authorities: Sequence[ExternalCA],
    body: Mapping[str, Any],
    credentials: Credentials | None,
    check: Callable[[x509.Certificate], None],
) -> x509.Certificate:
    """Ask the authorities one after the other; return the first certificate that passes `check`."""
    reasons = []
    for authority in authorities:
        try:
            certificate = await _ask(cluster, authority, body, credentials)
            check(certificate)
        except (DeniedError, InvalidError, UnavailableError) as error:
            reasons.append(f"{authority.url}: {error.message}")
            log.warning("external_authority_failed", url=authority.url, error=error.message)
            continue
        return certificate
    raise UnavailableError(f"no external CA signed the certificate ({'; '.join(reasons)})")


async def _ask(
    cluster: Cluster,
    authority: ExternalCA,
    body: Mapping[str, Any],
    credentials: Credentials | None,
) -> x509.Certificate:
    trusted = authority.ca_cert or root_certificates_pem(cluster)
    context = client_context(trusted, credentials)
    timeout = aiohttp.ClientTimeout(total=ANSWER_SECONDS_MAX)
    try:
        async with (
            aiohttp.ClientSession(timeout=timeout, trust_env=False) as session,
            session.post(
                authority.url,
                data=msgspec.json.encode(body),
                headers={"Content-Type": "application/json"},
                ssl=context,
                allow_redirects=False,
            ) as response,
        ):
            data, status = await _bounded(response.content), response.status
    except TimeoutError:
        raise UnavailableError(f"it did not respond within {ANSWER_SECONDS_MAX:g} s") from None
    except (aiohttp.ClientError, ssl.SSLError, OSError) as error:
        raise UnavailableError(f"the request failed: {error}") from error
    if data is None:
        raise UnavailableError(f"its response is larger than {ANSWER_BYTES_MAX} bytes")
    try:
        answer = decode_json(data, _Answer)
    except JsonError:
        raise UnavailableError(
            f"it responded with status {status}, and not with a CFSSL response"
        ) from None
    if not answer.success or answer.result is None or not answer.result.certificate:
        said = "; ".join(one.message for one in answer.errors or ()) or f"status {status}"
        raise UnavailableError(f"it rejected the request: {said}")
    found = load_certificates(answer.result.certificate.encode(), "the external CA's response")
    return found[0]


async def _bounded(stream: aiohttp.StreamReader) -> bytes | None:
    """Read an answer; return None if it is longer than `ANSWER_BYTES_MAX`."""
    data = b""
    async for chunk in stream.iter_any():
        data += chunk
        if len(data) > ANSWER_BYTES_MAX:
            return None
    return data
