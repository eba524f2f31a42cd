# `make check` changes no files here; `make fix` does.
.DEFAULT_GOAL := help
.PHONY: help run check lint fix test test-all test-extended chaos soak tools sbom dist test-dist bench bench-cluster bench-archive bench-peers bench-replies advise-proof test-container test-chart test-pods test-litellm test-provider site drill fuzz-api

help: ## List the targets.
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 15

run: ## Run the server on port 4000, with its data under ./data.
	cargo run --release --locked

check: lint ## Formatting, lints, types and dependencies. Changes no files here.
	cargo clippy --locked --all-targets -- -D warnings

lint: tools ## The part of `make check` that compiles nothing.
	cargo fmt --check
	.ci/check/lint
	.ci/check/deny bans licenses sources

fix: ## Format, apply what the lints suggest, and regenerate the generated pages.
	cargo clippy --locked --all-targets --fix --allow-dirty --allow-staged
	cargo fmt
	.ci/check/lint --fix
	BLESS=1 cargo test --locked --test config --test advise --test docs
	BLESS=1 cargo test --locked --test cli the_documentation

test: tools ## The short loop: unit tests, the API, the command line, the manual, a failover, and both packages.
	.ci/check/tests short

test-all: tools ## The first tier, as in CI: also clusters, faults, the archive and earlier releases.
	.ci/check/tests long short

test-extended: tools ## The second tier: model servers, the console, the examples, generated clients, `advise` on live nodes, the released manual.
	.ci/check/tests extended

sbom: ## Write target/fastpaca.cdx.json: what a release is made of, with licences and checksums (CycloneDX). Needs jq.
	@mkdir -p target
	.ci/release/sbom >target/fastpaca.cdx.json

dist: ## Build a release in target/artifacts: archives, wheels, npm packages, SBOMs. Takes TARGETS, PROFILE and PGO.
	@git diff --quiet HEAD || { echo 'A release names its commit: commit your changes first.' >&2; exit 1; }
	rm -rf target/servers
	.ci/release/server $(TARGETS)
	.ci/release/package

test-dist: ## Install what `make dist` built for this platform, and run the README's examples with it.
	python3 .ci/release/install.py

chaos: ## Run clients and operators under overlapping faults, with new seeds for ten minutes. SEED=N runs one. SERVER=PATH skips the build.
	$(if $(SERVER),,.ci/check/tests --no-run --test=cli)
	python3 tests/chaos $(or $(SERVER),target/debug/fastpaca) $(or $(SEED),--search 600)

soak: tools ## The long fault suite: 30 cycles of every fault, half an hour of chaos tests, many seeds of the packages, and an upgrade of the last release and back.
	.ci/check/soak

tools: ## As root on Debian, install the programs that the tests call, such as Postgres and Chromium.
	@.ci/install/debian-packages

bench: ## Measure one node, each figure beside its floor.
	cargo bench --locked --bench server

bench-cluster: ## Measure three nodes beside one: appends, reads, kill -9, graceful stops, a replaced node.
	cargo bench --locked --bench cluster

bench-archive: tools ## Measure appends with and without an archive, and a backlog beside a bare COPY.
	cargo bench --locked --bench archive

bench-peers: ## Measure appends beside Redis Streams, Postgres, etcd and NATS JetStream, where they are installed.
	cargo bench --locked --bench peers

bench-replies: ## Measure streaming replies beside Redis Streams and NATS JetStream, where they are installed.
	cargo bench --locked --bench peers -- replies

advise-proof: ## Hold what `fastpaca advise plan` predicts beside what the server takes (5 to 10 minutes).
	cargo bench --locked --bench advise

test-container: ## Build the image on bases made here, and run it as docs/deployment.md says. Needs root, Docker or Podman, debootstrap, dnsmasq.
	docker/test/container
	FASTPACA_IMAGE=$${FASTPACA_IMAGE:-fastpaca-test} docker/test/hosts

test-chart: ## Lint and render the Helm chart, and start three nodes with its settings. Needs helm. SERVER=PATH skips the build.
	$(if $(SERVER),,cargo build --locked)
	"$$(.ci/install/python-packages)" docker/test/chart.py $(or $(SERVER),target/debug/fastpaca)

test-pods: ## Disrupt, upgrade and restore the Helm chart's pods under load. Takes CONTEXT, IMAGE, PREVIOUS and OPTIONS.
	$(if $(and $(CONTEXT),$(IMAGE),$(PREVIOUS)),,$(error Name a cluster for tests and two images, as in: make test-pods CONTEXT=kind-kind IMAGE=fastpaca:new PREVIOUS=fastpaca:old))
	python3 docker/test/pods.py '$(CONTEXT)' '$(IMAGE)' '$(PREVIOUS)' $(OPTIONS)

test-litellm: ## Run whole chats through LiteLLM's proxy, in front of Ollama. Needs micromamba. SERVER=PATH skips the build.
	$(if $(SERVER),,cargo build --locked)
	.ci/check/model-servers $(or $(SERVER),target/debug/fastpaca) litellm

test-provider: ## Run a few chats against a real model, which its provider bills. Takes MODEL, OPTIONS and SERVER.
	$(if $(MODEL),,$(error Name the model, as in: make test-provider MODEL=claude-sonnet-5-5))
	$(if $(SERVER),,cargo build --locked)
	.ci/check/provider $(or $(SERVER),target/debug/fastpaca) '$(MODEL)' $(OPTIONS)

site: ## Build the documentation site in target/site/html. SITE_URL=URL says where it will be served.
	"$$(.ci/install/python-packages docs/site/requirements.txt site-python)" docs/site/build.py $(or $(SITE_URL),http://localhost:8000/)

drill: ## Three containers under load: kill, cut off, replace, restart. Nothing may be lost. Needs root, Docker, debootstrap, python3.
	docker/test/drill

fuzz-api: ## Requests made from the API document by schemathesis, against a running server (2 minutes).
	tests/fuzz/run
