# Needs Python 3.15 or newer with pip, and make. Everything else is installed into .venv.
#
#   make demo      the first five minutes: three processes, a frozen leader, a refused late write
#   make test      the quick tests of every folder, and the demo
#   make test-all  the tests that `make test` leaves out, because they are slow or need more tools
#   make verify    style, types, import directions; writes nothing
#   make fix       format the code and regenerate docs/reference
#   make prove     simulated clusters under faults: 1,000 seeds and every planted fault; build/prove.json
#   make endure    the long tests, with real processes, servers and disks
#   make outbox    100,000 commands and transactions, and 20 releases, under faults; build/outbox.json
#   make judge     a shop on real processes under faults, judged from outside; see ARGS=--help
#   make store     a store on SQLite in five processes, under faults and an upgrade; see ARGS=--help
#   make programs  other people's programs in three processes, under kills and a migration; installs them in build/
#   make releases  careless releases of an embedded program, simulated: 200 seeds; see ARGS=--help
#   make bank      20,000 withdrawals of examples/bank in five processes, under faults; see ARGS=--help
#   make log       a Log under faults, simulated and in five processes; see ARGS=--help
#   make compat    the data of every release, and the programs of the previous one; see tests/compat/README.md
#   make baseline  record this version for `make compat`; a step of a release
#   make soak      like prove, with new seeds for an hour
#   make stack     1,000 short seeds in which databases and logs go back in time; build/stack.json
#   make bench     every figure of docs/performance.md; waits for a quiet machine
#   make mutate    generated faults in the modules that this branch changed; lists those that no test catches
#   make pictures  the pictures in docs/pictures; needs chromium
#   make coverage  the test suite with a report of what it does not reach

PYTHON ?= python3
VENV := .venv
PY := $(VENV)/bin/python
PIP := $(PY) -m pip --disable-pip-version-check --quiet
ARGS ?=
STARTED := $(shell date +%s)
TOOK = echo "make $@ took $$(($$(date +%s) - $(STARTED))) s"

# The tests start hundreds of processes, each of which would otherwise compile the source again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo test test-all verify fix prove endure outbox judge store programs releases bank log compat baseline soak stack bench mutate pictures coverage clean
.DELETE_ON_ERROR:

demo: $(VENV)/runtime.stamp
	$(VENV)/bin/fencepost demo $(ARGS)

test: $(VENV)/test.stamp
	$(VENV)/bin/pytest -n 2 --dist loadfile --no-loadscope-reorder -m 'not slow and not endure' $(ARGS)
	@$(TOOK)

# Four at a time: these tests wait for other processes more than they compute.
# By default xdist would run the files that have few tests all at the end.
test-all: $(VENV)/dev.stamp
	$(VENV)/bin/pytest -n 4 --dist loadfile --no-loadscope-reorder -m 'slow and not endure' $(ARGS)
	@$(TOOK)

# Caches are kept out of the tree, or not made, so that verifying leaves no trace.
verify: $(VENV)/dev.stamp
	$(PY) -m ruff check --no-cache .
	$(PY) -m ruff format --no-cache --check .
	$(PY) -m mypy --cache-dir $(VENV)/mypy
	$(VENV)/bin/lint-imports --no-cache
	@$(PY) -B -m tests.project.size_report
	@$(TOOK)

fix: $(VENV)/dev.stamp
	$(PY) -m ruff check --no-cache --fix .
	$(PY) -m ruff format --no-cache .
	$(PY) -m tests.project.reference
	$(PY) -m tests.project.tables
	$(PY) -m tests.project.image_context

prove: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.proof prove --trials 1 --workers 2 --out build/prove.json $(ARGS)

endure: $(VENV)/dev.stamp
	$(VENV)/bin/pytest -n 3 --dist loadfile -m endure $(ARGS)

outbox: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.cluster run --commands 100000 --seed 1 --out build/outbox.json $(ARGS)
	SOURCE_TRANSACTIONS=100000 $(VENV)/bin/pytest -m endure tests/sources/test_faults.py
	CONTRACT_STEPS=40 $(VENV)/bin/pytest -m endure tests/application/database/test_contract.py -k "sqlite3 or :psycopg or :asyncpg"
	WORKER_RELEASES=20 $(VENV)/bin/pytest -m endure -s tests/application/worker/test_releases.py

judge: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.judge $(ARGS)
	@$(TOOK)

store: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.store $(ARGS)
	@$(TOOK)

programs: $(VENV)/dev.stamp
	$(VENV)/bin/pytest -m endure -s tests/programs $(ARGS)
	@$(TOOK)

releases: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.releases $(ARGS)

bank: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.bank $(ARGS)
	@$(TOOK)

log: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.log $(ARGS)
	@$(TOOK)

compat baseline: TRIED = FP=$(CURDIR)/$(VENV)/bin/fencepost PY=$(CURDIR)/$(PY)

compat: $(VENV)/dev.stamp
	$(TRIED) tests/compat/check $(ARGS)

baseline: $(VENV)/dev.stamp
	$(TRIED) tests/compat/make-baseline.sh $(ARGS)
	@$(TOOK)

soak: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.proof soak --minutes 60 --workers 2 --out build/soak.json $(ARGS)

stack: $(VENV)/dev.stamp
	$(PY) -m fencepost.jepsen.rigs.proof stack --first 1001 --workers 2 --out build/stack.json $(ARGS)

# These are the commands behind docs/performance.md, in its order.
bench: $(VENV)/dev.stamp
	$(PY) -m benchmarks.compare --seconds 2 $(ARGS)
	$(PY) -m benchmarks.interfaces
	$(PY) -m benchmarks.embedded
	$(PY) -m benchmarks.bulk --rounds 5
	$(PY) -m benchmarks.failover
	$(PY) -m benchmarks.failover --freeze --rounds 20
	$(PY) -m benchmarks.http
	$(PY) -m benchmarks.large --count 500 --rounds 4
	$(PY) -m benchmarks.leases
	$(PY) -m benchmarks.connections
	$(PY) -m benchmarks.sources --keep-rows 1s
	$(PY) -m benchmarks.scheduled --seconds 40
	$(PY) -m benchmarks.bulk_results --rounds 9
	$(PY) -m benchmarks.cancel --rounds 5
	$(PY) -m benchmarks.lone
	$(PY) -m benchmarks.log --rounds 3
	$(PY) -m benchmarks.store --rounds 3 --seconds 1.5
	$(PY) -m benchmarks.store --costs --rounds 3 --seconds 1.5
	$(PY) -m benchmarks.store --once --rounds 9 --seconds 1.5
	$(PY) -m benchmarks.machine_effects --rounds 5 --seconds 1.5
	$(PY) -m benchmarks.orders
	$(PY) -m benchmarks.effects --seconds 2
	$(PY) -m benchmarks.workers --seconds 2 --only single,batches,restate-4,dbos
	$(PY) -m benchmarks.store_size --ids --restarts 7
	$(PY) -m benchmarks.store_size --log --megabytes 1,2000 --restarts 7
	$(PY) -m benchmarks.growth --rounds 1
	$(PY) -m benchmarks.growth --ids --sizes 0,10000000 --rounds 9
	$(PY) -m benchmarks.backlog

mutate: $(VENV)/dev.stamp
	$(PY) -m tests.project.mutate $(ARGS)

pictures: $(VENV)/dev.stamp
	$(PY) -m tests.server.http.page.pictures

coverage: $(VENV)/dev.stamp
	$(PY) -m coverage run -m pytest $(ARGS)
	$(PY) -m coverage report

clean:
	rm -rf $(VENV) build dist .coverage .pytest_cache .ruff_cache .mypy_cache .import_linter_cache src/*.egg-info

$(PY):
	@$(PYTHON) -c 'import sys; sys.version_info >= (3, 15) or sys.exit("fencepost needs Python 3.15 or newer; $(PYTHON) is %d.%d. Choose one: make PYTHON=python3.15 demo" % sys.version_info[:2])'
	@echo 'setting up $(VENV)'
	@$(PYTHON) -m venv $(VENV)

# `fencepost --version` reads the installed metadata, so a new version needs a new installation.
METADATA := pyproject.toml src/fencepost/__init__.py

# Each target installs only what it needs. Python compiles a module when it is first imported, which spares the many
# that never are. The tests import nearly all of our own source, so that is compiled while pip works.
$(VENV)/runtime.stamp: $(METADATA) | $(PY)
	@$(PIP) install --no-compile --editable .
	@touch $@

$(VENV)/test.stamp: $(METADATA) | $(PY)
	@echo 'adding the test tools to $(VENV)'
	@$(PY) -m compileall -q src/fencepost/*/ & $(PIP) install --no-compile --editable . --group test && wait
	@touch $@ $(VENV)/runtime.stamp

$(VENV)/dev.stamp: $(METADATA) | $(PY)
	@echo 'adding all development tools to $(VENV)'
	@$(PIP) install --no-compile --editable . --group dev
	@touch $@ $(VENV)/test.stamp $(VENV)/runtime.stamp
