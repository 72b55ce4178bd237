# cairn's build. It needs Go, git and make. `make deps` installs what the tests need (as root, on
# Debian), and only if something is missing. It starts no service: a policy-rc.d forbids that
# during the installation.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := build

# With less garbage collection, the compiler and the linters need a sixth less CPU time.
GO ?= GOGC=400 GOMEMLIMIT=2GiB go
# A static binary runs on any Linux and starts faster. Only the race detector needs cgo.
export CGO_ENABLED := 0
# This lets the binary, the tests and the linters share the build cache, also between clones.
export GOFLAGS += -trimpath
CAIRN := bin/cairn
# Packages whose tests start processes, guests or network namespaces. They run in three concurrent
# lanes, because they spend much of their time waiting.
CLI := cmd/cairn/internal/cli
CLUSTER := chaos/cluster vmhook/machine chaos/outage chaos/bench chaos/libvirt
NETWORK := chaos/netlab netplane/kernel netplane/bird chaos/guest chaos/lun cmd/cairn/internal/csi cmd/proxmox cmd/cinder
# $(call packages_except,DIRS) lists all other packages.
packages_except = $$($(GO) list ./... $(foreach d,$(1) cmd/packaging,| grep -v '/$(d)$$'))
UNIT_PKGS = $(call packages_except,$(CLI) $(CLUSTER) $(NETWORK))
FUZZ_SECONDS ?= 10
CHAOS_SECONDS ?= 600

.PHONY: build run install console packages kubernetes release lint check test test-tools test-cli test-cluster test-network test-timed test-idle test-cores \
  test-cores-full test-unit test-console test-console-story screenshots test-long test-race test-packages test-kubernetes deps proto proto-check api-check api-release demo bench chaos fuzz clean

# The commit, for builds in which Go records none; empty without git.
COMMIT = $(shell c=$$(git rev-parse --short=12 HEAD 2>/dev/null) && { git diff --quiet HEAD || c="$$c, changed"; echo "$$c"; })

BUILD = -ldflags '-X "github.com/cairnstore/cairn/cmd/cairn/internal/build.stamped=$(COMMIT)"'

build:
	$(GO) build $(BUILD) -o bin/ ./cmd/cairn

run: build
	$(CAIRN) up

# The version is defined in one place. Between releases, a package's version includes the commit
# time, so that a later package is an upgrade.
RELEASE := $(shell sed -n 's/^const Release = "\(.*\)"/\1/p' cmd/cairn/internal/build/build.go)
DATE = $(shell git log -1 --format=%ct 2>/dev/null || date +%s)
VERSION = $(RELEASE)$(if $(findstring -dev,$(RELEASE)),.$(shell date -u -d @$(DATE) +%Y%m%d%H%M%S))

$(CAIRN):
	$(MAKE) --no-print-directory build

# The console's built pages are checked in, so that `make build` needs no Node.
CONSOLE := cmd/cairn/internal/console
WEB := $(CONSOLE)/web
$(WEB)/node_modules: $(WEB)/package-lock.json
	npm ci --prefix $(WEB) --no-audit --no-fund --loglevel=error
	touch $@

console: $(WEB)/node_modules
	npm run --prefix $(WEB) build

# Checks that the checked-in pages match their source, and uses them in a browser on a real cluster.
test-console: build $(WEB)/node_modules
	$(TEST) ./$(CONSOLE)
	CAIRN_BIN=$(CURDIR)/$(CAIRN) npm run --prefix $(WEB) test

# Runs a cluster from the browser alone, and checks every page. SHOTS=DIR keeps the screenshots.
test-console-story: build $(WEB)/node_modules
	CAIRN_BIN=$(CURDIR)/$(CAIRN) npm run --prefix $(WEB) story -- $(abspath $(SHOTS))

# Renews the screenshots in the README and the manual.
screenshots: SHOTS = .cache/screenshots
screenshots: test-console-story
	cp $(SHOTS)/console*.png docs/images/

# The binary generates the units, man pages and completions. PROGRAM may be for another architecture.
PREFIX ?= /usr/local
PROGRAM ?= $(CAIRN)
SHARE = $(DESTDIR)$(PREFIX)/share
install: $(CAIRN)
	install -D -m 755 $(PROGRAM) $(DESTDIR)$(PREFIX)/bin/cairn
	install -d $(DESTDIR)$(PREFIX)/lib/systemd/system $(DESTDIR)$(PREFIX)/lib/sysusers.d $(SHARE)/man/man1 $(SHARE)/doc/cairn \
	  $(SHARE)/bash-completion/completions $(SHARE)/zsh/site-functions $(SHARE)/fish/vendor_completions.d
	@umask 022; export CAIRN_DIR= CAIRN_META= XDG_DATA_HOME= HOME='~'; \
	for u in $(notdir $(wildcard docs/samples/cairn*)); do \
	  $(CAIRN) config sample $$u | sed '1d; s:/usr/bin/cairn:$(PREFIX)/bin/cairn:' >$(DESTDIR)$(PREFIX)/lib/systemd/system/$$u; \
	done; \
	$(CAIRN) config sample sysusers.conf | sed 1d >$(DESTDIR)$(PREFIX)/lib/sysusers.d/cairn.conf; \
	$(CAIRN) manual $(SHARE)/man/man1; gzip -9nf $(SHARE)/man/man1/cairn*.1; \
	$(CAIRN) completion bash >$(SHARE)/bash-completion/completions/cairn; \
	$(CAIRN) completion zsh >$(SHARE)/zsh/site-functions/_cairn; \
	$(CAIRN) completion fish >$(SHARE)/fish/vendor_completions.d/cairn.fish
	find README.md CONTRIBUTING.md SECURITY.md LICENSE docs -type f ! -name '*.go' | xargs -I{} install -D -m 644 {} $(abspath $(SHARE))/doc/cairn/{}
	install -m 644 LICENSE $(SHARE)/doc/cairn/copyright

# Tools are installed separately, so that their modules do not become dependencies of cairn.
NFPM := .bin/nfpm
$(NFPM):
	GOBIN=$(CURDIR)/.bin $(GO) install github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0

ARCH = $(shell $(GO) env GOARCH)
ARCHS ?= amd64 arm64
KINDS ?= deb rpm
packages: build $(NFPM)
	rm -rf dist
	@for a in $(ARCHS); do \
	  mkdir -p dist/linux-$$a; \
	  if [ $$a = $(ARCH) ]; then cp $(CAIRN) dist/linux-$$a/; else GOARCH=$$a $(GO) build $(BUILD) -o dist/linux-$$a/cairn ./cmd/cairn; fi; \
	  export SOURCE_DATE_EPOCH=$(DATE); \
	  $(MAKE) --no-print-directory install PROGRAM=dist/linux-$$a/cairn DESTDIR=dist/linux-$$a/root PREFIX=/usr; \
	  find dist/linux-$$a/root -exec touch -d @$(DATE) {} +; \
	  for p in $(KINDS); do \
	    ARCH=$$a ROOT=dist/linux-$$a/root VERSION=$(VERSION) $(NFPM) package -f cmd/packaging/nfpm.yaml -p $$p -t dist/; \
	  done; \
	done
	@export SOURCE_DATE_EPOCH=$(DATE) VERSION=$(VERSION) DEB_VERSION='$(subst -,~,$(VERSION))'; \
	for p in proxmox cinder; do $(NFPM) package -f cmd/packaging/$$p.yaml -p deb -t dist/; done

# The container image and the Helm chart. A base layer is kept until its script changes.
PACK := .bin/pack
$(PACK): $(wildcard cmd/packaging/pack/*.go) go.mod
	$(GO) build -o $@ ./cmd/packaging/pack
	touch $@

KUBERNETES := .cache/kubernetes
$(KUBERNETES)/base-%: cmd/packaging/kubernetes/base-layer
	$< $* $@

PACK_IMAGE = SOURCE_DATE_EPOCH=$(DATE) $(PACK) image -name cairn:$(VERSION) -entrypoint /usr/bin/cairn
PACK_CHART = $(PACK) chart -version $(VERSION)
CHART := cmd/packaging/kubernetes/cairn-csi

# Both for this machine's architecture alone, under fixed names.
kubernetes: build $(PACK) $(KUBERNETES)/base-$(ARCH)
	install -D $(CAIRN) $(KUBERNETES)/program/usr/bin/cairn
	$(PACK_IMAGE) -o $(KUBERNETES)/cairn.oci.tar $(ARCH)=$(KUBERNETES)/base-$(ARCH),$(KUBERNETES)/program
	$(PACK_CHART) -o $(KUBERNETES)/cairn-csi.tgz $(CHART)

# Everything that is published, with checksums and a bill of materials. The build is reproducible; the
# image, as long as Debian serves the same versions of its packages.
GOMOD := .bin/cyclonedx-gomod
$(GOMOD):
	GOBIN=$(CURDIR)/.bin $(GO) install github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0

release: $(GOMOD) $(PACK)
	@case "$(COMMIT)" in *changed) echo "commit your changes first: a release is built from a commit" >&2; exit 1;; esac
	@case "$(RELEASE)" in *-dev) ;; *) git tag --points-at HEAD | grep -qx "v$(RELEASE)" || { echo "tag this commit first: git tag v$(RELEASE)" >&2; exit 1; };; esac
	$(MAKE) --no-print-directory packages
	for a in $(ARCHS); do \
	  cmd/packaging/kubernetes/base-layer $$a dist/linux-$$a/base; \
	  install -D dist/linux-$$a/cairn dist/linux-$$a/program/usr/bin/cairn; \
	done
	$(PACK_IMAGE) -o dist/cairn-$(VERSION).oci.tar $(foreach a,$(ARCHS),$(a)=dist/linux-$(a)/base,dist/linux-$(a)/program)
	$(PACK_CHART) -o dist/cairn-csi-$(VERSION).tgz $(CHART)
	@cd dist; for a in $(ARCHS); do \
	  name=cairn-$(VERSION)-linux-$$a; \
	  tar --create --sort=name --mtime=@$(DATE) --owner=0 --group=0 --numeric-owner --transform "s,^usr,$$name," -C linux-$$a/root usr | gzip -9n >$$name.tar.gz; \
	  GOARCH=$$a ../$(GOMOD) bin -json -std -noserial -notimestamp -version v$(VERSION) -output $$name.cdx.json linux-$$a/cairn; \
	  rm -r linux-$$a; \
	done; \
	sha256sum * >SHA256SUMS; cat SHA256SUMS

lint:
	@bad=$$(gofmt -l $$(git ls-files '*.go')); if [ -n "$$bad" ]; then echo "not gofmt-ed: $$bad" >&2; exit 1; fi
	$(GO) vet ./...
	$(GO) tool staticcheck ./...
	.ci/lint-scripts

# Run before every commit.
check: lint
	$(GO) test -short $(UNIT_PKGS)

# Under make, a test that lacks a prerequisite fails instead of being skipped (chaos/testenv).
TEST = CAIRN_TEST_STRICT=1 CAIRN_BIN=$(CURDIR)/$(CAIRN) $(GO) test -vet=off -count=1 -exec 'env -u GOGC -u GOMEMLIMIT'
# Runs a command in its own network namespace, so that concurrent lanes cannot collide on ports.
ISOLATED := unshare --net bash -euc 'ip link set lo up; exec "$$@"' lane env

# Everything CI runs; the budget is 20 minutes on two cores with empty caches. The linters and the
# cores' tests get the CPU time that the others leave.
test:
	$(MAKE) --no-print-directory -j2 test-tools
	$(MAKE) --no-print-directory -j2 test-timed test-idle

# The unit tests run after the lanes, whose load would depose their Raft leaders.
test-timed:
	MAKEFLAGS= $(MAKE) --no-print-directory -j3 test-cli test-cluster test-network
	MAKEFLAGS= $(MAKE) --no-print-directory -j2 test-unit test-console

# Downloads everything that the lanes need. TestEnsureAtOnce fetches the guests' kernel.
test-tools: deps build
	$(GO) mod download
	$(TEST) -run TestEnsureAtOnce ./chaos/guest

test-cli:
	$(ISOLATED) $(TEST) -timeout 40m -parallel 2 ./$(CLI)
test-cluster:
	$(TEST) -timeout 40m -p 1 $(addprefix ./,$(CLUSTER))
test-network:
	$(ISOLATED) $(TEST) -timeout 40m -p 1 -skip TestEnsureAtOnce $(addprefix ./,$(NETWORK))

# Single-threaded packages, whose tests do not depend on being scheduled in time. With -short they
# run every test, with fewer seeds and crash points.
CORES := chunk/volume chunk/store meta/state meta/fence chaos/sim chaos/sim/protection chaos/place placement
test-idle:
	MAKEFLAGS= nice -n 19 $(MAKE) --no-print-directory lint proto-check api-check test-cores
test-cores:
	$(TEST) -timeout 1h -short . $(addprefix ./,$(CORES))
test-cores-full:
	$(TEST) -timeout 1h $(addprefix ./,$(CORES))

test-unit:
	$(TEST) -timeout 20m -p 3 $(call packages_except,cairnstore/cairn $(CLI) $(CLUSTER) $(NETWORK) $(CORES) $(CONSOLE))

RACE = CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 $(TEST) -race -timeout 30m
# The tests of crash points are single-threaded, and too slow under the race detector.
CRASH_POINTS := chunk/store chunk/backup
test-race: deps build
	$(RACE) $(call packages_except,cairnstore/cairn $(CLI) $(CLUSTER) $(NETWORK) $(CORES) $(CRASH_POINTS) $(CONSOLE)) ./placement
	$(RACE) -short -skip '^Test(Crash|EveryIO|WriteAmplification|Inspect|OneHistory)' $(addprefix ./,$(CRASH_POINTS))

# The S3 server for the backup tests.
VERSITYGW := .bin/versitygw
$(VERSITYGW):
	GOBIN=$(CURDIR)/.bin $(GO) install github.com/versity/versitygw/cmd/versitygw@v1.8.0

# Debian's Cinder, for the tests of the driver. It is only unpacked: installing it would configure
# 200 packages.
CINDER := .cache/cinder
$(CINDER): | deps
	rm -rf $@.new; mkdir -p $@.new/deb; \
	list=$$(apt-get -s install --no-install-recommends python3-cinder | awk '/^Inst python3-/ {print $$2}'); \
	cd $@.new/deb; apt-get -qq -o APT::Sandbox::User=root download $$list; \
	for d in *.deb; do dpkg-deb -x $$d ..; done; rm -r ../deb
	mv $@.new $@

# A minimal Debian for the package tests, from this machine's package mirror. Raise the number when
# the list of packages changes.
DEBIAN := .cache/debian-3
$(DEBIAN): | deps
	rm -rf $@.new; mkdir -p $(@D); . /etc/os-release; \
	from=$$(apt-get indextargets --format '$$(REPO_URI)' 'Created-By: Packages' "Codename: $$VERSION_CODENAME" 'Component: main' | head -n 1); \
	mmdebstrap --quiet --variant=apt --include=systemd,systemd-sysv,passwd,iproute2,nftables,rpm,openssh-server,qemu-system-x86,swtpm --dpkgopt=force-unsafe-io "$$VERSION_CODENAME" $@.new "$$from"
	mv $@.new $@

# A newer QEMU, from Debian's backports on this machine's package mirror, for the tests of migration
# between versions. It is only unpacked, and apt's lists for it are kept apart from the system's.
QEMU_NEW := .cache/qemu-backports
$(QEMU_NEW): | deps
	rm -rf $@.new; mkdir -p $@.new/apt/lists/partial; cd $@.new/apt; . /etc/os-release; \
	from=$$(apt-get indextargets --format '$$(REPO_URI)' 'Created-By: Packages' "Codename: $$VERSION_CODENAME" 'Component: main' | head -n 1); \
	echo "deb $$from $$VERSION_CODENAME-backports main" >backports.list; \
	apt="apt-get -qq -o APT::Sandbox::User=root -o Dir::Etc::SourceList=$$PWD/backports.list -o Dir::Etc::SourceParts=- -o Dir::State::Lists=$$PWD/lists -o Dir::Cache=$$PWD"; \
	$$apt update; $$apt -t $$VERSION_CODENAME-backports download qemu-system-x86 qemu-system-common qemu-system-data seabios; \
	for d in *.deb; do dpkg-deb -x $$d ..; done; cd ..; rm -r apt; usr/bin/qemu-system-x86_64 --version
	mv $@.new $@

# The CSI sidecars that are published as Go modules, with the snapshot CRDs and the snapshot-controller's
# RBAC rules.
SIDECARS := .cache/sidecars
$(SIDECARS): chaos/kube/sidecars/go.mod
	rm -rf $@ $@.new; cd $(<D); new=$(CURDIR)/$@.new; \
	$(GO) build -buildvcs=false -ldflags '-s -w' -o $$new/bin/ tool; \
	module() { $(GO) list -m -f '{{.Dir}}' github.com/kubernetes-csi/external-snapshotter/$$1; }; \
	install -D -m 644 -t $$new/crds $$(module client/v8)/config/crd/*_*.yaml; \
	install -m 644 -t $$new $$(module v8)/deploy/kubernetes/snapshot-controller/rbac-snapshot-controller.yaml
	mv $@.new $@

# The images that the Kubernetes tests run besides cairn's own. The other sidecars have stand-ins;
# CAIRN_REAL_SIDECARS may name a directory with static builds of the originals.
KUBE_IMAGES := .cache/kube-images
.PHONY: kube-images
kube-images: $(SIDECARS) $(PACK)
	rm -rf $(KUBE_IMAGES); cp -al $(SIDECARS) $(KUBE_IMAGES)
	$(GO) build -ldflags '-s -w' -o $(KUBE_IMAGES)/bin/ $(addprefix ./chaos/kube/,pause writer standin)
	cd $(KUBE_IMAGES)/bin; for n in csi-attacher csi-node-driver-registrar livenessprobe; do \
	  cp $(if $(CAIRN_REAL_SIDECARS),$(abspath $(CAIRN_REAL_SIDECARS))/$$n,standin) $$n; \
	done; rm standin
	chaos/kube/pack-images $(PACK) $(CHART)/values.yaml $(KUBE_IMAGES)

# A minimal Debian with cloud-init, which the tests of package seed run in namespaces.
CLOUD_INIT := .cache/cloud-init
$(CLOUD_INIT): | deps
	rm -rf $@.new; mkdir -p $(@D); . /etc/os-release; \
	from=$$(apt-get indextargets --format '$$(REPO_URI)' 'Created-By: Packages' "Codename: $$VERSION_CODENAME" 'Component: main' | head -n 1); \
	mmdebstrap --quiet --variant=essential --include=cloud-init,netplan.io,openssh-client --dpkgopt=force-unsafe-io "$$VERSION_CODENAME" $@.new "$$from"
	mv $@.new $@

# Kubernetes, etcd and Helm, which Debian 12 lacks or has too old.
KUBE_PROGRAMS := .cache/kube-programs
$(KUBE_PROGRAMS):
	@command -v micromamba >/dev/null || { echo "the Kubernetes test needs micromamba, to fetch its programs from conda-forge:" \
	  "install it (https://mamba.readthedocs.io) and run make again" >&2; exit 1; }
	rm -rf $@.new
	micromamba create --quiet --yes --prefix $(CURDIR)/$@.new --override-channels --channel conda-forge \
	  kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 etcd kubernetes-helm
	mv $@.new $@

# The container runtime of the Kubernetes nodes. It is only unpacked, since only they run it.
# crun needs libyajl2, which comes with libvirt.
KUBE_CONTAINERD := .cache/containerd
$(KUBE_CONTAINERD): | deps
	rm -rf $@.new; mkdir -p $@.new/deb; cd $@.new/deb; \
	apt-get -qq -o APT::Sandbox::User=root download containerd crun containernetworking-plugins; \
	for d in *.deb; do dpkg-deb -x $$d ..; done; rm -r ../deb
	mv $@.new $@

# The package of the last release, built from the git history by that release's own Makefile.
RELEASED := .cache/package-978e5665
.cache/package-%: | $(NFPM)
	rm -rf $@.new; mkdir -p $@.new; git archive $* | tar -x -C $@.new
	GOFLAGS='$(GOFLAGS) -buildvcs=false' $(MAKE) --no-print-directory -C $@.new packages ARCHS=$(ARCH) KINDS=deb NFPM=$(CURDIR)/$(NFPM) \
	  COMMIT=$$(git rev-parse --short=12 $*) DATE=$$(git log -1 --format=%ct $*)
	mv $@.new/dist $@; rm -rf $@.new

# Tests the packages on containers that boot systemd. LONG=PATTERN runs only the matching tests.
test-packages: $(DEBIAN) $(RELEASED)
	$(MAKE) --no-print-directory packages ARCHS=$(ARCH)
	CAIRN_TEST_LONG=1 CAIRN_DEBIAN=$(CURDIR)/$(DEBIAN) CAIRN_PACKAGES=$(CURDIR)/dist CAIRN_PACKAGES_RELEASED=$(CURDIR)/$(RELEASED) \
	  $(TEST) -v -artifacts -outputdir $(CURDIR)/.cache -timeout 1h -run '$(value LONG)' ./cmd/packaging

# Tests the CSI driver, its image and its chart in a Kubernetes cluster. SCENARIO=PATTERN runs only the
# matching scenarios.
test-kubernetes: deps kubernetes kube-images $(KUBE_PROGRAMS) $(KUBE_CONTAINERD)
	CAIRN_TEST_LONG=1 CAIRN_KUBE_PROGRAMS=$(CURDIR)/$(KUBE_PROGRAMS) CAIRN_KUBE_CONTAINERD=$(CURDIR)/$(KUBE_CONTAINERD) \
	  CAIRN_KUBE_IMAGES=$(CURDIR)/$(KUBE_IMAGES) CAIRN_KUBE_CHART=$(CURDIR)/$(KUBERNETES) \
	  $(TEST) -v -artifacts -outputdir $(CURDIR)/.cache -timeout 6h -run '$(if $(value SCENARIO),TestLongKubernetes/($(value SCENARIO)),^TestLong)' ./chaos/kube

# The tests named TestLong…, the package tests, the cores' tests in full, the console's story, and all
# unit tests under the race detector.
# LONG=PATTERN runs only the matching long tests.
PACKAGE_TESTS = $(shell grep -ho '^func Test[A-Za-z]*' cmd/packaging/*_test.go | cut -c 6- | grep -E '$(value LONG)')
KUBERNETES_TESTS = $(shell grep -E '$(value LONG)' <<<TestLongKubernetes)
test-long: test-tools $(if $(PACKAGE_TESTS),test-packages) $(if $(KUBERNETES_TESTS),test-kubernetes) \
  $(if $(LONG),,test-cores-full test-race test-console-story) $(VERSITYGW) $(CINDER) $(CLOUD_INIT) $(QEMU_NEW)
	CAIRN_TEST_LONG=1 $(TEST) -run TestLongEnsureWithoutVirtio ./chaos/guest # fetches its kernel
	$(ISOLATED) CAIRN_TEST_LONG=1 CAIRN_QEMU_NEW=$(CURDIR)/$(QEMU_NEW)/usr/bin/qemu-system-x86_64 \
	  CAIRN_CLOUD_INIT=$(CURDIR)/$(CLOUD_INIT) CAIRN_VERSITYGW=$(CURDIR)/$(VERSITYGW) CAIRN_CINDER=$(CURDIR)/$(CINDER)/usr/lib/python3/dist-packages \
	  $(TEST) -p 1 -timeout 6h -run '$(or $(value LONG),^TestLong)' \
	  $$(git grep -l '^func TestLong' -- '*_test.go' ':!cmd/packaging' ':!chaos/kube' | xargs -n 1 dirname | sort -u | sed 's,^,./,')

# Each entry is command-or-file:package. apt is not run if all are present.
NEEDS := cbc:coinor-cbc qemu-system-x86_64:qemu-system-x86 qemu-nbd:qemu-utils nbdkit:nbdkit nbdinfo:libnbd-bin nbdsh:python3-libnbd \
  fio:fio busybox:busybox-static mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs ip:iproute2 nft:nftables \
  cpio:cpio strace:strace modprobe:kmod losetup:mount protoc:protobuf-compiler bird:bird2 promtool:prometheus \
  isoinfo:genisoimage qemu-ga:qemu-guest-agent /usr/share/OVMF/OVMF_CODE_4M.fd:ovmf mmdebstrap:mmdebstrap \
  npm:npm chromium:chromium swtpm:swtpm dnsmasq:dnsmasq-base x86_64-linux-gnu-as:binutils-x86-64-linux-gnu \
  libvirtd:libvirt-daemon virsh:libvirt-clients virt-qemu-run:libvirt-daemon-driver-qemu /usr/share/perl5/JSON.pm:libjson-perl linux.uml:user-mode-linux

deps:
	@export PATH=$$PATH:/usr/sbin:/sbin; missing=""; \
	for n in $(NEEDS); do [ -e "$${n%%:*}" ] || command -v "$${n%%:*}" >/dev/null || missing="$$missing $${n##*:}"; done; \
	if [ -z "$$missing" ]; then exit 0; fi; \
	if [ "$$(id -u)" != 0 ]; then echo "missing packages:$$missing; run as root: apt-get install$$missing" >&2; exit 1; fi; \
	echo "installing:$$missing" >&2; export DEBIAN_FRONTEND=noninteractive; \
	apt-get update -q; \
	if [ ! -e /usr/sbin/policy-rc.d ]; then trap 'rm -f /usr/sbin/policy-rc.d' EXIT; \
	  printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d; chmod 755 /usr/sbin/policy-rc.d; fi; \
	apt-get install -q -y --no-install-recommends $$missing

# The plugins' versions come from go.mod; PATH makes protoc use exactly those.
proto:
	$(GO) build -o .bin/ google.golang.org/protobuf/cmd/protoc-gen-go google.golang.org/grpc/cmd/protoc-gen-go-grpc
	PATH=$(CURDIR)/.bin:$$PATH protoc -I . --go_out=. --go_opt=module=github.com/cairnstore/cairn --go-grpc_out=. --go-grpc_opt=module=github.com/cairnstore/cairn proto/pb/*.proto

# Checks that the generated code matches its definitions, without changing it. The protoc version in
# the headers is ignored.
proto-check:
	$(GO) build -o .bin/ google.golang.org/protobuf/cmd/protoc-gen-go google.golang.org/grpc/cmd/protoc-gen-go-grpc
	@tmp=$$(mktemp -d); trap 'rm -rf "$$tmp"' EXIT; \
	PATH=$(CURDIR)/.bin:$$PATH protoc -I . --go_out=$$tmp --go_opt=module=github.com/cairnstore/cairn \
	  --go-grpc_out=$$tmp --go-grpc_opt=module=github.com/cairnstore/cairn proto/pb/*.proto; \
	for f in $$tmp/proto/pb/*.pb.go proto/pb/*.pb.go; do \
	  n=$$(basename $$f); \
	  diff -u -I '^//.*protoc  *v[0-9]' proto/pb/$$n $$tmp/proto/pb/$$n || { echo "proto/pb/$$n is not what its .proto gives; run make proto" >&2; exit 1; }; \
	done

# The public packages. testdata/released holds their API as of the last release, and programs written
# against it must still compile. Client interfaces may grow, because services may gain calls.
API := proto/pb meta/client nbd/client chaos/fault chaos/check chaos/cluster
api-check:
	@for p in $(API); do \
	  diff=$$($(GO) tool apidiff -incompatible testdata/released/$${p//\//-}.api github.com/cairnstore/cairn/$$p); \
	  bad=$$(grep -E '^- ' <<<"$$diff" | grep -vE '^- [A-Za-z]+Client\.[A-Za-z]+: added$$' || true); \
	  if [ -n "$$bad" ]; then printf '%s: programs written against the last release no longer compile:\n%s\n' "$$p" "$$bad" >&2; exit 1; fi; \
	done

# Run once for each release: records the API that later versions must keep.
api-release:
	for p in $(API); do $(GO) tool apidiff -w testdata/released/$${p//\//-}.api github.com/cairnstore/cairn/$$p; done

demo: deps build
	$(CAIRN) demo

bench: deps build
	$(GO) build -o bin/cairn-floor ./chaos/floor
	$(CAIRN) bench --beside floor,insecure,degraded,nbdkit,ceph,mirror,null $(BENCH)
	$(CAIRN) bench span
	$(CAIRN) bench database
	$(CAIRN) bench vhost

# New simulator seeds, all crash points, every planted bug (except those that the state file lists as
# found), and then faults against real processes.
PLANTED_STATE ?= .cache/planted
chaos: deps build
	@mkdir -p $(dir $(PLANTED_STATE))
	CAIRN_SIM_SEED=$$(date +%s%3N) CAIRN_SIM_SEEDS=5000 $(GO) test -count=1 -timeout 2h -run TestSeeds ./chaos/sim
	CAIRN_CRASH=all $(GO) test -count=1 -timeout 2h -run TestCrashImages ./chunk/store
	CAIRN_SIM_PLANTED='*' CAIRN_SIM_STATE=$(abspath $(PLANTED_STATE)) $(GO) test -count=1 -v -timeout 2h -run 'TestPlanted$$' ./chaos/sim
	CAIRN_CHAOS_PLANTED='*' $(GO) test -count=1 -v -timeout 3h -run TestPlantedInProcesses ./chaos/sim
	CAIRN_BIN=$(CURDIR)/$(CAIRN) CAIRN_CHAOS_SECONDS=$(CHAOS_SECONDS) $(GO) test -count=1 -v -timeout 24h -run Chaos ./chaos/cluster

# go test runs only one fuzz target at a time.
fuzz:
	@grep -rl --include='*_test.go' '^func Fuzz' . | while read -r f; do \
	  for t in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\).*/\1/p' "$$f"); do \
	    echo "$$(dirname $$f) $$t"; $(GO) test -run '^$$' -fuzz "^$$t\$$" -fuzztime $(FUZZ_SECONDS)s "$$(dirname $$f)" </dev/null; \
	  done; done

clean:
	rm -rf bin .bin dist
