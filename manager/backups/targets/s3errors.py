"""Says what to do about the errors of an S3 target. Pure.

Source: Amazon S3's "Error responses", and "Required permissions for Amazon S3 API operations".
"""

from __future__ import annotations

from http import HTTPStatus

from manager.backups.targets.validation import explain_error

_PERMISSIONS = {
    "list": "s3:ListBucket",
    "read": "s3:GetObject, and with SSE-KMS kms:Decrypt",
    "write": "s3:PutObject, and with SSE-KMS kms:GenerateDataKey",
    "delete": "s3:DeleteObject, and no retention rule may forbid it",
}
_EXPLANATIONS = {
    "InvalidObjectState": (
        "it is in an archive storage class (InvalidObjectState): restore the bucket's objects to "
        "a class that can be read, and remove the lifecycle rule that moves them"
    ),
    "RequestTimeTooSkewed": "this machine's clock is wrong (RequestTimeTooSkewed)",
}


def is_s3_outage(status: int, code: str) -> bool:
    """Tell whether a failure may pass by itself; `status` is 0 if there was no response."""
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return status not in {HTTPStatus.NOT_IMPLEMENTED, HTTPStatus.INSUFFICIENT_STORAGE}
    passing = {0, HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS}
    return status in passing or code in {"RequestTimeout", "OperationAborted"}


def explain_s3_error(bucket: str, verb: str, status: int, code: str, text: str) -> str:
    """Return the reason of a failure to list, read, write or delete."""
    if code == "NoSuchBucket":
        return f"the bucket {bucket} does not exist: create it first"
    if code in {"SignatureDoesNotMatch", "InvalidAccessKeyId"}:
        return explain_error(code)
    if code in _EXPLANATIONS:
        return _EXPLANATIONS[code]
    if status == HTTPStatus.FORBIDDEN:
        return f"{text}; this needs {_PERMISSIONS[verb]}"
    if "wrong_version_number" in text or "record layer failure" in text:
        return "the server gives an HTTP response to HTTPS: check the --endpoint"
    return text
