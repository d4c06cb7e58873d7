"""The real `dns-lexicon` against mocks of three providers' APIs."""

import io
import json
import logging
import re
from urllib.parse import parse_qsl, unquote, urlsplit

import botocore.awsrequest
import botocore.httpsession
import dns.name
import dns.resolver
import pytest
import requests
import urllib3

from manager.certificates.dnssettings import change_dns, needs_trial
from manager.controllers.certificates.dns01 import change_record
from manager.controllers.dnsnames import provider
from manager.controllers.dnsnames.jobs import do_job
from manager.controllers.dnsnames.messages import Job
from proto.errors import InvalidError
from proto.objects.certificates import DnsSettings
from proto.routing.issuer import DnsChange

TOKEN, ZONE, NAMES = "right-token", "example.com", ("example.com", "*.example.com")
A, B, C, OTHER = (f"192.0.2.{i}" for i in (1, 2, 3, 99))


class Api:
    """A zone as triples of name, type and value. With `drops`, changes only seem to succeed."""

    def __init__(self):
        self.rows, self.changes, self.status, self.drops, self.served = set(), 0, 0, False, set()

    def change(self, added=(), removed=()):
        """Carry a request out."""
        self.changes += 1
        if not self.drops:
            self.rows = self.rows.difference(removed).union(added)

    def list_values(self, name, kind="A"):
        """Return the values of a record."""
        return sorted(row[2] for row in self.rows if row[:2] == (name, kind))

    def answer(self, request):
        """Return the status and the body. A refusal repeats the credentials."""
        url = urlsplit(request.url)
        if self.status or TOKEN not in str(request.headers["Authorization"]):
            return (
                self.status or 401,
                f"<Error><Message>{request.headers['Authorization']}</Message></Error>",
            )
        handle = getattr(self, "_" + re.search("cloudflare|hetzner|route53", url.hostname)[0])
        answer = handle(request.method, unquote(url.path), dict(parse_qsl(url.query)), request.body)
        return 200, answer if isinstance(answer, str) else json.dumps(answer)

    def _cloudflare(self, method, path, query, body):
        """Each page has one row."""
        rows = [{"name": ZONE, "id": "z"}]
        if method == "POST":
            self.change([tuple(map(json.loads(body).get, ("name", "type", "content")))])
        elif method == "DELETE":
            self.change(removed=[tuple(path.rpartition("/")[2].split(","))])
        elif path.endswith("dns_records"):
            rows = [
                {"name": n, "type": t, "content": v, "id": f"{n},{t},{v}", "ttl": 60}
                for n, t, v in sorted(self.rows)
                if (n, t, v) == (query["name"], query["type"], query.get("content", v))
            ]
        page = int(query.get("page", 1))
        pages = {"page": page, "total_pages": len(rows)}
        return {"success": True, "result": rows[page - 1 : page], "result_info": pages}

    def _hetzner(self, method, path, query, body):
        def expand(name):
            return ZONE if name in {"", "@"} else f"{name}.{ZONE}"

        if method == "POST":
            name, kind, _, action = path.split("/")[-4:]
            assert name, "the API calls the apex @"
            rows = [
                (expand(name), kind, row["value"].strip('"')) for row in json.loads(body)["records"]
            ]
            self.change(*((rows, ()) if action == "add_records" else ((), rows)))
            return {"action": {"status": "success"}}
        sets = [
            {
                "name": n.removesuffix(ZONE)[:-1] or "@",
                "type": t,
                "ttl": 60,
                "records": [{"value": v}],
            }
            for n, t, v in sorted(self.rows)
            if t == query.get("type") and (not query.get("name") or n == expand(query["name"]))
        ]
        return {
            "zone": {"id": 1},
            "rrsets": sets,
            "meta": {"pagination": {"page": 1, "last_page": 1}},
        }

    def _route53(self, method, path, _query, body):
        """It lists `*` as an octal escape, and has one set for each name and type."""
        if "hostedzonesbyname" in path:
            zone = f"<HostedZone><Id>/hostedzone/Z</Id><Name>{ZONE}.</Name></HostedZone>"
            return f"<R><HostedZones>{zone}</HostedZones><IsTruncated>false</IsTruncated></R>"
        if method == "POST":
            action, name, kind = re.search(
                r"<Action>(\w+).*<Name>(.*?)\.<.*<Type>(\w+)", body.decode()
            ).groups()
            name = name.replace(r"\052", "*")
            former = [(name, kind, value) for value in self.list_values(name, kind)]
            rows = [(name, kind, v) for v in re.findall(r'<Value>"?(.*?)"?<', body.decode())]
            if action != "CREATE" or not former:
                self.change(rows * (action != "DELETE"), former)
            return "<R/>"
        sets = "".join(
            f"<ResourceRecordSet><Name>{name.replace('*', r'\052')}.</Name><Type>{kind}</Type>"
            "<TTL>60</TTL><ResourceRecords>"
            + "".join(
                f"<ResourceRecord><Value>{quote}{v}{quote}</Value></ResourceRecord>"
                for v in self.list_values(name, kind)
            )
            + "</ResourceRecords></ResourceRecordSet>"
            for name, kind in sorted({row[:2] for row in self.rows})
            for quote in ['"' * (kind == "TXT")]
        )
        sets = f"<ResourceRecordSets>{sets}</ResourceRecordSets>"
        return f"<R>{sets}<IsTruncated>false</IsTruncated></R>"


@pytest.fixture(autouse=True)
def restore_logging():
    """The code under test has a process of its own, whose logging it turns off."""
    yield
    logging.disable(logging.NOTSET)


@pytest.fixture(params=["cloudflare", "hetzner", "route53"])
def api(request, monkeypatch):
    """No request and no lookup leaves the process."""
    api = Api()
    credentials = {"auth_token": TOKEN}
    if request.param == "route53":
        credentials = {"auth_access_key": TOKEN, "auth_access_secret": "signing-key"}
    api.settings = DnsSettings(provider=request.param, credentials=credentials, names=NAMES)

    def send(_adapter, sent, **_options):
        response = requests.Response()
        response.status_code, text = api.answer(sent)
        response.raw, response.url = io.BytesIO(text.encode()), sent.url
        response.headers["Retry-After"] = "90" * (response.status_code == 429)
        return response

    def send_to_aws(_session, sent):
        status, text = api.answer(sent)
        raw = urllib3.HTTPResponse(io.BytesIO(text.encode()), preload_content=False)
        return botocore.awsrequest.AWSResponse(sent.url, status, {}, raw)

    monkeypatch.setattr(requests.adapters.HTTPAdapter, "send", send)
    monkeypatch.setattr(botocore.httpsession.URLLib3Session, "send", send_to_aws)
    monkeypatch.setattr(dns.resolver, "zone_for_name", lambda *_, **__: dns.name.from_text(ZONE))
    monkeypatch.setattr(provider, "_find_target", lambda name: name)
    monkeypatch.setattr(provider._ProviderRecords, "list_served", lambda *_: api.served)
    return api


def _update(api, serving, gone=()):
    return do_job(Job(api.settings, NAMES, serving, gone, (A, B, C)))


def test_names_follow_and_other_records_stay(api):
    """Nothing is written while nothing differs, and no record becomes empty."""
    api.rows = {(ZONE, "A", OTHER), (f"www.{ZONE}", "A", A)}
    assert [row.addresses for row in _update(api, [A, B, C]).names] == [(A, B, C, OTHER), (A, B, C)]
    changes = api.changes
    _update(api, [A, B, C])
    assert api.changes == changes
    _update(api, [C], [A, B])
    _update(api, [], [A, B, C])
    assert [api.list_values(name) for name in (*NAMES, f"www.{ZONE}")] == [[OTHER], [C], [A]]


def test_challenges_share_a_record(api):
    """A host and its wildcard have one each."""
    change_record(api.settings, ZONE, "one", is_present=True)
    change_record(api.settings, f"*.{ZONE}", "two", is_present=True)
    change_record(api.settings, ZONE, "one", is_present=False)
    assert not do_job(Job(api.settings, [ZONE], probe="probe")).names[0].error
    assert api.rows == {(f"_acme-challenge.{ZONE}", "TXT", "two")}


def test_change_that_only_seems_to_succeed_is_an_error(api):
    """The dead address is not removed either, since the new one is missing."""
    api.rows, api.drops = {(name, "A", A) for name in NAMES}, True
    assert all("but not stored" in row.error for row in _update(api, [B], [A]).names)
    assert api.changes == len(NAMES)
    assert "but not stored" in do_job(Job(api.settings, [ZONE], probe="probe")).names[0].error


def test_name_behind_a_cdn_is_left_alone(api):
    """A record without the CDN would expose the server."""
    api.rows, api.served = {(name, "A", A) for name in NAMES}, {"198.51.100.7"}
    assert all("behind a CDN" in row.error for row in _update(api, [A, B]).names)
    assert api.changes == 0


def test_refusal_shows_no_credentials(api, capfd, caplog):
    """Also if the provider repeats them."""
    api.status = 403
    (error, _) = (row.error for row in _update(api, [A]).names)
    assert f"provider {api.settings.provider} has failed" in error
    assert TOKEN not in error + "".join(capfd.readouterr()) + repr(api.settings) + caplog.text


@pytest.mark.parametrize("api", ["cloudflare"], indirect=True)
def test_limit_of_requests_ends_the_job(api):
    """The leader waits for as long as the provider says."""
    api.status = 429
    report = _update(api, [A])
    assert (report.retry_seconds, [bool(row.error) for row in report.names]) == (90, [True, True])


def test_settings():
    """Only what could make a write fail is tried again."""
    given = DnsChange(
        provider="hetzner", credentials={"auth-token": TOKEN}, names=("Example.com.",)
    )
    first = change_dns(DnsSettings(), given)
    assert (first.names, first.credentials) == ((ZONE,), {"auth_token": TOKEN})
    changes = DnsChange(), DnsChange(names=("",)), DnsChange(names=NAMES), DnsChange(ttl_seconds=5)
    assert [needs_trial(first, change_dns(first, c)) for c in changes] == [False, False, True, True]
    for change, text in (
        (DnsChange(hook="/hook"), "--dns-name needs"),
        (DnsChange(provider="cloudflare"), "needs --dns-credentials"),
        (DnsChange(credentials={"auth_token": "new"}, names=()), "need a zone"),
        (DnsChange(provider="hetzner", server="ns.test"), "only one of"),
    ):
        with pytest.raises(InvalidError, match=text):
            change_dns(first, change)
