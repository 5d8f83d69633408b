# meshd. Everything is a target here; `make` alone lists them.
MAKEFLAGS += --no-print-directory --silent
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
unexport PYTHONDONTWRITEBYTECODE # or each daemon that a test starts compiles meshd for itself: 1 s

SEED ?= 1
SEEDS ?=
MINUTES ?= 60
ARGS ?=
BASE ?=
SUBJECTS ?=
PREFIX ?= ~/.local
PARTS ?= all
PYTHON ?=
VENV ?= .venv
BIN := $(VENV)/bin
# These files record that VENV has what users need, and that it also has the developers' tools.
RUNNABLE := $(VENV)/.runnable
READY := $(VENV)/.ready
# Three workers suit two cores, because tests wait for daemons. The long tests wait more, and get four.
PYTEST := OPENBLAS_NUM_THREADS=1 $(BIN)/python -m pytest -n 3 --dist loadfile --no-loadscope-reorder
# A test that hangs for longer than any of its own time-outs fails, and shows where its threads wait.
WATCHDOG := -o faulthandler_timeout=900 -o faulthandler_exit_on_timeout=true
INSTALLER := PYTHON="$(PYTHON)" sh meshd/install.sh
JS := tests/interop/node_modules/.package-lock.json
MERMAID := build/mermaid/mermaid.min.js
MERMAID_VERSION := 13.0.0

.PHONY: help setup install uninstall run test test-long test-changed test-extended test-macos check check-style check-types bench sim lock clean swarm lasting mutants soak long interop docs page pictures

help: ## List the targets
	awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-13s %s\n", $$1, $$2}' $(firstword $(MAKEFILE_LIST))

setup: $(READY) ## Install meshd and the developers' tools into .venv, and compile the kernels
	$(BIN)/python -m meshd.host.adapters.compiler --lattice

$(RUNNABLE): install.lock pyproject.toml
	rm -f $(RUNNABLE) $(READY)
	$(INSTALLER) editable "$(VENV)" install.lock
	touch $(RUNNABLE)

$(READY): requirements.lock pyproject.toml
	rm -f $(RUNNABLE) $(READY)
	$(INSTALLER) editable "$(VENV)" requirements.lock
	touch $(RUNNABLE) $(READY)

install: ## Put meshd and meshsim into PREFIX/bin (~/.local), in an environment of their own (PARTS=node is smaller)
	$(INSTALLER) install "$(PREFIX)" "$(PARTS)"

uninstall: ## Remove what make install put into PREFIX; the daemons' homes are kept
	$(INSTALLER) uninstall "$(PREFIX)"

run: $(RUNNABLE) ## Run the demo: a constellation of daemons and a job that loses a satellite (ARGS=--open)
	$(BIN)/meshd demo $(ARGS)

test: setup ## Run the quick tests (ARGS='-k custody' selects some)
	$(PYTEST) $(WATCHDOG) -m 'not long' --ignore tests/tidy --durations 5 $(or $(ARGS),--cpu-times=quick) # make check runs those

test-long: setup ## Run the long tests: real time, stored scenarios, the manual's commands
	$(PYTEST) -n 4 $(WATCHDOG) -m 'long and not extended' --ignore tests/tidy $(or $(ARGS),--cpu-times=long)

test-changed: setup ## Run the quick and long tests of what you changed (BASE=HEAD~1, or SUBJECTS=routing)
	files=$$($(BIN)/python -m tests.subjects --base '$(BASE)' --subjects $(SUBJECTS)) && \
	  $(PYTEST) -m 'not extended' $$files $(ARGS)

test-extended: setup ## Run the tests that CI leaves out: the slowest, and those for another environment
	$(PYTEST) -m 'extended and not alone' $(ARGS) || [ $$? = 5 ]
	$(PYTEST) -n 0 -m alone $(ARGS) || [ $$? = 5 ] # 5 means that ARGS selected none of these

test-macos: setup ## Run the quick tests under an imitation of macOS
	PYTHONPATH="$$PWD/tests/macos/imitation" $(PYTEST) -m 'not long' $(ARGS)

interop: setup $(JS) ## Test daemons against a js-libp2p peer (needs Node.js 26 and npm)
	$(BIN)/python -m pytest tests/interop $(ARGS)

$(JS): tests/interop/package-lock.json
	command -v npm >/dev/null || { echo 'The js-libp2p peer needs Node.js 26, and npm.' >&2; exit 1; }
	cd tests/interop && npm ci --loglevel=error
	touch $@

check: check-style check-types ## Check format, lint, types, import contracts and the wording of the source

check-types: $(READY)
	$(BIN)/mypy

check-style: $(READY)
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/lint-imports --no-logo
	$(BIN)/python -m pytest tests/tidy

$(MERMAID): Makefile
	mkdir -p $(@D)
	cd $(@D) && npm pack --silent mermaid@$(MERMAID_VERSION) >/dev/null && \
	  tar -xzmf mermaid-$(MERMAID_VERSION).tgz --strip-components 2 package/dist/$(@F) || \
	  echo 'npm could not fetch Mermaid, so the site shows its diagrams as text.' >&2

docs: setup $(MERMAID) ## Write the generated pages of docs/, and build the searchable site in build/site
	$(BIN)/python -m tests.docs
	$(BIN)/python -m sphinx -q --fail-on-warning --keep-going -b html -d build/doctrees docs build/site
	echo 'Open build/site/index.html'

page: ## Build the dashboard from meshd/dashboard/web (needs Node.js 26 and npm; users need neither)
	cd meshd/dashboard/web && { [ node_modules -nt package-lock.json ] || npm ci --loglevel=error; } && npm run --silent build

pictures: setup ## Take the manual's pictures of the dashboard (needs Chromium or Chrome)
	$(BIN)/python -m tests.dashboard.pictures

bench: setup ## Run the benchmarks (ARGS=kernel selects one, ARGS=--write updates the manual)
	$(BIN)/python -m tests.bench $(ARGS)

sim: setup ## Run one simulated experiment: make sim SEED=7
	$(BIN)/meshsim run quickstart --seed $(SEED)

swarm: setup ## Simulate random meshes under random faults, on fresh seeds: make swarm MINUTES=60
ifdef SEEDS
	$(BIN)/meshsim swarm --seeds $(SEEDS) --processes 2
else
	OPENBLAS_NUM_THREADS=1 $(BIN)/python -m tests.swarm --minutes $(MINUTES) $(ARGS)
endif

lasting: setup ## Compare each feature under lasting faults with healthy and dead nodes (ARGS='service:*')
	OPENBLAS_NUM_THREADS=1 $(BIN)/python -m tests.instants.lasting $(ARGS)

mutants: setup ## Check that the swarm catches every planted bug within 200 seeds
	$(BIN)/python -m tests.mutants --seeds 200

soak: setup ## Run real daemons under churn, kills and partitions (short form: ARGS='--minutes 5 --kills 20')
	$(BIN)/python -m tests.soak $(ARGS)

long: setup ## Run what CI leaves out; resumes after Ctrl-C (ARGS=--list shows the steps)
	OPENBLAS_NUM_THREADS=1 $(BIN)/python -m tests.long $(ARGS)

PIN := UV_PYTHON_DOWNLOADS=never UV_SYSTEM_CERTS=1 $(BIN)/uv pip compile --quiet --universal \
  --generate-hashes --no-header --no-annotate --python-version 3.14
# These packages run ONNX and WebAssembly. They are the part `runtimes` of `make install`.
RUNTIMES := flatbuffers ml-dtypes onnx onnxruntime wasmtime
# A node also does without these: plots, simulations, and the parts of libp2p that meshd disables.
NOT_ON_NODES := contourpy cycler fonttools kiwisolver matplotlib networkx pillow pyparsing \
  python-dateutil tzdata time-machine markdown-it-py mdurl pygments aioquic charset-normalizer \
  grpcio httpcore httpx ifaddr mypy-protobuf pylsqpack requests \
  types-protobuf types-requests urllib3 zeroconf
# libp2p requires these, and they lack wheels. install.lock names them with a marker that never
# holds, so that `uv tool install --overrides install.lock` leaves them out.
OVERRIDDEN := coincurve lru-dict miniupnpc

lock: $(READY) ## Pin the dependencies of pyproject.toml for developers, users and satellites (ARGS=--upgrade takes the latest)
	$(PIN) pyproject.toml --extra dev -o requirements.lock $(ARGS)
	$(PIN) pyproject.toml --constraints requirements.lock -o install.lock
	$(PIN) pyproject.toml --constraints install.lock -o node.lock \
	  $(addprefix --no-emit-package=,$(RUNTIMES) $(NOT_ON_NODES))
	printf '%s\n' $(RUNTIMES) | $(PIN) - --no-deps --constraints install.lock -o runtimes.lock
	printf "%s ; python_version < '3.14'\n" $(OVERRIDDEN) >>install.lock

clean: ## Remove .venv and all caches
	rm -rf build tests/interop/node_modules meshd/dashboard/web/node_modules .venv .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	find meshd protocols sim tests -name __pycache__ -type d -prune -exec rm -rf {} +
