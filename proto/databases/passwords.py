"""The script that changes PostgreSQL's password, and the digest that a backup keeps. Pure."""

from __future__ import annotations

import hashlib
import hmac

from proto.databases.dumps import POSTGRES_LOGIN

VARIABLE = "POSTGRES_PASSWORD"
UNKNOWN_DIGEST = "unknown"
"""It matches no password."""

# `\password` sends the server only a hash, of the kind that it is set to. Without a terminal it
# reads its input, and `printf` is part of the shell, so no argument list has the password.
SET_PASSWORD = rf"""{POSTGRES_LOGIN}
IFS= read -r new; IFS= read -r former
timeout "$1" sh -c 'until pg_isready -q; do sleep 0.1; done' ||
  {{ echo "error: the server accepts no connections on its usual socket" >&2; exit 1; }}
export PGOPTIONS="-c log_statement=none -c log_min_duration_statement=-1
  -c log_min_error_statement=panic -c default_transaction_read_only=off"
for PGPASSWORD in "$former" "$PGPASSWORD" "$new"; do
  if printf '%s\n' "$new" "$new" | psql -Xqw -v ON_ERROR_STOP=1 -d template1 -c '\password'; then
    exit 0
  fi
done
exit 1
"""


def encode_input(password: bytes, former: bytes) -> bytes:
    """Return the input of `SET_PASSWORD`. As for `initdb`, only the first line of each counts."""
    return b"".join(text.partition(b"\n")[0].rstrip(b"\r") + b"\n" for text in (password, former))


def hash_password(password: bytes, salt: str) -> str:
    """Return a digest that begins with its salt."""
    return f"{salt}:{hmac.new(salt.encode(), password, hashlib.sha256).hexdigest()}"


def matches_digest(password: bytes, digest: str) -> bool:
    """Tell whether `hash_password` has made a digest of this password."""
    return hash_password(password, digest.rpartition(":")[0]) == digest
