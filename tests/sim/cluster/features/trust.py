"""A collection runs only images that a key has signed, while the keys are rotated."""

import itertools
from collections import defaultdict
from unittest import mock

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.sim.cluster.feature import Feature
from tests.sim.cluster.models.imagestore import StoreUser, install_store
from tests.sim.cluster.models.registry import DOMAIN
from tests.sim.cluster.models.user import agree, check_commands, update_possible

_COLLECTION, _KEYS, _TAGS = "/Shared/trust", "ab", "123"
_LENIENT = frozenset({"warn", "none"})


def _sign(key, message):
    return key.sign(message, ec.ECDSA(hashes.SHA256(), deterministic_signing=True))


class Trust(Feature):
    """The word after `trust` names one of the methods `_do_…`, which gets the others.

    A policy is `warn`, `none`, or the letters of its keys. The tag `outside` is a registry's.
    """

    rare_states = ("trust: an image is refused", "trust: a signed image is admitted")

    @staticmethod
    def draw_lines(rng, managers, _hosts):
        while True:
            tag, form = rng.choice(_TAGS), rng.choice(("bundle", "tag", "both"))
            if rng.random() < 0.3:
                policy = rng.choice(("a", "b", "ab", "warn", "none"))
                yield f"trust require {rng.choice(managers)} {policy}"
            if rng.random() < 0.7:
                yield f"trust sign {rng.choice(managers)} {tag} {rng.choice('aab')} {form}"
            verb = rng.choice(("update", "update", "deploy", "rollback"))
            yield f"trust {verb} {rng.choice(managers)} {rng.choice((tag, tag, tag, 'outside'))}"

    def install(self):
        install_store(self.cluster)
        return mock.patch("proto.images.signatures.payloads.sign", _sign)

    def set_up(self):
        cluster, self._user = self.cluster, StoreUser(self.cluster)
        self._policies, self._signed = set(), defaultdict(lambda: {False})
        self._running, self._deployed = {"1"}, {"1"}
        for name in _KEYS:
            key, pem = ec.derive_private_key(ord(name), ec.SECP256R1()), serialization.Encoding.PEM
            private = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            public = serialization.PublicFormat.SubjectPublicKeyInfo
            (cluster.root / f"{name}.key").write_bytes(key.private_bytes(pem, *private))
            (cluster.root / f"{name}.pub").write_bytes(key.public_key().public_bytes(pem, public))
        cluster.require("n1", f"collection create {_COLLECTION}")
        self._user.registry.add_image("outside", "/trust outside")
        for tag in _TAGS:
            image = self._user.registry.add_image("trust", f"/trust {tag}")
            self._user.push("n1", f"trust:{tag}", image)
        cluster.require("n1", self._write_stack("1"))
        self._do_require("n1", "a")

    def perform(self, words):
        getattr(self, f"_do_{words[0]}")(*words[1:])

    @staticmethod
    def _name_image(tag):
        return f"trust:{tag}" if tag in _TAGS else f"{DOMAIN}/trust:{tag}"

    def _write_stack(self, tag):
        file = self.cluster.root / "trust.yml"
        file.write_text(f"services: {{app: {{image: '{self._name_image(tag)}'}}}}")
        return f"stack deploy -d --collection {_COLLECTION} -c {file} trust"

    def _do_require(self, host, policy):
        keys = (f"--key {self.cluster.root}/{key}.pub" for key in _KEYS if key in policy)
        line = f"trust require --collection {_COLLECTION} {' '.join(keys)}"
        line = {"none": f"trust rm {_COLLECTION}", "warn": f"{line} --warn-only"}.get(policy, line)
        is_valid = policy != "none" or policy not in self._policies or None
        outcome = self._user.run(host, line, is_valid=is_valid)
        update_possible(self._policies, policy, has_failed=outcome.code)

    def _do_sign(self, host, tag, key, form):
        options = f"--key {self.cluster.root}/{key}.key --signature-format {form}"
        outcome = self._user.run(host, f"image sign {options} trust:{tag}")
        update_possible(self._signed[tag, key], value=True, has_failed=outcome.code)

    def _list_verdicts(self, tag):
        """Yield whether the image is admitted, for all that may be the case."""
        for policy, running in itertools.product(self._policies, self._running):
            if policy in _LENIENT or running == tag:
                yield True
            else:
                yield from map(any, itertools.product(*(self._signed[tag, key] for key in policy)))

    def _change(self, host, line, tag):
        is_valid = agree(self._list_verdicts(tag))
        outcome = self._user.run(host, line, is_valid=is_valid)
        if "signature" in outcome.errors and outcome.code:
            self.cluster.reach("trust: an image is refused")
        if not (outcome.code or self._policies & _LENIENT or tag in self._running):
            self.cluster.reach("trust: a signed image is admitted")
        if is_valid is not False:
            update_possible(self._running, tag, has_failed=outcome.code)
            self._deployed.add(tag)

    def _do_update(self, host, tag):
        self._change(host, f"service update -d --image {self._name_image(tag)} trust_app", tag)

    def _do_deploy(self, host, tag):
        self._change(host, self._write_stack(tag), tag)

    def _do_rollback(self, host, tag):
        line = "service rollback -d trust_app" if tag in _TAGS else "stack rollback -d trust"
        self._user.run(host, line, is_valid=None)
        self._running |= {old for old in self._deployed if any(self._list_verdicts(old))}

    def check(self, manager):
        cluster, commands = self.cluster, {f"/trust {tag}" for tag in self._running}
        yield from check_commands(cluster, manager, "trust_app", commands)
        has_policy = _COLLECTION in cluster.require(manager, "trust ls")
        if has_policy not in {policy != "none" for policy in self._policies}:
            yield f"a policy is not as it was set: {sorted(self._policies)}"
        for tag, key in itertools.product(_TAGS, _KEYS):
            line = f"image verify --key {cluster.root}/{key}.pub trust:{tag}"
            if (not (outcome := cluster.run(manager, line)).code) not in self._signed[tag, key]:
                yield f"a signature is lost or invented: {tag} by {key}: {outcome}"

    def tear_down(self, manager):
        self.cluster.require(manager, "stack rm trust")
        self.cluster.require(manager, f"repo rmi {' '.join(f'trust:{tag}' for tag in _TAGS)}")

    def check_leftovers(self, manager):
        if rows := self.cluster.list(manager, "repo tags trust"):
            yield f"a signature outlives its image: {rows[0]}"


FEATURE = Trust
