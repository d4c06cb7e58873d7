# The newcomer's two commands: `make demo` and `make test`. Both do all their set-up.
# `make help` prints the headings (##@) and each target's summary (##).
.DEFAULT_GOAL := setup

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
CYCLES ?= 10000

##@ Set up and develop
.PHONY: setup help demo check fmt gen browser clean

## Install the dependencies and build the web UI; plain `make` does this
setup:
	@tools/setup

## List the targets
help:
	@awk -F: '/^##@ / { print gap substr($$0, 5); gap = "\n" } \
		/^## / { text = substr($$0, 4) } \
		/^[a-z0-9-]+:/ && text { printf "  %-15s %s\n", $$1, text; text = "" }' $(MAKEFILE_LIST)

## Run the demo on a lab cluster
demo: setup
	@$(PY) -m lab.demo

## Run the linters, the type checkers and the UI's unit tests
check: setup
	.venv/bin/ruff check .
	.venv/bin/ruff format --check .
	.venv/bin/mypy
	.venv/bin/lint-imports
	tools/ui check

## Format the code, and fix what the linters can fix
fmt: setup
	.venv/bin/ruff check --fix .
	.venv/bin/ruff format .
	tools/ui format

## Regenerate protobuf code, the UI's types and golden files; review the diff
gen: setup
	tools/gen
	SWARM_REWRITE=1 $(PY) -m pytest tests/golden tests/unit

## Install Chromium and Playwright
browser: setup
	@command -v chromium >/dev/null || tools/need chromium
	@test -x .venv/bin/playwright || $(PY) -m pip install --quiet --disable-pip-version-check --editable '.[ui-test]'

## Remove .venv, dist, the built UI and all caches
clean:
	rm -rf .venv dist ui/node_modules engine/ui/static .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

##@ Everyday tests (tests/README.md says when to run which)
.PHONY: test test-all test-slow test-long guides unit integration ui-test

## `check`, the fast tests, and one end-to-end test of each capability
test: setup
	@tools/test quick

## `test`, all other integration tests, and the simulations
test-all: SUITE = all
test-all: setup
	@tools/test $(SUITE)

## What `test-all` has beyond `test`
test-slow: setup
	@tools/test slow

## The tests of `test-slow` that are marked `long`, which CI leaves out
test-long: setup
	@tools/test long

## The guides of the manual, followed in a lab
guides: setup
	$(PY) -m pytest -rs tests/docs/test_guides.py tests/long/migration/test_guides.py

## Only the unit, property, golden and tidy tests
unit: setup
	$(PY) -m pytest tests/unit tests/property tests/golden tests/tidy

## Only the tests with real namespaces, daemons and clients
integration: setup
	$(PY) -m pytest tests/netns tests/integration tests/conformance

## The web UI in Chromium; M=capability selects by marker
ui-test: browser
	$(PY) -m pytest -rs tests/ui -m '$(M)'

##@ More seeds and inputs
.PHONY: sim clusters undone-fixes searches properties repetitions specs mutants

## Simulated nodes and clusters with crashes and restarts, for SEEDS seeds
sim: setup
	PYTHONHASHSEED=0 SWARM_SIM_SEEDS=$(SEEDS) $(PY) -m pytest tests/sim tests/unit/serving/test_stories.py tests/unit/raft_node/test_chaos.py tests/unit/raft/test_crash.py

## Whole clusters in the simulator: COUNT stories from SEED on (KIND); COVERAGE=1 measures `manager`
clusters: setup
	PYTHONHASHSEED=0 $(PY) $(if $(COVERAGE),-m coverage run --source=manager) -m tests.sim.cluster.run --seed $(or $(SEED),0) --count $(or $(COUNT),200) $(if $(KIND),--kind $(KIND)) --shrink $(if $(COVERAGE),,--jobs $$(nproc))
	$(if $(COVERAGE),$(PY) -m coverage report --skip-covered --fail-under=80)

## Which past fixes the simulator finds in 20 CPU minutes when they are undone (SEED)
undone-fixes: setup
	$(PY) -m tests.sim.cluster.undone.run --seed $(or $(SEED),0) --jobs $$(nproc)

## In the simulator, a crash after each write of the leader, and a change of each field of a spec
searches: setup
	$(PY) -m tests.sim.cluster.search_crashes
	$(PY) -m tests.sim.cluster.search_fields

## The property tests, the costly ones with FACTOR times as many examples
properties: setup
	SWARM_EXAMPLES_FACTOR=$(or $(FACTOR),10) $(PY) -m pytest tests/property

## The seeds, rounds and runtimes that `test-all` leaves out
repetitions: setup
	SWARM_REPETITIONS=1 $(PY) -m pytest $$(grep -rl --include='test_*.py' choose_cases tests)

## COUNT generated specs of each kind against a real daemon (SEED)
specs: setup
	SWARM_SPECS=$(or $(COUNT),1500) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest tests/integration/node/test_odd_specs.py

## Find changes to raft/core that no test notices; resumes (MUTANTS=100 for a sample)
mutants: setup
	PYTHONHASHSEED=0 $(PY) tests/long/mutation/run.py --sample $(MUTANTS)

##@ Availability under faults
.PHONY: application traffic stalls outages soak

## A real shop through updates, drains and lost leaders (SIZE=small)
# HAProxy, Python, Redis and PostgreSQL. SIZE=small leaves out PostgreSQL, and takes half a minute.
application: setup
	$(PY) -m pytest -rs tests/long/application/test_$(SIZE).py

## COUNT connections while a service is scaled and updated, and a worker loses power
traffic: setup
	$(PY) tests/long/torture/traffic/run.py --connections $(or $(COUNT),100000)

## Paused daemons for MINUTES, and cut connections
# Daemons are paused for 2 to 4 s at random; no healthy task may be replaced, and the timeouts shrink again.
# Then a worker among 50 and 1,500 nodes is cut from its manager.
stalls: setup
	$(PY) tests/long/torture/stalls/run.py --minutes $(MINUTES) --recover
	$(PY) tests/long/torture/stalls/cuts.py

## Each outage raises one alert, and PLANNED minutes of planned work raise none
PLANNED ?= 60
outages: setup
	$(PY) -m tests.long.torture.outages.run --planned-minutes $(PLANNED)

## All features at once while nodes fail and are upgraded (MINUTES, SEED, K)
# Stacks from git, databases, backups and HTTP/2 clients at once, for MINUTES, while nodes die, are cut off,
# promoted, drained and upgraded. Then sites under broken commits and full disks for MINUTES (K=faults), the alerts of
# outages (K=long_outage), and planned work for PLANNED_MINUTES, by default six times MINUTES (K=planned). SEED chooses the order.
soak: setup
	SWARM_MINUTES=$(MINUTES) SWARM_SEED=$(or $(SEED),1) SWARM_PLANNED_MINUTES=$(PLANNED_MINUTES) \
		$(PY) -m pytest -s -rs tests/long/soak -k "$(K)"

##@ Data under faults
.PHONY: torture restores failovers power-cuts pushes

## Raft loses no write in MINUTES of faults
# PySyncObj is the control that must lose writes.
torture: setup
	$(PY) tests/long/torture/raft/run.py --system ours --minutes $(MINUTES) --verbose
	$(PY) tests/long/torture/raft/run.py --system pysyncobj --minutes 5 --until-lost; test $$? -eq 1

## Back up databases under faults, and restore them (COUNT, SEED, SIZE)
# COUNT backups of PostgreSQL, MariaDB and SQLite under faults; each good one is restored and checked.
# SEED chooses the moments. SIZE=small makes three, with one fault.
# Then files of the target are damaged and clocks moved (SIZE=damage), also before a cluster's restore (SIZE=disaster).
restores: setup
	SWARM_BACKUPS=$(or $(COUNT),200) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest -s -rs tests/long/restores/test_$(SIZE).py \
		$(if $(filter whole,$(SIZE)),tests/long/restores/test_damage.py tests/long/restores/test_disaster.py)

## COUNT moves and failures of PostgreSQL on a replicated volume (SEED, SIZE=small)
failovers: setup
	SWARM_FAILOVERS=$(or $(COUNT),100) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest -s -rs tests/long/failovers/test_$(SIZE).py

## COUNT power cuts of a manager that has just built an image
power-cuts: setup
	SWARM_POWER_CUTS=$(or $(COUNT),100) $(PY) -m pytest tests/integration/cluster/test_image_store.py -k power

## COUNT pushes to the registry during power cuts and garbage collection (SEED)
pushes: setup
	SWARM_PUSHES=$(or $(COUNT),1000) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest tests/integration/registry/test_faults.py

##@ Leaks and overload
.PHONY: cycles year floods

## Create and remove CYCLES containers; nothing may grow
cycles: setup
	SWARM_CYCLES=$(CYCLES) $(PY) -m pytest -rs tests/integration/node/test_cycles.py

## COUNT deployments on nodes with a 2 GiB disk
year: setup
	SWARM_DEPLOYMENTS=$(or $(COUNT),1000) $(PY) -m pytest -s tests/integration/cluster/test_year.py

## COUNT malformed DNS queries, and as many for unknown names
floods: setup
	SWARM_DNS_MESSAGES=$(or $(COUNT),1000000) $(PY) -m pytest tests/netns/resolver/test_floods.py

##@ Compatibility with other programs and versions (most need micromamba)
.PHONY: migration upgrade peers same-as-docker same-as-compose registry-peers backup-peers git-peers proxy-peers traefik pythons package-ci engine rust-coreutils

## Upgrade a running cluster, and move one in from Docker Swarm (SKIP)
# SKIP=latest leaves out the tests of `upgrade`.
migration: setup
	$(PY) -m pytest -rs tests/long/migration $(if $(SKIP),-k 'not $(SKIP)')

## Part of `migration`: upgrade from the last release, and restore its backups
upgrade: setup
	$(PY) -m pytest -rs tests/long/migration -k latest

## All comparisons with Docker 26.1, also through OpenTofu, and the registry's peers
peers: setup
	@tools/need rpm
	$(PY) -m pytest -rs tests/long/peers

## Part of `peers`: the same containers, networks, API objects and builds on Docker
same-as-docker: setup
	$(PY) -m pytest -rs tests/long/peers/test_same_as_docker.py tests/long/peers/test_same_json.py tests/long/peers/test_same_build.py

## Part of `peers`: the same projects under Docker Compose, fresh and after use (K)
same-as-compose: setup
	$(PY) -m pytest -rs tests/long/peers/test_same_project.py tests/long/peers/test_used_project.py -k '$(K)'

## Part of `peers`: cosign, oras, SeaweedFS, another registry, syft and osv-scanner
registry-peers: setup
	@tools/need rpm
	$(PY) -m pytest -rs $(foreach name,cosign oras seaweedfs pull_cache scanners,tests/long/peers/test_$(name).py)

## Backups to SeaweedFS, MinIO, OpenSSH and mock providers; the database recipes
backup-peers: setup
	$(PY) -m pytest -rs tests/long/restores/test_providers.py tests/long/restores/test_targets.py tests/long/restores/test_recipes.py tests/long/restores/test_checks.py \
		tests/long/restores/test_entrypoints.py

## Stacks from git with Gitea and OpenSSH, and through changes of the leader
git-peers: setup
	$(PY) -m pytest -rs tests/long/following

## The proxy with Debian 12's and 13's HAProxy, curl, Chromium, oauth2-proxy and pebble
PROXY_TESTS := tests/netns/proxy tests/ui/test_proxy_requests.py
proxy-peers: browser
	$(PY) -m pytest -rs $(PROXY_TESTS) tests/long/proxy
	folder=$$(tools/haproxy-trixie) && PATH=$$folder:$$PATH $(PY) -m pytest -rs $(PROXY_TESTS) tests/long/proxy/test_oauth2_proxy.py

## Traefik finds services through /var/run/docker.sock
traefik: setup
	$(PY) -m pytest -rs tests/long/machines/test_traefik.py

## Install with pipx on Python 3.11 to 3.14, and with the lowest dependency versions
pythons: setup
	$(PY) -m pytest -rs tests/long/machines/test_pythons.py

## What CI runs, on the last commit with the package's Python and libraries
package-ci:
	place=$$(mktemp -d) && trap 'rm -rf "$$place"' EXIT && chmod 755 "$$place" && tools/package-clone "$$place" && "$$place/.ci/run"

## The demo inside a privileged container of a Docker engine that the test starts
engine: setup
	SWARM_DOCKER_TESTS=1 $(PY) -m pytest -rs tests/integration/lab/test_docker_engine.py

## The daemon, the package and the installers with Debian 13's Rust coreutils in place of GNU's
# The first tests have them first on PATH. The others install the package on machines that have them in /usr/bin.
WITH_PROGRAMS := backups/test_volumes.py backups/test_recovery.py backups/test_backends.py \
	replication/test_nested.py git/test_repository.py node/test_userns.py
rust-coreutils: setup
	folder=$$(tools/rust-coreutils) && PATH=$$folder:$$PATH $(PY) -m pytest -rs \
		tests/long/coreutils/test_path.py $(addprefix tests/integration/,$(WITH_PROGRAMS))
	$(PY) -m pytest -rs tests/long/coreutils/test_machines.py

##@ Installation and virtual machines
.PHONY: ipv6 machines vm-test vm-server vm-arm64 vm-replication vm-reserves target-cuts

VM_PACKAGES = qemu-system-x86 qemu-system-arm qemu-utils mmdebstrap debian-archive-keyring e2fsprogs apt-utils openssh-client curl

## A cluster whose servers have only IPv6
ipv6: setup
	$(PY) -m pytest -rs tests/long/ipv6

## Packages, units, playbooks and `swarm cluster up` on bare Debian systems
machines: setup
	$(PY) -m pytest -rsfEP tests/long/machines

## Installation, upgrades, firewalls and reboots in VMs (K, COUNT)
# A Debian 12 VM and a Debian 13 VM under software emulation: installation, upgrade, firewalls, reboots.
# Then an arm64 VM joins an x86-64 one. It tests the package of the last commit.
# K selects tests as pytest's -k does: K=kernel. COUNT is the number of power cuts.
vm-test: setup
	@tools/need $(VM_PACKAGES)
	$(if $(COUNT),SWARM_POWER_CUTS=$(COUNT)) $(PY) -m pytest -v -rsfE --durations=10 tests/long/vm -k '$(K)'

## Part of `vm-test`: one server is installed and rebooted
vm-server: setup
	@tools/need $(VM_PACKAGES)
	$(PY) -m pytest -v -rsfE tests/long/vm/test_server.py

## Part of `vm-test`: an arm64 node joins an x86-64 one
vm-arm64: setup
	@tools/need $(VM_PACKAGES)
	$(PY) -m pytest -v -rsfE tests/long/vm/test_arm64.py

## Part of `vm-test`: COUNT power cuts under databases on replicated volumes
vm-replication: setup
	@tools/need $(VM_PACKAGES)
	$(if $(COUNT),SWARM_POWER_CUTS=$(COUNT)) $(PY) -m pytest -v -rsfE tests/long/vm/test_replication.py

## Part of `vm-test`: tasks and a build exhaust CPU, memory, disk bandwidth and PIDs (K)
vm-reserves: setup
	@tools/need $(VM_PACKAGES)
	$(PY) -m pytest -v -rsfEP tests/long/vm/test_reserves.py -k '$(K)'

## COUNT rounds of power cuts of a backup target during backups and prunes (SEED, K)
target-cuts: setup
	@tools/need qemu-system-x86 mmdebstrap debian-archive-keyring e2fsprogs openssh-client
	SWARM_ROUNDS=$(or $(COUNT),1) SWARM_SEED=$(or $(SEED),1) $(PY) -m pytest -s -rs tests/long/targetcuts -k '$(K)'

##@ Benchmarks (tests/bench/README.md)
.PHONY: bench bench-peer

## One benchmark as a line of JSON: NAME=raft runs measure_raft.py with OPTIONS
bench: setup $(if $(filter ui,$(NAME)),browser)
	@$(PY) tests/bench/measure_$(NAME).py $(OPTIONS)

## Compare with Debian 13's Docker Swarm, which is downloaded once (OPTIONS)
PEER ?= tests/long/peers/docker_swarm
bench-peer: setup
	@test ! -e $(PEER)/up.sh || tools/need iptables
	@$(PY) tests/bench/measure_peer.py $(PEER) $(OPTIONS)

##@ Build and release
.PHONY: docs recording deb dist release-check

## Build the manual in dist/site
docs: setup
	@test -x .venv/bin/mkdocs || $(PY) -m pip install --quiet --disable-pip-version-check --editable '.[docs]'
	.venv/bin/mkdocs build

## Run the README's tour in a lab, and draw it in docs/images/tour.svg
recording: setup
	$(PY) -m tools.recording

## Build a Debian package of the last commit in dist (ARCH, SUITE)
# ARCH is amd64 or arm64, by default this machine's. SUITE only adds a release's name to the version.
deb:
	tools/deb '$(SUITE)' dist '$(ARCH)'

## Build the packages, the wheel, an apt repository and its installer in dist/release (SIGNING_KEY)
# SIGNING_KEY is the fingerprint or address of a key in your GnuPG keyring.
# REPOSITORY_URL, if given, is where you will serve it; the installer then needs no --url.
dist:
	@tools/dist

## Run the suites that every release needs, and list others that are due; resumes (SUITES)
# SUITES is `all`, `due`, or names such as "migration vm-test". With --table among them, nothing is run.
release-check: setup
	@$(PY) -m tests.release.run $(SUITES)
