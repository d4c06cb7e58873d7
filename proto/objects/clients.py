"""Certificates with which people and programs use the API from other machines."""

from __future__ import annotations

from proto.ids import ClientID
from proto.objects.spec import Stored


class ClientCertificate(Stored, frozen=True):
    """A certificate that was issued to a client. It is accepted as long as this row exists.

    Attributes:
        id: the common name of the certificate.
        name: the name that the client was given.
        valid_until: when the certificate expires, in seconds since the epoch.
        root_digest: hexadecimal SHA-256 of the PEM of the root certificate that issued it. The
            certificate is refused when the cluster does not trust this root any more.
        account_id: the account whose rights it has; "" for an administrator's without an account.
        parent_id: the API token with which it was created, and with which it ends; "" for none.
        is_session: whether `context login` has created it, so that a new password revokes it.
    """

    id: ClientID
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    valid_until: float = 0.0
    root_digest: str = ""
    account_id: str = ""
    parent_id: str = ""
    is_session: bool = False
