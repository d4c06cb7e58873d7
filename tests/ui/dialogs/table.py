"""A row for each dialog of the UI; `objects.py` creates what they act on."""

import re

from tests.ui.dialogs.comparison import (
    as_build_stream,
    as_certificate_request,
    as_pasted_project,
    count_days,
    merge_members,
    without_hashes,
    without_later_collection,
)
from tests.ui.dialogs.objects import ADMIN, COMPOSE, GIT_URL, HOOKS, MEMBER, PUBLIC_KEY
from tests.ui.dialogs.row import WARNING, Row

ROWS = []
SHARED = {"Collection": "/Shared"}
SECRET = "a long new password"


def rows_of(module, page="", **shared):
    """Return a function that adds a row for a dialog of a module."""

    def add(function, button, values=None, **more):
        options = {"page": page} | shared | more
        ROWS.append(Row(f"{module}:{function}", button=button, values=values or {}, **options))

    return add


def starting(text):
    """Match a button whose name ends with an ID."""
    return re.compile(f"^{text} ")


def each(**members):
    """Return a stub that sets members of an object, or of each object in a list."""
    return lambda found: (
        [row | members for row in found] if isinstance(found, list) else found | members
    )


def fill_page(values):
    """Return a step that fills in the fields of a page."""

    def fill(tab):
        for label, value in values.items():
            field = tab.main.get_by_label(label, exact=True)
            is_list = field.evaluate("field => field.tagName") == "SELECT"
            (field.select_option if is_list else field.fill)(value)

    return fill


# Access

row = rows_of("access/collections/actions", "/collections/%2FShared%2Fspare")
row(
    "create",
    "Create collection",
    {"Path": "/Shared/new", "Description": "It's new", "Quota: CPUs": "1.5"},
    page="/collections",
)
row("edit", "Edit", {"Description": "Spare", "Quota: Memory": "2G"})
row("makeDefault", "Make default")
row("remove", "Remove")

row = rows_of("access/credentials/actions", "/profile")
row(
    "createToken",
    "Create token",
    {"Name": "ci", "Valid for": "12h", "Role": "reader"} | SHARED,
    answer={"Token": "x"},
)
row("revokeToken", "Revoke script")
row(
    "createBundle",
    "Download bundle",
    {"Name": "desktop", "Valid for": "7d"},
    answer="zip",
    differs=as_certificate_request,
)
row("revokeCertificate", re.compile("^Revoke .*-laptop"))

row = rows_of("access/grants/Scheduling", "/grants", admin=True)
row("edit", "Edit", {"The workers in /Shared": False})

row = rows_of("access/grants/actions", "/grants")
row("create", "Create grant", {"Subject": "eve", "Role": "view-only"} | SHARED)
row("remove", "Remove reader of eve on /Shared/spare")

row = rows_of("access/profile/actions", "/profile")
CURRENT = {"Current password": "the old one"}
TOTP_KEY = {"URI": "otpauth://totp/x?secret=AAAA", "Secret": "AAAA"}


def begin_totp(tab):
    """Fill in the first of the two dialogs."""
    tab.button("Set up TOTP").click()
    tab.fill(CURRENT)


row(
    "changePassword",
    "Change password",
    CURRENT | {"New password": SECRET, "Repeat the new password": SECRET},
    typed="--password-stdin",
    stdin=f"the old one\n{SECRET}",
)
row(
    "enableTotp",
    "Set up TOTP",
    CURRENT,
    answer=TOTP_KEY,
    typed="--password-stdin",
    stdin="the old one",
)
row(
    "confirmTotp",
    "Continue",
    {"Code from the app": "123456"},
    before=begin_totp,
    stubs={"POST /signin/v1/totp": TOTP_KEY},
)
row(
    "disableTotp",
    "Turn off TOTP",
    CURRENT | {"Code from the app": "123456"},
    stubs={f"/access/v1/users/{{{name}}}": each(HasTOTP=True) for name in (ADMIN, MEMBER)},
    typed="--password-stdin",
    stdin="the old one",
)

row = rows_of("access/roles/actions", "/roles/reader", admin=True)
row(
    "create",
    "Create role",
    {"Name": "writer", "Description": "Writes", "service.update": True},
    page="/roles",
)
row("edit", "Edit", {"Description": "Reads", "service.logs": True, "service.list": False})
row("remove", "Remove")

row = rows_of("access/teams/actions", "/teams/acme%2Fdev", admin=True)
row("create", "Create organization", {"Name": "corp", "Description": "New"}, page="/teams")
row(
    "create",
    "Create team",
    {"Name": "acme/ops", "Members": "eve\nmax"},
    page="/teams",
    answer={"ID": "x"},
    differs=merge_members,
)
row("edit", "Edit", {"Description": "Developers", "Groups of identity providers": "ldap:dev"})
row("addMember", "Add member", {"User": "max"})
row("removeMember", "Remove eve")
row("remove", "Remove")

row = rows_of("access/users/actions", "/users/eve", admin=True)
row(
    "createUser",
    "Create user",
    {"Name": "bob", "Password": SECRET, "Description": "New", "Administrator": True},
    page="/users",
    stdin=SECRET,
)
row(
    "createServiceAccount",
    "Create service account",
    {"Name": "bot", "Description": "New"},
    page="/users",
)
row("edit", "Edit", {"Description": "Eve", "Default collection": "/Shared", "Administrator": True})
row("setPassword", "Set password", {"Password": SECRET}, stdin=SECRET)
row("resetTotp", "Reset TOTP", stubs={"/access/v1/users": each(HasTOTP=True)})
row("toggleDisabled", "Disable")
row("toggleDisabled", "Enable", stubs={"/access/v1/users": each(IsDisabled=True)})
row("remove", "Remove")
row("remove", "Remove", page="/users/ci")

# Alerts

row = rows_of("alerts/actions", "/alerts/silences")
row("silence", "Add silence", {"Object": "service/db", "For": "7d"})
row("endSilence", "End the silence of service/api")
row = rows_of("alerts/actions", "/alerts/channels")
row(
    "addChannel",
    "Add channel",
    {"Name": "new", "URL": HOOKS, "Send log lines": True} | SHARED,
    files={"FILE": HOOKS},
)
row("testChannel", "Test ops")
row("removeChannel", "Remove ops")
row = rows_of("alerts/actions", "/alerts/settings", admin=True)
row("setHeartbeat", "Set URL", {"URL": HOOKS}, files={"FILE": HOOKS})
row("stopHeartbeat", "Turn off")
row("allowTarget", "Allow target", {"Target": f"{HOOKS}2"})
row("disallowTarget", f"Remove {HOOKS}")

# Backups

COVERAGE = {"Jobs": ["one"], "Included": [], "Excluded": [], "Unknown": []}
row = rows_of("backups/TargetForm", "/backups/-/target", admin=True, asks=True, answer=COVERAGE)
row(
    "Form",
    "Test and set",
    before=fill_page(
        {
            "Provider": "s3",
            "Bucket": "b",
            "Folder": "prod",
            "Endpoint": HOOKS,
            "Region": "eu",
            "Access key": "id",
            "Secret key": SECRET,
            "Schedule": "0 5 * * *",
            "Drills": "off",
        }
    ),
    stdin=SECRET,
)

row = rows_of("backups/actions", "/backups/notes")
row("backUp", "Back up now")
row("restore", starting("Restore"))
row("restore", starting("Restore"), {"To another volume": "copy", "Node": "w1"})
row("removeBackup", starting("Delete"), stdin="y")
row(
    "cancelRestore", "Cancel restore", stubs={"/backups/v1/volumes": each(State="awaiting restore")}
)
row("findCancel", starting("Cancel:"), stubs={"/backups/v1/jobs": each(State="running")})
row = rows_of("backups/actions", "/backups", admin=True, answer=COVERAGE)
row(
    "findCancel",
    starting("Cancel:"),
    stubs={"/backups/v1/jobs": each(State="running", Kind="drill")},
)
row("backUpEverything", "Back up everything")
row("drill", "Drill")
row("verify", "Verify")
row("takeOver", "Take over", stubs={"/backups/v1/status": each(Paused="It is paused.")})

# Containers

row = rows_of("containers/actions", "/containers/{w1}/debug")
row(
    "run",
    "Run container",
    {
        "Name": "once",
        "Image": "web:1",
        "Node": "w1",
        "Command": "echo $A",
        "Ports": "8080:80",
        "Volumes": "files:/files",
        "Environment": "A=b c",
        "Restart": "always",
    }
    | SHARED,
    page="/containers",
    answer={"Id": "once"},
    differs=without_later_collection,
)
row("control", "Stop")
row("control", "Restart")
row("remove", "Remove")

# Secrets and configs

for kind in ("secret", "config"):
    row = rows_of("files/file", f"/{kind}s/key", files={"FILE": "three"})
    row(
        "create",
        f"Create {kind}",
        {"Name": "new", "Content": "three", "Labels": "a=b"} | SHARED,
        page=f"/{kind}s",
    )
    row("update", "Update", {"Content": "three"})
    row("rollBack", "Roll back")
    row("remove", "Remove", page=f"/{kind}s/spare")

# Git

row = rows_of("git/actions", "/stacks/blog/git")
row(
    "follow",
    "Follow a repository",
    {
        "Repository": HOOKS,
        "Access token": SECRET,
        "Branch": "main",
        "Compose files": "a.yaml\nb.yaml",
    },
    page="/stacks/shop/git",
    files={"FILE": SECRET},
)
row(
    "follow",
    "Settings",
    {
        "Check every": "5m",
        "Host name": "blog.example.com",
        "Container port": "81",
        "If a rollout fails": "rollback",
    },
)
row("redeploy", "Deploy again")
row("unfollow", "Stop following")

# Images

row = rows_of("images/builds/BuildCache", "/builds/cache")
row("prune", "Prune", {"Also what images use": True}, answer={"SpaceReclaimed": 1}, stdin="y")
row = rows_of("images/builds/actions", "/builds")
row("publish", "Publish", {"Name": "web:1", "From": "w1"} | SHARED)
row("unpublish", "Remove web:1")
row = rows_of("images/builds/build", "/builds", answer={"stream": WARNING, "aux": {"ID": "x"}})
row(
    "build",
    "Build image",
    {"Name": "new:1", "Git repository or archive": f"{HOOKS}.git"} | SHARED,
    differs=as_build_stream,
)

row = rows_of("images/image/ImagePage", "/images/acme/shop:1")
row("downloadSbom", "SBOM", answer="file")

row = rows_of("images/registry/Cache", "/repositories/-/settings", admin=True)
CACHED = {
    "Repository": "docker.io/library/a",
    "Digest": f"sha256:{'a' * 64}",
    "Tags": ["1"],
    "Size": 1,
    "Services": [],
    "UsedAt": "2026-01-01T00:00:00Z",
}
row(
    "enable",
    "Configure",
    {"Registries to add": "quay.io", "Keep unused images for": "2d", "Maximum size": "1G"},
)
row("disable", "Disable")
row("remove", "Remove docker.io/library/a:1", stubs={"/registry/v1/cache": each(Images=[CACHED])})
row = rows_of("images/registry/Targets", "/repositories/-/settings", admin=True)
row("allow", "Allow target", {"URL": f"{HOOKS}2"})
row("disallow", f"Remove {HOOKS}")

row = rows_of("images/repositories/Webhooks", "/repositories/acme%2Fshop/webhooks")
row("add", "Add webhook", {"URL": f"{HOOKS}/new", "Secret": SECRET}, stdin=SECRET)
row("remove", f"Remove {HOOKS}/old")
row = rows_of("images/repositories/actions", "/repositories/acme%2Fshop")
row(
    "create",
    "Create repository",
    {"Name": "acme/new", "Description": "New", "Public": True, "Scan on push": True} | SHARED,
    page="/repositories",
    answer={"Name": "acme/shop", "Collection": "/Shared"},
)
row(
    "edit",
    "Settings",
    {
        "Immutable tags": "v*",
        "Retention rules": "tags=pr-*,last=10,age=30d",
        "Keep images without a tag for": "7d",
        "Quota": "10G",
    },
)
row("remove", "Remove")
row("removeTag", "Remove 1")

row = rows_of("images/scanning/dismissing", "/vulnerabilities/CVE-2024-1000")
row(
    "dismiss",
    "Dismiss",
    {"Reason": "Unused", "Only for the image": "acme/shop", "Only for the package": "libcurl4"}
    | SHARED,
    differs=count_days,
)
row("undismiss", "Remove the dismissal of CVE-2024-1001", page="/vulnerabilities/-/dismissals")


def choose_archive(tab):
    """Choose a file with advisories."""
    file = {"name": "osv.zip", "mimeType": "application/zip", "buffer": b"advisories"}
    tab.dialog.get_by_label("Files").set_input_files(file)


row = rows_of(
    "images/scanning/updates",
    "/vulnerabilities/-/advisories",
    admin=True,
    answer={"Advisories": 1, "Ecosystems": {}},
)
row("downloadNow", "Download now")
row("upload", "Upload", after=choose_archive, files={"osv.zip": "advisories"})
row("schedule", "Schedule", {"Download every": "7d", "Archives": f"{HOOKS}/a.zip"})

row = rows_of("images/trust/actions", "/policies")
row(
    "requireSignature",
    "Require signature",
    {"Public keys": PUBLIC_KEY, "Only warn": True} | SHARED,
    files={"cosign.pub": PUBLIC_KEY},
)
row("limitSeverity", "Limit severity", {"Worst allowed finding": "low"} | SHARED)
row("remove", "Remove the severity policy of /Shared/spare", admin=True)

# Networks and nodes

row = rows_of("networks/network", "/networks")
row(
    "create",
    "Create network",
    {
        "Name": "new",
        "Subnet": "10.9.0.0/24",
        "Standalone containers may join it": True,
        "Encrypt its traffic": True,
        "No access to the outside": True,
        "Labels": "a=b",
    }
    | SHARED,
)
row("remove", "Remove backend")

row = rows_of("nodes/Reboots", "/nodes", admin=True)
row("reboot", "Reboot nodes", {"Only those that need it": False}, stdin="y")
row("reboot", "Reboot", page="/nodes/{w1}", stdin="y")
row(
    "cancel",
    "Cancel the reboot",
    stubs={
        "/reboots/v1/run": {
            "State": "running",
            "Left": ["w1"],
            "Done": [],
            "Message": "",
            "IsCancelled": False,
        }
    },
)
row = rows_of("nodes/actions", "/nodes/{w1}", asks=True)
row("changeSpec", "Drain", asks=False)
row("changeSpec", "Pause")
row("changeSpec", "Promote", admin=True)
row("editLabels", "Edit labels", {"Labels": "disk=ssd"})
row("remove", "Remove", asks=False)

# The proxy

row = rows_of("proxy/DnsNames", "/routes", admin=True)
row(
    "edit",
    "Edit DNS names",
    {
        "Names": "a.example.com\nb.example.com",
        "Name server": "127.0.0.1:53",
        "TSIG key": "swarm:c2VjcmV0",
        "TTL": "2m",
    },
    files={"FILE": "swarm:c2VjcmV0"},
)
row = rows_of("proxy/Routes", "/routes", admin=True)
row("assign", "Assign domain", {"Domain": "example.org"} | SHARED)
row("remove", "Remove example.com")
row = rows_of("proxy/actions", "/routes", asks=True)
row(
    "addRoute",
    "Add route",
    {"Service": "api", "Host name": "new.example.com/a", "Container port": "81", "Options": "hsts"},
)
row("editRoute", "Edit open.example.com", {"Host name": "www.example.com", "Container port": "81"})
row("editRoute", "Edit open.example.com", {"Options": "hsts"})
row("removeRoute", "Remove open.example.com")
row("renew", "Renew the certificate of open.example.com", admin=True, asks=False)
row = rows_of("proxy/logins", "/routes", files={"FILE": f"ann:$5$salt${'a' * 43}"})
row(
    "addLogins",
    "Require a login for open.example.com",
    {"Logins": "ann:open"},
    answer={"ID": "x"},
    differs=without_hashes,
)
row(
    "replaceLogins",
    "Replace the logins of staff.example.com",
    {"Logins": "ann:open"},
    differs=without_hashes,
)
row = rows_of("proxy/settings", "/routes", admin=True)
row(
    "configureProxy",
    "Settings",
    {
        "Certificates": "acme",
        "Email address": "ops@example.com",
        "HTTP port": "81",
        "Node label": "edge",
        "Log each request": True,
    },
)
row("disableProxy", "Disable")

# Replicated volumes

row = rows_of("replication/actions", "/volumes/-/rows")
row(
    "create",
    "Create replicated volume",
    {"Name": "new", "Size": "1G", "Copies": "3", "Copy every": "9s", "Accepted loss": "1m"}
    | SHARED,
    page="/volumes",
)
row("update", "Options", {"Size": "1G", "Accepted loss": "1m"})
row("migrate", "Migrate")
row(
    "promote",
    "Promote a copy",
    stubs={
        "/replication/v1/volumes": each(State="unavailable"),
        "/replication/v1/volumes/promote": {
            "Message": "it lacks 9 s",
            "Volumes": ["rows"],
            "LossSeconds": 9,
        },
    },
)
row("remove", "Remove", page="/volumes/-/spare", answer={"IDs": []})
row("takeSnapshot", "Take snapshot", {"Name": "new"}, answer="new")
row("restoreSnapshot", "Restore good")
row("removeSnapshot", "Remove good")

# Services


def offering(**remedy):
    """Return the stubs with which each service has failed, and has a remedy."""
    fail = each(State={"Label": "Failed", "Tone": "bad", "Cause": "task-failed"}, Remedies=[remedy])
    return {
        "/applications/v1": lambda rows: [row | {"Services": fail(row["Services"])} for row in rows]
    }


row = rows_of("services/actions", "/services/api", asks=True)
row("scale", "Scale", {"Replicas": "3"})
row("restart", "Restart")
row("stop", "Stop")
row("start", "Start", page="/services/idle")
row("edit", "Update", {"Image": "web:2", "Environment": "NEW=a b"})
row("rollBack", "Roll back")
row("rollBack", starting("Roll back to"), page="/services/api/revisions")
row("steerUpdate", "Pause", stubs=offering(Kind="pause"))
row("remove", "Remove", asks=False)
row = rows_of("services/files", "/services/api/settings", asks=True)
row("attachFile", "Add a secret", {"Name": "logins", "Path in the container": "a,b"})
row("attachFile", "Add a config", {"Name": "key"})
row("detachFile", "Remove secret key")
row = rows_of("services/forms", "/services/api/settings", asks=True)
row(
    "editLimits",
    "Edit limits",
    {
        "CPU limit": "0.5",
        "Memory limit": "1G",
        "CPU reservation": "0.1",
        "Memory reservation": "64M",
    },
)
row("editPorts", "Edit ports", {"Ports": "82:8000\n53:53/udp"})
row = rows_of("services/remedies", "/services/api")
row("runAgain", "Run now", page="/services/job", asks=True)
row("skipMigration", "Skip the migration", stubs=offering(Kind="skip-migration", Name="job"))
row(
    "recover",
    "Start empty",
    stubs=offering(
        Kind="start-empty",
        Name="files",
        NodeID="w1",
        Command="swarm volume recover --empty --node w1 files",
    ),
)

# Stacks

NEW = COMPOSE.replace("${TITLE}", "New")
VARIABLES = {"Collection": "/Shared", "Variables": []}
EDITED = COMPOSE.replace('VERSION: "1"', 'VERSION: "2"')


def create_from_file(tab):
    """Fill in the form of a new application."""
    fill_page({"Application name": "new", "Variables": "A=b"} | SHARED)(tab)
    tab.write_compose(NEW)


row = rows_of("applications/create", "/stacks/-/application?from=compose")
row(
    "reviewApplication",
    "Review and create",
    before=create_from_file,
    files={"compose.yaml": NEW},
    answer=VARIABLES,
    differs=as_pasted_project,
)
row(
    "reviewApplication",
    "Review and create",
    page="/stacks/-/application",
    before=fill_page({"Repository": f"{GIT_URL}/blog", "Application name": "new"} | SHARED),
)
row = rows_of("applications/replicate", "/stacks/shop")
row(
    "replicate",
    "Replicate volumes",
    answer={"ID": "x"},
    stubs={"/replication/v1/operations": [{"State": "done"}]},
    stdin="y",
)
row = rows_of("stacks/Deploy", "/stacks/shop/edit", asks=True)
row(
    "showPlan",
    "Review plan",
    before=lambda tab: tab.write_compose(EDITED),
    files={"compose.yaml": EDITED},
)
row = rows_of("stacks/Lifecycle", "/stacks/shop", asks=True)
row("steer", "Stop")
row("steer", "Restart")
row = rows_of("stacks/actions", "/stacks/shop")
row("rollBack", "Roll back", asks=True)
row("remove", "Remove")
row("remove", "Remove", page="/stacks/blog")

row = rows_of("variables/actions", "/stacks/shop/variables", asks=True)
row("setVariables", "Set variables", {"Variables": "A=b\nC=d e"})
DOT_ENV = "# A comment\nA='b c' # Another"
row("setVariables", "Set variables", {"Variables": DOT_ENV}, files={"FILE": DOT_ENV})
row("addSecret", "Add secret", {"Name": "KEY", "Value": SECRET}, files={"FILE": SECRET})
row("editVariable", "Edit TITLE", {"Value": "It's new"})
row("removeVariable", "Remove TITLE")
row = rows_of("variables/show", "/stacks/shop/variables")
row(
    "showVariable",
    "Show TITLE",
    stubs={"/stacks/v1/shop/variables": each(Generated=["TITLE"])},
    answer={"Value": "x"},
)

# Volumes

row = rows_of("volumes/removal", "/trash")
row("restoreTrashed", starting("Restore"), {"Name": "back"})
row("purgeTrashed", starting("Delete"), stdin="y")
row = rows_of("volumes/volume", "/volumes")
row("create", "Create volume", {"Name": "new", "Node": "w1", "Labels": "a=b"} | SHARED)
row("remove", "Remove files", answer={"IDs": []})

WITHOUT_ROW = {
    "access/grants/actions:check": "it only reads",
    "images/scanning/Vulnerabilities:scanImage": "it only opens the image's page",
    "images/trust/Signatures:verify": "the browser verifies, without a request",
    "proxy/ProxyStatus:downloadCa": "it only reads",
}
