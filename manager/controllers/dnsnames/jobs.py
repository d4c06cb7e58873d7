"""Brings names up to date, or tries credentials. Runs in the child process."""

from __future__ import annotations

from manager.controllers.dnsnames.messages import Job, Report
from manager.controllers.dnsnames.opening import open_records
from manager.controllers.dnsnames.zones import LimitedError, Records
from manager.dnsnames.records import list_additions, list_removals
from proto.errors import ProviderError
from proto.objects.dnsnames import DnsName

ADDRESSES_MAX = 100
"""How many of a name's are reported."""


def do_job(job: Job) -> Report:
    """A name that fails does not hold up the others, unless the provider asks for a pause."""
    found: list[DnsName] = []
    for name in job.names:
        try:
            found.append(_probe(job, name) if job.probe else _update_name(job, name))
        except LimitedError as error:
            left = [DnsName(other, error=error.message) for other in job.names[len(found) :]]
            return Report([*found, *left], error.seconds)
        except ProviderError as error:
            found.append(DnsName(name, error=error.message))
    return Report(found)


def _probe(job: Job, name: str) -> DnsName:
    """Use the name of DNS-01, for which a key's policy is most likely to allow a text."""
    challenge, ttl_seconds = f"_acme-challenge.{name}", job.settings.ttl_seconds
    with open_records(job.settings, challenge, ttl_seconds, follows_alias=True) as records:
        records.add("TXT", job.probe)
        is_written = job.probe in records.list_values("TXT")
        records.remove("TXT", job.probe)
    if not is_written:
        raise ProviderError(f"a record for {challenge} was accepted, but not stored")
    return DnsName(name)


def _update_name(job: Job, name: str) -> DnsName:
    with open_records(job.settings, name, job.settings.ttl_seconds) as records:
        listed = {kind: records.list_values(kind) for kind in ("A", "AAAA")}
        if any(
            list_additions(kind, values, job.serving) or list_removals(values, job.gone)
            for kind, values in listed.items()
        ):
            _refuse_hidden(job, name, records, listed)
            listed = {
                kind: _update_record(job, name, records, kind, v) for kind, v in listed.items()
            }
    values = listed["A"] | listed["AAAA"]
    return DnsName(name, tuple(sorted(values)[:ADDRESSES_MAX]), max(values.values(), default=0))


def _refuse_hidden(
    job: Job, name: str, records: Records, listed: dict[str, dict[str, int]]
) -> None:
    """Without records of its own, a name may get a wildcard's, which says nothing."""
    known = {*job.own, *listed["A"], *listed["AAAA"]}
    if any(values and records.list_served(kind) - known for kind, values in listed.items()):
        raise ProviderError(
            f"visitors of {name} get other addresses than the provider lists, as behind a CDN, so "
            "its records are left alone: turn the CDN off, or leave this name out"
        )


def _update_record(
    job: Job, name: str, records: Records, kind: str, values: dict[str, int]
) -> dict[str, int]:
    if list_additions(kind, values, job.serving) or list_removals(values, job.gone):
        # All of them, since a name server may have answered with the values of a wildcard.
        for value in list_additions(kind, (), job.serving):
            records.add(kind, value)
        values = records.list_values(kind)
    if removals := list_removals(values, job.gone):
        for value in removals:
            records.remove(kind, value)
        values = records.list_values(kind)
    if wrong := list_additions(kind, values, job.serving) + list_removals(values, job.gone):
        raise ProviderError(f"the change of {wrong[0]} in {name} was accepted, but not stored")
    return values
