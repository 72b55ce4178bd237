# An index of cairn's targets. Building needs Go, git and make. docs/dev/testing.md describes the tests.

.DEFAULT_GOAL := build
.PHONY: build optimized profile run demo bench install packages kubernetes dist release console screenshots proto deps lint check \
  test test-ci test-long test-release chaos test-status test-soak test-race test-packages test-kubernetes test-console-story fuzz clean

# A static binary runs on any Linux and starts faster. Only the race detector needs cgo.
export CGO_ENABLED := 0
# This lets the binary, the tests and the linters share the build cache, also between clones.
export GOFLAGS += -trimpath
# An ordinary user's path lacks programs that the tests need, such as mkfs.ext4.
export PATH := $(PATH):/usr/sbin:/sbin
# With less garbage collection, the compiler and the linters need a sixth less CPU time.
LESS_GC := GOGC=400 GOMEMLIMIT=2GiB
CAIRN := bin/cairn
PREFIX ?= /usr/local
PROGRAM ?= $(CAIRN)
BUILD := $(LESS_GC) cmd/packaging/build
AGAINST ?= $$(go run ./chaos/rig/lastrelease)
WEB := cmd/cairn/internal/console/web
# SUITE=GLOB and RUN=PATTERN select suites and tests of .ci/suites.toml.
RUNNER = @$(LESS_GC) go build -buildvcs=false -o .bin/ ./cmd/runner && \
  $(LESS_GC) exec .bin/runner -suite '$(SUITE)' -run '$(or $(value RUN),$(value LONG))'

build $(CAIRN):
	$(BUILD) binary $(CAIRN)
optimized: # the same, compiled for the profile of the data path, as releases are
	$(BUILD) optimized $(CAIRN)
profile: deps # records that profile again
	$(BUILD) profile
run: build # a three-host cluster on this machine
	$(CAIRN) up
demo: deps build # a real guest on a replicated volume, while processes are killed
	$(CAIRN) demo
bench: deps optimized # as root: the figures of docs/explanation/performance.md; AGAINST names other builds in place of the latest release
	@.ci/provide postgresql
	go build -o bin/cairn-floor ./chaos/bench/floor
	against="$(AGAINST)" && $(CAIRN) bench production $$against --each 1s --size 128M $(BENCH)
	$(CAIRN) bench --beside floor --each 700ms --size 256M
	$(CAIRN) bench cases --only neighbour,stream,unaligned,light,kill --size 64M
	$(CAIRN) bench cases --only first-scan,light-floor,local-deep,local-single,local-large,remote-deep,remote-large,map
	$(CAIRN) bench cases --only export,export-snapshot,export-clone,import-zeros,import-qcow2,zero,preallocate,start
	$(CAIRN) bench index --size 1G
	$(CAIRN) bench vhost --each 700ms --size 256M
	$(CAIRN) bench store fill --size 1G --overwrites 1
	$(CAIRN) bench store compression --size 2G --each 1s
	$(CAIRN) bench cases --only compressor-writes,compressor-writes-p99,compressor-commits,compressor-commits-p99 --each 2s
	$(CAIRN) bench outage stop power-one-off two-hosts light-latency --rounds 3
	$(CAIRN) bench restart --rounds 5
	TMPDIR=/dev/shm $(CAIRN) bench vm lost migration --rounds 5
	$(CAIRN) bench idle --each 10s
	@for p in minio restic; do command -v $$p || .ci/provide $$p || exit; done >/dev/null
	PATH="$$PATH:$(CURDIR)/.cache/minio/bin:$(CURDIR)/.cache/restic/bin" $(CAIRN) bench restic --round-trip 50ms --size 1G

test: # the main tests of every subject
	$(RUNNER) test
test-ci: # what .ci/run adds to that
	$(RUNNER) ci
test-long: # what a release needs beyond that; it resumes
	$(RUNNER) long
test-release: # those three, on one commit; it resumes
	$(RUNNER) release
chaos: # repetition and endurance; FOR=30m gives it a time, and SEED replays a failure
	$(RUNNER) -for '$(or $(FOR),0)' -seed '$(or $(SEED),0)' chaos
test-status: # what make chaos has covered, and what has passed on this commit
	$(RUNNER) status
test-soak test-race test-packages test-kubernetes test-console-story: # the suites of one subject
	$(MAKE) test-long SUITE='$(@:test-%=%)*'
check: SUITE = lint core unit-*
check: test # before every commit
lint:
	$(LESS_GC) .ci/lint
fuzz:
	.ci/fuzz
deps: # the programs that the tests need; as root on Debian 12
	@.ci/provide programs

install: $(CAIRN)
	$(BUILD) install '$(PROGRAM)' '$(DESTDIR)' '$(PREFIX)'
packages: build # .deb and .rpm in dist, for ARCHS and KINDS
	$(BUILD) packages
kubernetes: build # the container image and the Helm chart for this machine, in .cache/kubernetes
	$(BUILD) kubernetes
dist: build # everything that is published, with checksums and a bill of materials
	$(BUILD) dist
release: test-status # the same, if make test-release has passed on this commit
	$(MAKE) dist

proto:
	proto/pb/generate
console: # the built pages are checked in, so that `make build` needs no Node
	.ci/provide console
	npm run --prefix $(WEB) build
screenshots: # those of the README and the manual
	$(MAKE) test SUITE=console-story SHOTS=$(CURDIR)/.cache/screenshots
	cp .cache/screenshots/console*.png docs/images/
clean:
	rm -rf bin .bin dist
