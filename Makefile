# The newcomer's two commands: `make demo` and `make test`. Both do all their set-up.
.PHONY: setup demo test check fmt sim bench torture floods traffic engine cycles mutants gen clean unit integration application deb machines
.PHONY: test-all test-slow migration docs vm-test vm-arm64 vm-replication pythons traefik stalls specs

PY := .venv/bin/python
# The docker client that `setup` may have put there, behind one that the machine has.
export PATH := $(PATH):$(CURDIR)/.venv/bin
# Some machines tell Python to keep no compiled code. Every daemon and client of the tests would then
# compile all of Swarm when it starts, which takes longer than the start itself.
unexport PYTHONDONTWRITEBYTECODE
NAME ?= start
SEEDS ?= 20
MINUTES ?= 10
MUTANTS ?= 0
SIZE ?= whole
SUITE ?= bookworm
CYCLES ?= 10000

setup:
	@tools/setup

demo: setup
	@$(PY) -m lab.demo

# Lint, types, unit, property and golden tests, and one end-to-end test for each capability.
test: setup
	@tools/test quick

# The same, plus all other integration tests and the seeded simulations.
test-all: SUITE = all
test-all: setup
	@tools/test $(SUITE)

# What `test-all` has beyond `test`.
test-slow: setup
	@tools/test slow

# The part of `test-slow` that CI leaves to `release-check`, to stay within 45 minutes.
.PHONY: test-long
test-long: setup
	@tools/test long

unit: setup
	$(PY) -m pytest tests/unit tests/property tests/golden tests/tidy

integration: setup
	$(PY) -m pytest tests/netns tests/integration tests/conformance

check: setup
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/mypy
	.venv/bin/lint-imports
	tools/ui check

fmt: setup
	.venv/bin/ruff check --fix .
	.venv/bin/ruff format .
	tools/ui format

# The web UI in Chromium, against a lab. M selects tests as pytest's -m does: M=capability.
.PHONY: browser ui-test
browser: setup
	@command -v chromium >/dev/null || tools/need chromium
	@test -x .venv/bin/playwright || $(PY) -m pip install --quiet --disable-pip-version-check --editable '.[ui-test]'

ui-test: browser
	$(PY) -m pytest -rs tests/ui -m '$(M)'

# Seeded runs of a whole node with pretended containers, crashes and restarts; of several managers.
sim: setup
	PYTHONHASHSEED=0 SWARM_SIM_SEEDS=$(SEEDS) $(PY) -m pytest tests/sim tests/unit/serving/test_stories.py tests/unit/raft_node/test_chaos.py tests/unit/raft/test_crash.py

# The property tests; the costly ones try FACTOR times as many examples as in `make test`.
.PHONY: properties
properties: setup
	SWARM_EXAMPLES_FACTOR=$(or $(FACTOR),10) $(PY) -m pytest tests/property

# The tests that `make test-all` runs with fewer seeds, rounds or runtimes: tests/support/repetitions.py.
.PHONY: repetitions
repetitions: setup
	SWARM_REPETITIONS=1 $(PY) -m pytest $$(grep -rl --include='test_*.py' choose_cases tests)

# Small mistakes in raft/core that no test notices; MUTANTS=100 tries a sample. It goes on where it was.
mutants: setup
	PYTHONHASHSEED=0 $(PY) tests/long/mutation/run.py --sample $(MUTANTS)

# One benchmark, as a line of JSON; NAME=raft runs tests/bench/measure_raft.py with OPTIONS.
bench: setup $(if $(filter ui,$(NAME)),browser)
	@$(PY) tests/bench/measure_$(NAME).py $(OPTIONS)

# Compares Swarm with Debian 13's Docker Swarm, which it downloads once: tests/bench/README.md.
PEER ?= tests/long/peers/docker_swarm
.PHONY: bench-peer peers same-as-docker
bench-peer: setup
	@test ! -e $(PEER)/up.sh || tools/need iptables
	@$(PY) tests/bench/measure_peer.py $(PEER) $(OPTIONS)

# The tests that run that Docker: tests/long/peers/docker_swarm/README.md.
peers: setup
	@tools/need rpm
	$(PY) -m pytest -rs tests/long/peers

# The registry with cosign, oras, SeaweedFS and an outside registry; the scanner beside syft and osv-scanner.
.PHONY: registry-peers
registry-peers: setup
	@tools/need rpm
	$(PY) -m pytest -rs $(foreach name,cosign oras seaweedfs pull_cache scanners,tests/long/peers/test_$(name).py)

# The same containers, networks, API objects and builds on that Docker and here; docs/differences.md lists what differs.
same-as-docker: setup
	$(PY) -m pytest -rs tests/long/peers/test_same_as_docker.py tests/long/peers/test_same_json.py tests/long/peers/test_same_build.py

# Real members of the replicated log under faults; PySyncObj is the control that must lose writes.
torture: setup
	$(PY) tests/long/torture/raft/run.py --system ours --minutes $(MINUTES) --verbose
	$(PY) tests/long/torture/raft/run.py --system pysyncobj --minutes 5 --until-lost; test $$? -eq 1

# Daemons are paused for 2 to 4 s at random; no healthy task may be replaced, and the timeouts shrink again.
# Then a worker among 50 and 1,500 nodes is cut from its manager.
stalls: setup
	$(PY) tests/long/torture/stalls/run.py --minutes $(MINUTES) --recover
	$(PY) tests/long/torture/stalls/cuts.py

# Nodes die, are cut off and are locked: each outage is reported and resolved once. Then planned work
# goes on for PLANNED minutes, and nothing is reported.
PLANNED ?= 60
.PHONY: outages
outages: setup
	$(PY) -m tests.long.torture.outages.run --planned-minutes $(PLANNED)

# A million malformed questions, and a million for names that nobody knows, from one container.
floods: setup
	SWARM_DNS_MESSAGES=$(or $(COUNT),1000000) $(PY) -m pytest tests/netns/resolver/test_floods.py

# 100,000 connections while a service is scaled and rolled, and a worker's power is cut.
traffic: setup
	$(PY) tests/long/torture/traffic/run.py --connections $(or $(COUNT),100000)

# A shop of HAProxy, Python, Redis and PostgreSQL, whose customers must notice nothing of updates, new
# passwords, drained nodes and lost leaders. SIZE=small leaves out PostgreSQL, and takes half a minute.
application: setup
	$(PY) -m pytest -rs tests/long/application/test_$(SIZE).py

# That many containers are made and removed, after which nothing has grown. `make test-all` runs 120.
cycles: setup
	SWARM_CYCLES=$(CYCLES) $(PY) -m pytest -rs tests/integration/node/test_cycles.py

# The power of the manager that has just built an image is cut 100 times. `make test-all` does it once.
.PHONY: power-cuts
power-cuts: setup
	SWARM_POWER_CUTS=$(or $(COUNT),100) $(PY) -m pytest tests/integration/cluster/test_image_store.py -k power

# 1,000 pushes to the registry while managers lose power and garbage is collected. `make test-all` does 40.
.PHONY: pushes
pushes: setup
	SWARM_PUSHES=$(or $(COUNT),1000) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest tests/integration/registry/test_faults.py

# COUNT backups of PostgreSQL, MariaDB and SQLite under faults; each good one is restored and checked.
# SEED chooses the moments. SIZE=small makes three, with one fault.
# Then files of the target are damaged and clocks moved (SIZE=damage), also before a cluster's restore (SIZE=disaster).
.PHONY: restores backup-peers
restores: setup
	SWARM_BACKUPS=$(or $(COUNT),200) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest -s -rs tests/long/restores/test_$(SIZE).py \
		$(if $(filter whole,$(SIZE)),tests/long/restores/test_damage.py tests/long/restores/test_disaster.py)

# PostgreSQL on a replicated volume through COUNT moves and COUNT failures, which SEED chooses.
# SIZE=small makes one of each, and restarts the daemons.
.PHONY: failovers
failovers: setup
	SWARM_FAILOVERS=$(or $(COUNT),100) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest -s -rs tests/long/failovers/test_$(SIZE).py

# Stacks from git, databases, backups and HTTP/2 clients at once, for MINUTES, while nodes die, are cut off,
# promoted, drained and upgraded. Then sites under broken commits and full disks for MINUTES (K=faults), the alerts of
# outages (K=long_outage), and planned work for PLANNED_MINUTES, by default six times MINUTES (K=planned). SEED chooses the order.
.PHONY: soak
soak: setup
	SWARM_MINUTES=$(MINUTES) SWARM_SEED=$(or $(SEED),1) SWARM_PLANNED_MINUTES=$(PLANNED_MINUTES) \
		$(PY) -m pytest -s -rs tests/long/soak -k "$(K)"

# Backups to SeaweedFS, MinIO, OpenSSH and mocks of providers, and the manual's recipes for databases. Needs micromamba.
backup-peers: setup
	$(PY) -m pytest -rs tests/long/restores/test_providers.py tests/long/restores/test_targets.py tests/long/restores/test_recipes.py tests/long/restores/test_checks.py

# Stacks from git with Gitea and OpenSSH, and through changes of the leader. Needs micromamba.
.PHONY: git-peers
git-peers: setup
	$(PY) -m pytest -rs tests/long/following

# 1,000 deployments from source and from a registry, on nodes with a 2 GiB disk. `make test-all` does 22.
.PHONY: year
year: setup
	SWARM_DEPLOYMENTS=$(or $(COUNT),1000) $(PY) -m pytest -s tests/integration/cluster/test_year.py

# 1,500 generated specs of each kind against a real daemon; SEED chooses them.
specs: setup
	SWARM_SPECS=$(or $(COUNT),1500) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest tests/integration/node/test_odd_specs.py

# A Debian package of the last commit, in `dist`. SUITE is bookworm or trixie; ARCH is amd64 or arm64,
# by default this machine's. It installs only what the build needs.
deb:
	tools/deb '$(SUITE)' dist '$(ARCH)'

# All packages, the wheel, their checksums and a signed apt repository, in `dist/release`.
# SIGNING_KEY is the fingerprint or address of a key in your GnuPG keyring.
.PHONY: dist
dist:
	@tools/dist

# What can only be tried on machines of their own: packages, units, playbooks, `swarm cluster up`.
# It fetches bare Debian systems and Ansible once, into `dist`.
machines: setup
	$(PY) -m pytest -rsfEP tests/long/machines

VM_PACKAGES = qemu-system-x86 qemu-system-arm qemu-utils mmdebstrap debian-archive-keyring e2fsprogs apt-utils openssh-client curl

# A Debian 12 VM and a Debian 13 VM under software emulation: installation, upgrade, firewalls, reboots.
# Then an arm64 VM joins an x86-64 one. It tests the package of the last commit.
# K selects tests as pytest's -k does: K=kernel. COUNT is the number of power cuts.
vm-test: setup
	@tools/need $(VM_PACKAGES)
	$(if $(COUNT),SWARM_POWER_CUTS=$(COUNT)) $(PY) -m pytest -v -rsfE --durations=10 tests/long/vm -k '$(K)'

# Cuts the power of a VM with a backup target, during and after backups and prunes: COUNT rounds of seven cuts.
.PHONY: target-cuts
target-cuts: setup
	@tools/need qemu-system-x86 mmdebstrap debian-archive-keyring e2fsprogs openssh-client
	SWARM_ROUNDS=$(or $(COUNT),1) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest -s -rs tests/long/targetcuts -k '$(K)'

# The two longest parts of vm-test, which the release check runs and resumes separately.
vm-arm64: setup
	@tools/need $(VM_PACKAGES)
	$(PY) -m pytest -v -rsfE tests/long/vm/test_arm64.py

vm-replication: setup
	@tools/need $(VM_PACKAGES)
	$(if $(COUNT),SWARM_POWER_CUTS=$(COUNT)) $(PY) -m pytest -v -rsfE tests/long/vm/test_replication.py

# Tasks and a build use all CPU, memory, disk bandwidth and PIDs of VMs with one core and 1 GiB.
.PHONY: vm-reserves
vm-reserves: setup
	@tools/need $(VM_PACKAGES)
	$(PY) -m pytest -v -rsfEP tests/long/vm/test_reserves.py -k '$(K)'

# Installations by pipx on conda-forge's Python 3.11 to 3.14, and with the lowest dependency versions. Needs micromamba.
pythons: setup
	$(PY) -m pytest -rs tests/long/machines/test_pythons.py

# Traefik from conda-forge finds services through /var/run/docker.sock. Needs micromamba.
traefik: setup
	$(PY) -m pytest -rs tests/long/machines/test_traefik.py

# The proxy with Debian 12's and Debian 13's HAProxy, curl, Chromium, oauth2-proxy and pebble. Needs micromamba.
PROXY_TESTS := tests/netns/proxy tests/ui/test_proxy_requests.py
.PHONY: proxy-peers
proxy-peers: browser
	$(PY) -m pytest -rs $(PROXY_TESTS) tests/long/proxy
	folder=$$(tools/haproxy-trixie) && PATH=$$folder:$$PATH $(PY) -m pytest -rs $(PROXY_TESTS) tests/long/proxy/test_oauth2_proxy.py

# The documentation as a static site, in dist/site.
docs: setup
	@test -x .venv/bin/mkdocs || $(PY) -m pip install --quiet --disable-pip-version-check --editable '.[docs]'
	.venv/bin/mkdocs build

# A cluster that is upgraded from an earlier commit while it works, and one that moves in from Docker Swarm.
migration: setup
	$(PY) -m pytest -rs tests/long/migration

# The demo inside one privileged container of a Docker engine, which the test starts itself.
engine: setup
	SWARM_DOCKER_TESTS=1 $(PY) -m pytest -rs tests/integration/lab/test_docker_engine.py

# Every long suite, and each soak test for a short time, with a table of what has passed on which commit.
# Run it again to resume. SUITES="migration vm-test" selects suites, and SUITES=--table runs none.
.PHONY: release-check
release-check: setup
	@$(PY) -m tests.release.run $(SUITES)

# Renews generated code and golden files; look at the difference before you commit it.
gen: setup
	tools/gen
	SWARM_REWRITE=1 $(PY) -m pytest tests/golden tests/unit

clean:
	rm -rf .venv dist ui/node_modules engine/ui/static .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
