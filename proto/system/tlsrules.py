"""How strictly TLS clients check the certificates of outside servers."""

import ssl


def accept_plain_cas(context: ssl.SSLContext) -> None:
    """Let a context accept a trusted CA that has no key usage, as Docker and curl do.

    `openssl req -x509` creates such a CA. The default context rejects it.
    """
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
