# `make verify` changes nothing, `make fix` does. CI uses the same recipes (.ci/run).

CARGO ?= cargo
# Where the tools for the checks are installed.
TOOLS := .cache/tools
DEBUG = $(or $(CARGO_TARGET_DIR),target)/debug
BENCH = $(CARGO) run --release --locked --package sluice-bench --
# The formatters and linters for everything but Rust.
RUFF = $(TOOLS)/python/bin/ruff
BIOME = $(TOOLS)/biome/node_modules/.bin/biome
TSC = $(TOOLS)/typescript/node_modules/.bin/tsc
SHFMT = $(TOOLS)/shfmt --indent 2
LINTERS = $(TOOLS)/python $(TOOLS)/biome $(TOOLS)/shfmt
SHELL_SCRIPTS = $$($(SHFMT) --find .ci deploy examples tests)
# Clippy and rustdoc link nothing, but each would build librdkafka once more.
WITHOUT_LIBRDKAFKA = --config 'target.$(shell rustc --print host-tuple).sluice_rdkafka.skipped="yes"'
# Fails if a program is missing. The arguments are its name, and what to install.
needs = @command -v $(1) >/dev/null || { echo "$(1) is missing: install $(2)" >&2; exit 1; }

.PHONY: help help-all logins librdkafka push senders verify fix reference test test-costs soak clients bench bench-clients bench-compare chart chart-config image-lint image-run release-lint compose dashboards metrics balancer balancers browser console readme pictures stream-clients serializers rest-clients contract skew fmt lint clippy doc deny deny-advisories features logs links golden

# Prints the targets whose description begins with the argument.
describe = @sed -nE 's/^([a-z%-]+):[^\#]* $(1) (.*)/  \1\t\2/p' $(MAKEFILE_LIST) | expand -t 20

help:
	$(call describe,\#{3})

help-all: ### also list the single checks, and what each needs
	$(call describe,\#+)

verify: fmt lint links logs golden deny features clippy doc ### check format, lints, links and dependencies

fix: $(LINTERS) ### format the code, and apply the linters' fixes
	$(CARGO) clippy $(WITHOUT_LIBRDKAFKA) --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	$(RUFF) check --no-cache --fix-only
	$(RUFF) format --no-cache
	$(SHFMT) --write $(SHELL_SCRIPTS)
	gofmt -w .ci examples tests
	$(BIOME) check --write

reference: ### generate docs/reference from the code
	UPDATE_EXPECT=1 $(CARGO) test --workspace --locked --lib docs_page

test: ### run the tests (Java 25, Maven 3.10)
	$(CARGO) test --workspace --locked

test-costs: ## list the ten integration tests that have used the most CPU time in the last run
	@LC_ALL=C sort -rn $(or $(CARGO_TARGET_DIR),target)/test-runs/all.costs | sed -n 1,10p

SOAK_PARTS = soak-failover soak-queues soak-transactions soak-others soak-simulation soak-faults soak-contract soak-credentials \
	librdkafka balancers stream-clients serializers senders replies rest-clients generated-clients runtimes fluent-bit rust-guide install-check skew
SERIAL_TESTS = $(CARGO) test --workspace --locked --test all -- --nocapture --test-threads 1
SIMULATION = $(CARGO) test --locked --profile simulation -p sluice-cluster --test simulation --
.PHONY: $(SOAK_PARTS) notices

soak: $(SOAK_PARTS) ### run the long tests, with random faults

soak-failover: ## run the long tests of failover
	$(SERIAL_TESTS) --ignored failover::

soak-queues: ## run the long tests of queues
	$(SERIAL_TESTS) --ignored queues::
	SLUICE_SIMULATIONS=10000 $(CARGO) test --locked --profile simulation -p sluice-queues --lib -- --include-ignored simulation::

soak-transactions: ## run the long tests of transactions
	$(SERIAL_TESTS) --ignored transactions::

soak-others: ## run all other long tests (Go; Debian: haproxy)
	$(SERIAL_TESTS) --ignored --skip failover:: --skip queues:: --skip transactions::

# The scenarios of the agent and of ownership force their order of events, so a seed changes little in them.
soak-simulation: ## simulate a cluster with 1,000 seeds, and its forced races with 100
	SLUICE_SIMULATIONS=1000 $(SIMULATION) --skip ::agent:: --skip ::sessions::
	SLUICE_SIMULATIONS=100 $(SIMULATION) ::agent:: ::sessions::

soak-faults: ## run each short test of failover with random faults for SLUICE_FAULT_MINUTES, by default 10
	SLUICE_FAULT_MINUTES=$${SLUICE_FAULT_MINUTES:-10} $(SERIAL_TESTS) --include-ignored failover::random_faults --skip random_faults::soak::

soak-contract: ## as contract, and try the limits of every field
	$(MAKE) contract ARGS=--long

soak-credentials: $(TOOLS)/clients ## run both libraries with tokens that expire and passwords that change, for an hour or ARGS=--minutes=N (Node)
	$(TOOLS)/clients/bin/python tests/checks/check-credentials $(ARGS)

librdkafka: ## test our patches of librdkafka with AddressSanitizer: random faults, and its own tests; a seed in ARGS (Debian: libzstd-dev zlib1g-dev)
	tests/checks/check-librdkafka $(ARGS)

# Test the client libraries, the examples and generated clients, and kill nodes (Python, Node, Go, JDK; Debian: chromium php-cli ruby ruby-typhoeus).
clients: $(TOOLS)/clients ### test the client libraries and the examples
	$(TOOLS)/clients/bin/python tests/checks/check-clients $(ARGS)
	$(if $(findstring --only,$(ARGS)),,tests/checks/check-typescript $(ARGS))

runtimes: ## test the TypeScript library in Bun, Deno and workerd (Node)
	tests/checks/check-typescript --runtimes $(ARGS)

rust-guide: ## build and run the example of the Rust guide, in a project outside the workspace
	tests/checks/check-rust-guide $(ARGS)

install-check: ## install the last commit with cargo, from git and from an archive, and run it
	tests/checks/check-install

# Run the main benchmarks, and write their results into docs/internals/benchmarks.md (Python, Node, Go;
# Debian: nginx-light libnginx-mod-nchan redis-server). It needs root, for cgroups.
bench: ### run the main benchmarks
	crates/bench/run $(ARGS)

bench-%: ### run one benchmark; bench-help lists them
	ulimit -n $$(ulimit -Hn); $(BENCH) $* $(ARGS)

bench-queue: $(TOOLS)/nats-server
bench-interfaces: $(TOOLS)/bench clients/typescript/dist

clients/typescript/dist: $(TOOLS)/typescript $(wildcard clients/typescript/src/*)
	$(TSC) --project clients/typescript
	touch $@

bench-clients: $(TOOLS)/bench ## measure the client libraries beside BullMQ, and print a table (Python, Node; Debian: redis-server)
	$(TOOLS)/bench/bin/python clients/bench/run $(ARGS)

bench-native-clients: $(TOOLS)/bench ## measure the client libraries beside confluent-kafka and KafkaJS, and print a table (Python, Node)
	$(TOOLS)/bench/bin/python clients/bench/native/run $(ARGS)

bench-compare: ## measure whether this tree is faster or slower than the commit BASE; options in ARGS
	$(BENCH) compare --base "$(or $(BASE),$(error pass the commit before the change: BASE=HEAD if the change is not committed, otherwise for example BASE=HEAD~1))" $(ARGS)

# Check the Helm chart: lint, unit tests, schemas of Kubernetes (Go, Python).
chart: $(TOOLS)/go $(TOOLS)/python ### check the Helm chart
	$(TOOLS)/python/bin/python tests/checks/check-chart $(ARGS)

chart-config: $(TOOLS)/go $(TOOLS)/python ## as chart, and let the node check the configuration files
	$(CARGO) build --locked --bin sluice
	$(TOOLS)/python/bin/python tests/checks/check-chart --sluice $(DEBUG)/sluice

image-lint: $(TOOLS)/python ## check the Dockerfile with hadolint
	$(TOOLS)/python/bin/hadolint --no-color --failure-threshold style deploy/Dockerfile

image-run: ## run three nodes of IMAGE with TLS to Kafka, and kill one (Docker, or Podman with ARGS=--engine=podman)
	tests/checks/check-image-run $(IMAGE) $(ARGS)

notices: ## write the third-party notices and the SBOM to .cache/notices (Debian: libssl-dev)
	deploy/release/third-party --image .cache/notices

release-lint: $(TOOLS)/actionlint notices ## check the workflows, the licence texts, and that all files have the same version
	deploy/release/version
	$(TOOLS)/actionlint .github/workflows/*.yaml
	test "$$(sed -n 's/.*{ target: \([a-z-]*\).*/\1/p' .github/workflows/soak.yaml | xargs)" = "$(SOAK_PARTS)"

compose: $(TOOLS)/go $(TOOLS)/python ## check deploy/compose.yaml and the files that it mounts
	$(TOOLS)/python/bin/python tests/checks/check-compose

dashboards: ## check alerts and dashboard: queries, tests, runbook (Debian: prometheus)
	tests/checks/check-metrics

metrics: ## as dashboards, and scrape three nodes with a real Prometheus (Debian: prometheus)
	tests/checks/check-metrics --live $(ARGS)

balancer: ## drain one node and kill another behind a real haproxy (Debian: haproxy)
	tests/checks/check-balancer $(ARGS)

balancers: ## the same behind haproxy, nginx, Traefik and Caddy (Debian: haproxy nginx-light; conda-forge: traefik caddy)
	for name in haproxy nginx traefik caddy; do tests/checks/check-balancer --balancer $$name $(ARGS) || exit; done
	tests/checks/check-balancer-options haproxy nginx traefik caddy

senders: ## write with a real Alertmanager, syslog-ng and webhook libraries (Debian: prometheus-alertmanager syslog-ng-mod-http)
	tests/checks/check-senders $(ARGS)

push: $(TOOLS)/push ## run the guide to push, and push through a rate limit of nginx to the Go SDK of CloudEvents (Python, Go; Debian: nginx-light)
	$(TOOLS)/push/bin/python tests/checks/check-push $(ARGS)

skew: ## upgrade three nodes under load from the last release, roll them back, and upgrade them again
	tests/checks/check-skew

browser: ## try to use a node from web pages in a real Chromium (Debian: chromium)
	tests/checks/check-browser $(ARGS)

# Drive every view and action of the console with Chromium, against three nodes (Debian: chromium).
console: ### test the console in Chromium
	tests/checks/check-console $(ARGS)

# Log in as Kafka users with the libraries, the commands and the console (Node; Debian: chromium).
logins: $(TOOLS)/clients ### test Kafka's logins in all clients
	$(TOOLS)/clients/bin/python tests/checks/check-logins $(ARGS)

# Run the commands of the README, the worker of the quick start, and examples/shop with its page (Debian: chromium).
readme: $(TOOLS)/clients ### run the README's commands, and the shop
	$(TOOLS)/clients/bin/python tests/checks/check-readme $(ARGS)

pictures: ## as console and readme, and replace their pictures in docs/images (Debian: chromium fonts-inter fonts-jetbrains-mono)
	tests/checks/check-console --pictures .cache/pictures --warm-up 60
	cp .cache/pictures/overview-light-laptop.png docs/images/console-overview.png
	cp .cache/pictures/session-dark-laptop.png docs/images/console-session.png
	cp .cache/pictures/message-light-laptop.png docs/images/console-queue.png
	$(MAKE) readme ARGS="--picture docs/images/shop.png"

stream-clients: $(TOOLS)/python ## follow a topic through nginx with Chromium and with SSE libraries, and kill nodes (Node, Go; Debian: chromium nginx-light)
	$(TOOLS)/python/bin/python tests/checks/check-stream-clients $(ARGS)

serializers: $(TOOLS)/serializers ## exchange records with Confluent's serializers for Python and JavaScript, through a real schema registry
	$(TOOLS)/serializers/bin/python tests/checks/check-serializers $(ARGS)

replies: ## let a Spring Boot and a NestJS service reply to requests while nodes are killed (Python, Node, JDK, Maven)
	tests/checks/check-replies $(ARGS)

rest-clients: ## run four clients of Confluent's REST Proxy through haproxy, and kill a node (Python, Node; Debian: haproxy)
	tests/checks/check-rest-clients $(ARGS)

generated-clients: ## generate Go and Java clients from /openapi.json, and run a consumer with each (Go, JDK, Maven)
	tests/checks/check-generated-clients $(ARGS)

fluent-bit: ## ship files with a real Fluent Bit, which must be in PATH
	tests/checks/check-fluent-bit $(ARGS)

contract: $(TOOLS)/python ## test both ports against their /openapi.json, with schemathesis and three nodes
	$(TOOLS)/python/bin/python tests/checks/check-contract $(ARGS)

# Separate, because it does not work with the versions that the other Go tools need.
$(TOOLS)/actionlint:
	GOBIN=$(CURDIR)/$(TOOLS) go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

$(TOOLS)/nats-server:
	$(call needs,go,Go)
	GOBIN=$(CURDIR)/$(TOOLS) go install github.com/nats-io/nats-server/v2@v2.15.4

$(TOOLS)/shfmt:
	$(call needs,go,Go)
	GOBIN=$(CURDIR)/$(TOOLS) go install mvdan.cc/sh/v3/cmd/shfmt@v3.15.0

$(TOOLS)/biome:
	$(call needs,npm,Node 26 or newer)
	npm install --prefix $@ --ignore-scripts --no-audit --no-fund @biomejs/biome@2.6.13

$(TOOLS)/typescript:
	$(call needs,npm,Node 26 or newer)
	npm install --prefix $@ --ignore-scripts --no-audit --no-fund typescript@7.1.2

# The tools for the checks, each in the version that .ci/tools defines.
$(TOOLS)/go: .ci/tools/go.mod .ci/tools/go.sum .ci/tools/extensions/main.go
	cd .ci/tools && go build -o $(CURDIR)/$(TOOLS)/bin/ tool ./extensions
	touch $@

$(TOOLS)/python: .ci/tools/requirements.txt
$(TOOLS)/clients: tests/checks/clients/requirements.txt
$(TOOLS)/serializers: tests/checks/serializers/requirements.txt
$(TOOLS)/push: examples/push/requirements.txt
$(TOOLS)/bench: clients/bench/requirements.txt
$(TOOLS)/python $(TOOLS)/clients $(TOOLS)/serializers $(TOOLS)/push $(TOOLS)/bench:
	$(call needs,python3,Python 3.15 or newer)
	python3 -m venv --clear $@
	$@/bin/pip install --quiet --disable-pip-version-check --requirement $<
	touch $@

fmt: $(LINTERS) ## check the format of all code (Python, Node, Go)
	$(CARGO) fmt --all --check
	$(RUFF) format --no-cache --check
	$(BIOME) check --linter-enabled=false
	$(SHFMT) --diff $(SHELL_SCRIPTS)
	gofmt -d .ci examples tests | (! grep .)

lint: $(LINTERS) $(TOOLS)/typescript ## lint all code but Rust: console, clients, examples, scripts (Python, Node, Go; Debian: shellcheck)
	$(call needs,shellcheck,the Debian package shellcheck)
	$(RUFF) check --no-cache
	$(BIOME) lint --error-on-warnings
	$(TSC) --project crates/api/src/console/page
	shellcheck $(SHELL_SCRIPTS)
	go vet -C examples/go ./...
	go vet -C tests/checks/push ./...
	go vet -C tests/checks/stream-clients ./...

clippy:
	CARGO_BUILD_WARNINGS=deny $(CARGO) clippy $(WITHOUT_LIBRDKAFKA) --workspace --all-targets --locked

# With the variables that `cargo clippy` sets, rustdoc reads the crates as Clippy has checked them.
# Otherwise cargo would check each of them again.
doc:
	RUSTC_WORKSPACE_WRAPPER="$$(rustc --print sysroot)/bin/clippy-driver" CLIPPY_ARGS= RUSTDOCFLAGS="-D warnings" \
		$(CARGO) doc $(WITHOUT_LIBRDKAFKA) --workspace --no-deps --locked

deny: $(TOOLS)/python ## check licences, dependency rules and sources (Python 3)
	$(TOOLS)/python/bin/cargo-deny --locked check bans licenses sources

deny-advisories: $(TOOLS)/python ## check for known vulnerabilities; downloads the advisory database
	$(TOOLS)/python/bin/cargo-deny --locked check advisories

features:
	.ci/check-features

logs:
	.ci/check-logs

links:
	.ci/check-links

golden: ## check that no golden file was recorded again
	.ci/check-golden
