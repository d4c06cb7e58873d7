"""What the connections to OIDC and LDAP servers have in common."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ssl
from collections.abc import AsyncIterator

from proto.errors import ProviderError, reason_of
from proto.objects import IdentityProvider
from proto.system.tlsrules import accept_plain_cas

PROVIDER_SECONDS_MAX = 10.0
RESPONSE_BYTES_MAX = 1 << 20


@functools.lru_cache(maxsize=4)
def _context(ca_pem: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=ca_pem or None)
    accept_plain_cas(context)
    return context


async def tls_context(provider: IdentityProvider) -> ssl.SSLContext:
    """Return the context that verifies a provider by its own CA, or else by the system's."""
    return await asyncio.to_thread(_context, provider.ca_pem)  # The system's take 30 ms to load.


@contextlib.asynccontextmanager
async def talking_to(provider: IdentityProvider) -> AsyncIterator[None]:
    """Limit the time of an exchange, and report a failure of the network as `ProviderError`."""
    try:
        async with asyncio.timeout(PROVIDER_SECONDS_MAX):
            yield
    except TimeoutError:
        raise ProviderError(
            f"{provider.url} did not respond within {PROVIDER_SECONDS_MAX:.0f} s"
        ) from None
    except (OSError, UnicodeError) as error:
        raise ProviderError(f"cannot reach {provider.url}: {reason_of(error)}") from error
