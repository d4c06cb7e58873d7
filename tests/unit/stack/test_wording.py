"""Plans name changes as the compose file does."""

from stack.conversion.requests import Conversion
from stack.loading.manifest import LoadSettings, load
from stack.plan.changes import changes_of, lines_of
from stack.plan.compose_terms import reword_object_changes, reword_service_changes
from stack.variables.interpolation import Variables

TOP = "volumes: {data: }\nsecrets: {key: {external: true}}\n"


def convert(service):
    """Return the spec of a service with some keys."""
    text = f"{TOP}services:\n  web: {{{service}}}\n"
    settings = LoadSettings(directory="/", home="/", variables=Variables({}), read=str)
    conversion = Conversion("shop", load([("compose.yaml", text)], settings))
    return conversion.services({"secrets": {}, "configs": {}})["shop_web"]


def plan(before, after):
    """Return the lines about a change of a service's keys."""
    return list(lines_of(reword_service_changes(changes_of(convert(before), convert(after)))))


def test_keys_and_units_are_those_of_the_file():
    """Names that the user has chosen keep their spelling, also if a field has the same."""
    before = """image: 'web:1', environment: {TITLE: Morning, Timeout: '5', GONE: ''},
      ports: ['8080:80'], volumes: ['data:/Data'], secrets: [key], command: [run, fast]"""
    after = """image: 'web:2', environment: {TITLE: a=b, Timeout: '6'}, working_dir: /srv,
      ports: ['8081:80'], volumes: ['data:/Data:ro'], command: [run, slow],
      secrets: [{source: key, target: k, mode: 0400}], stop_grace_period: 90s,
      healthcheck: {start_period: 5s}, labels: {MyLabel: x},
      deploy: {replicas: 3, labels: {swarm.route: 'a.test:80'}, update_config: {delay: 2s},
        resources: {limits: {cpus: '0.5', memory: 512M}, reservations: {cpus: '10'}}}"""
    assert plan(before, after) == [
        'command.1: "fast" becomes "slow"',
        'deploy.labels.default.swarm.rollback-order: "start-first" is added',
        'deploy.labels.default.swarm.update-order: "start-first" is added',
        'deploy.labels.swarm.route: "a.test:80" is added',
        "deploy.replicas: 1 becomes 3",
        "deploy.resources.limits.cpus: 0.5 is added",
        "deploy.resources.limits.memory: 512M is added",
        "deploy.resources.reservations.cpus: 10 is added",
        "deploy.update_config.delay: 2s is added",
        'deploy.update_config.order: "start-first" is added',
        "deploy.update_config.parallelism: 1 is added",
        'environment.GONE: "" is removed',
        'environment.TITLE: "Morning" becomes "a=b"',
        'environment.Timeout: "5" becomes "6"',
        "healthcheck.start_period: 5s is added",
        'image: "web:1" becomes "web:2"',
        'labels.MyLabel: "x" is added',
        "ports.80.published: 8080 becomes 8081",
        "secrets.key.mode: 0444 becomes 0400",
        'secrets.key.target: "key" becomes "k"',
        "stop_grace_period: 1m30s is added",
        "volumes./Data.read_only: true is added",
        'working_dir: "/srv" is added',
    ]


def test_credentials_stay_hidden():
    """The new keys count as settings too."""

    def service(word):
        return (
            f"image: web, environment: {{DB_PASSWORD: {word}, URL: 'pg://me:{word}@db', "
            f"OPTS: 'a=1 token={word}'}}, logging: {{options: {{splunk-token: {word}}}}}"
        )

    assert plan(service("old"), service("new")) == [
        "environment.DB_PASSWORD: changed",
        "environment.OPTS: changed",
        "environment.URL: changed",
        "logging.options.splunk-token: changed",
    ]


def test_fields_of_networks():
    """Their labels keep their spelling."""
    changes = changes_of({}, {"Attachable": True, "Labels": {"Team": "a"}})
    assert list(lines_of(reword_object_changes(changes))) == [
        "attachable: true is added",
        'labels.Team: "a" is added',
    ]
