"""The random parts of certificates, which the cryptography library draws itself."""

from __future__ import annotations

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from proto.world import external


@external
def generate_private_key() -> ec.EllipticCurvePrivateKey:
    """Return a new ECDSA P-256 key."""
    return ec.generate_private_key(ec.SECP256R1())


@external
def generate_serial_number() -> int:
    """Return the serial number for a new certificate."""
    return x509.random_serial_number()
