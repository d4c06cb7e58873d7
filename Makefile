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
MINUTES ?= 60
MUTANTS ?= 0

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

##@ Test (tests/README.md says when to run which)
.PHONY: test test-all release-check suites

## Before each commit: `check`, the fast tests, and end-to-end tests of the main capabilities
test: setup
	@tools/test quick

## What CI runs: `test`, the integration tests and the simulations
test-all: browser
	@tools/test all

## Before a release: the suites that each one needs, in two hours; resumes
release-check: setup
	@$(PY) -m tests.release.run

## The other suites for MINUTES, the longest unrun first; or those in NAMES. MINUTES=0 lists them
suites: setup
	@$(PY) -m tests.release.run $(if $(NAMES),--names $(NAMES),--minutes $(MINUTES))

##@ Test one subject (K selects tests, as pytest's -k does)
.PHONY: unit guides ui-test clusters mutants newest-programs same-as-docker pythons machines vm-test vm-server vm-arm64
PYTEST = $(PY) -m pytest -rsfE -k '$(K)'

## The unit, property, golden and tidy tests
unit: setup
	$(PYTEST) tests/unit tests/property tests/golden tests/tidy

## The guides of the manual, followed in a lab
guides: setup
	$(PYTEST) tests/docs/test_guides.py tests/long/migration/test_guides.py

## The web UI in Chromium
ui-test: browser
	$(PYTEST) tests/ui

## Whole clusters in the simulator: COUNT stories from SEED on (KIND); COVERAGE=1 measures `manager`
clusters: setup
	PYTHONHASHSEED=0 $(PY) $(if $(COVERAGE),-m coverage run --source=manager) -m tests.sim.cluster.run --seed $(or $(SEED),0) --count $(or $(COUNT),200) $(if $(KIND),--kind $(KIND)) --shrink $(if $(COVERAGE),,--jobs $$(nproc))
	$(if $(COVERAGE),$(PY) -m coverage report --skip-covered --fail-under=80)

## Find changes to raft/core that no test notices; resumes (MUTANTS=100 for a sample)
mutants: setup
	PYTHONHASHSEED=0 $(PY) tests/long/mutation/run.py --sample $(MUTANTS)

## The first two guides, a replicated volume and each capability with Debian testing's programs
newest-programs: setup
	SWARM_GUIDES="first-server three-servers" tools/debian-testing $(PYTEST) tests/long/newest tests/docs/test_guides.py \
		tests/long/failovers/test_small.py tests/integration/runtime/test_runtime.py
	tools/debian-testing tools/test capability

## The same containers, networks, API objects and builds on Docker 26.1
same-as-docker: setup
	$(PYTEST) tests/long/peers/test_same_as_docker.py tests/long/peers/test_same_json.py tests/long/peers/test_same_build.py

## Install with pipx from a wheel and from git, and with the lowest dependency versions
pythons: setup
	$(PYTEST) tests/long/machines/test_pythons.py

## Packages, units, playbooks and `swarm cluster up` on bare Debian systems
machines: setup
	$(PYTEST) -rsfEP tests/long/machines

VM_PACKAGES = qemu-system-x86 qemu-system-arm qemu-utils mmdebstrap debian-archive-keyring e2fsprogs apt-utils openssh-client curl
VM_TEST = tools/need $(VM_PACKAGES) && $(PYTEST) -v --durations=10

## The package of the last commit in emulated VMs: upgrades, firewalls, reboots and power cuts
vm-test: setup
	$(VM_TEST) tests/long/vm

## Part of `vm-test`: one server is installed and rebooted
vm-server: setup
	$(VM_TEST) tests/long/vm/test_server.py

## Part of `vm-test`: an arm64 node joins an x86-64 one
vm-arm64: setup
	$(VM_TEST) tests/long/vm/test_arm64.py

##@ Benchmarks (tests/bench/README.md)
.PHONY: bench bench-peer

## One benchmark: NAME=survey runs measure_survey.py with OPTIONS
bench: setup $(if $(filter ui,$(NAME)),browser)
	@$(PY) tests/bench/measure_$(NAME).py $(OPTIONS)

## Compare with Debian 13's Docker Swarm, which is downloaded once (OPTIONS)
PEER ?= tests/long/peers/docker_swarm
bench-peer: setup
	@test ! -e $(PEER)/up.sh || tools/need iptables
	@$(PY) tests/bench/measure_peer.py $(PEER) $(OPTIONS)

##@ Build and release
.PHONY: docs recording deb dist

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
