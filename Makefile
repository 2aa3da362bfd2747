# Everything a developer or the CI does; `make help` lists it. A target's prerequisite needs-GROUP installs that group of
# scripts/packages.txt, with sudo unless this runs as root. Rust must be there.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
.DEFAULT_GOAL := build
MAKEFLAGS += --no-print-directory
# Every target that `make help` lists.
.PHONY: $(shell sed -n 's/^[#][#] \([a-z-]*\):.*/\1/p' Makefile)

VERSION := $(shell sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)
ARCH := $(shell dpkg --print-architecture)
# cargo's, for the programs in the packages; `quick` builds faster, `dbgsym` adds the debugging packages, and `dev` is that of
# `make test` and `make demo`.
ifeq ($(MAKECMDGOALS),demo)
PROFILE ?= dev
else ifneq ($(filter lint-deb,$(MAKECMDGOALS)),)
PROFILE ?= dbgsym
endif
PROFILE ?= release
PACKAGES := build$(if $(filter-out release,$(PROFILE)),/$(PROFILE))
DEB := $(PACKAGES)/lockkeeper_$(VERSION)_$(ARCH).deb
HUB_DEB := $(PACKAGES)/lockkeeper-hub_$(VERSION)_$(ARCH).deb
# Some profiles build them with the other two. Ubuntu's debhelper names them *.ddeb.
DBGSYM_DEBS = $(shell find $(dir $(DEB)) -maxdepth 1 -name '*-dbgsym_$(VERSION)_$(ARCH).*deb')
SOURCES := Cargo.toml Cargo.lock scripts/install $(shell find src units -type f) \
	$(wildcard debian/*.dirs debian/*.install debian/*.links debian/*.postinst)
DEB_SOURCES := $(SOURCES) $(wildcard *.md docs/* docs/man/* docs/design/*) \
	$(filter-out %.debhelper %.log %.substvars,$(wildcard debian/lockkeeper.* debian/lockkeeper-hub.*)) \
	debian/changelog debian/control debian/copyright debian/rules debian/source/format scripts/crates
# sudo would drop the settings of the build and of the tests, and the places of the user's Rust.
KEPT := CARGO_HOME RUSTUP_HOME CARGO_TARGET_DIR PROFILE LOCKKEEPER_ETCD $(filter LOCKKEEPER_% LOCK_FAULTS_%,$(.VARIABLES))
SUDO := $(if $(filter-out 0,$(shell id -u)),sudo --preserve-env=$(shell echo $(KEPT) | tr ' ' ,))
# For scripts that call the user's cargo, and also programs that only root has in its PATH.
SUDO_WITH_PATH = $(SUDO) env "PATH=$$PATH:/usr/sbin:/sbin"
# Root may have no Rust, and must not own the build. So only the test programs run as root.
TEST_AS_ROOT = cargo test --locked --config 'target."cfg(unix)".runner = "$(SUDO) env"'
CARGO_TARGET_DIR ?= target
BIN_DIR := $(CARGO_TARGET_DIR)/$(PROFILE:dev=debug)
BINS := $(addprefix $(BIN_DIR)/,lockkeeperd lockkeeper-executor lockkeeper-hub rebootctl)
# As the package has them. cargo leaves an unchanged program alone; the touch tells `make install` that it is current.
PROGRAMS = CARGO_TARGET_DIR=$(CARGO_TARGET_DIR) LOCKKEEPER_PROFILE=$(PROFILE) debian/rules programs && touch -c $(BINS)
PREFIX ?= /usr
INSTALLER = $(if $(DESTDIR),,$(SUDO)) env "DESTDIR=$(DESTDIR)" "PREFIX=$(PREFIX)" scripts/install

needs-%:
	@scripts/install-deps $*

released-%:
	scripts/released-package $*

# A benchmark's program. It gets the flags of the other programs, and so reuses their libraries.
example-%: needs-build
	CARGO_TARGET_DIR=$(CARGO_TARGET_DIR) LOCKKEEPER_EXAMPLE=$* debian/rules programs

##@ Everyday

## demo: three machines, in containers on this one, update themselves and stop a bad version
demo: export CARGO_PROFILE_DEV_DEBUG = 0
demo: export CARGO_INCREMENTAL = 0
demo: export DPKG_DEB_COMPRESSOR_TYPE = gzip
demo: export DPKG_DEB_COMPRESSOR_LEVEL = 1
# With huge pages the compiler is faster in a virtual machine.
demo: export _RJEM_MALLOC_CONF = thp:always
demo: needs-lab
	@echo "building the packages, and meanwhile, as root, the machines' base system"
	@$(SUDO) true
	@$(MAKE) --jobs PROFILE=$(PROFILE) demo-base $(DEB)
	$(SUDO) tests/cluster/demo --deb $(DEB)

.PHONY: demo-base
demo-base:
	@$(SUDO) tests/cluster/demo --prepare < /dev/null > /dev/null

## build: the programs, optimized, in target/release
build: needs-build
	$(PROGRAMS)

## deb: the packages of the agent and of the hub, in build/; PROFILE=dbgsym: with debugging symbols, in build/dbgsym/
deb: needs-deb $(DEB) $(HUB_DEB)
	@printf '%s\n' $(DEB) $(HUB_DEB)

$(DEB) $(HUB_DEB) &: $(DEB_SOURCES)
	$(PROGRAMS)
	mkdir -p $(PACKAGES)
	DEB_RULES_REQUIRES_ROOT=no LOCKKEEPER_PROFILE=$(PROFILE) LOCKKEEPER_BIN_DIR=$(BIN_DIR) LOCKKEEPER_DEB_DIR=$(PACKAGES) debian/rules binary

## install: installs on this machine without a package; takes PREFIX and DESTDIR
install: $(BINS)
	@$(INSTALLER) install $(BIN_DIR)

# Only if they are missing or older than their sources, so that `sudo make install` needs no cargo after `make build`.
$(BINS) &: $(SOURCES)
	@scripts/install-deps build
	$(PROGRAMS)

## uninstall: removes what `make install` installed; configuration and state stay
uninstall:
	@$(INSTALLER) uninstall

## check: formatting and lints
check: needs-check
	scripts/check-format
	scripts/lint-scripts
	cargo clippy --all-targets --locked -- -D warnings

## test: the lints, and the tests that need no root
test:
	@scripts/as-user scripts/install-deps test
	@scripts/as-user scripts/test

.PHONY: test-quick
test-quick: test

## test-system: the rest of CI, as root: packages and real nodes; PARTS=failed repeats what has failed
test-system:
	@echo 'make test-system needs root, and uses sudo: it mounts file systems, and boots machines in containers.'
	@echo "It installs the missing packages of [test-system] in scripts/packages.txt, and names them first."
	@echo "It keeps the machines' base systems in $${LOCKKEEPER_LAB_CACHE:-/var/cache/lockkeeper-lab}."
	@scripts/as-user scripts/install-deps test-system
	@$(SUDO_WITH_PATH) scripts/test-system $(PARTS)

## docs: the manual as a site with search, in build/docs; a broken link fails it
docs: needs-docs
	scripts/build-docs

## doc: the crates' documentation, in target/doc; a warning fails it
doc: export RUSTC_WORKSPACE_WRAPPER =
doc: export RUSTDOCFLAGS = -Dwarnings
# One after the other, because two programs have the names of libraries.
doc: needs-build
	cargo doc --locked --no-deps --document-private-items --keep-going --bins
	cargo doc --locked --no-deps --document-private-items --keep-going --lib

## clean: removes all that was built
clean:
	cargo clean
	rm -rf build 2> /dev/null || $(SUDO) rm -rf build
	debian/rules clean

## help: this list
help:
	@awk '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } \
		/^## / { colon = index($$0, ":"); printf "  %-16s %s\n", substr($$0, 4, colon - 4), substr($$0, colon + 2) }' Makefile
	@printf '\nMachines for `make boot VM=NAME`\n'
	@echo $(VMS) | fold -s -w 100 | sed 's/^/  /'

##@ Longer tests

## cluster: all scenarios on real nodes, or those in SCENARIOS
cluster: needs-cluster-long $(DEB)
	$(SUDO) tests/cluster/run --deb $(DEB) --jobs 5 $(SCENARIOS)

## pictures: makes the manual's pictures of the page and of the terminal, with Debian's real updates
pictures: needs-cluster $(DEB)
	$(SUDO) tests/cluster/run --deb $(DEB) fleet_at_a_glance
	cp build/page/readme.png docs/fleet.png
	cp build/page/busy-status.png docs/status.png

## boot: a test on a whole machine in QEMU; VM names one or more of the machines below (default: btrfs)
VM = btrfs
VMS := btrfs lvm zfs kexec memory small shim slots slots-13 slots-uefi slots-btrfs slots-pair slots-systemd cycle fleet cuts
VMS += slots-secure-boot slots-secure-lvm slots-upgraded kernels kernels-secure-boot kernels-systemd kernels-btrfs
VMS += kernels-recall
# A snapshot rolls an update back: on btrfs, on a thin volume of LVM, and on ZFS from Debian's section contrib.
BOOT_btrfs := run
BOOT_lvm := run --root lvm-thin
BOOT_zfs := run --root zfs
# Reboots by kexec, compared with full ones.
BOOT_kexec := kexec
# The kernel kills a part of an update for lack of memory.
BOOT_memory := memory
# A busy server with 512 MB and no swap takes Debian's libc6 and locales, or waits for memory.
BOOT_small := small
# With Secure Boot, a rollback leaves the new shim and GRUB, because that shim has revoked the old GRUB.
BOOT_shim := shim
# Good and bad images in slots, with several systems, boot loaders and disk layouts.
BOOT_slots := slots
BOOT_slots-13 := slots --suite trixie --story good --story own-kernel --story panic --story spoilt
BOOT_slots-uefi := slots --firmware uefi --root lvm --story good --story panic
BOOT_slots-btrfs := slots --root btrfs --story good --story panic --story hang
BOOT_slots-pair := slots --root pair --story lost --story good
BOOT_slots-systemd := slots --firmware systemd-boot --root apart --story lost --story good --story panic --story hang --story missing-init
# The same on Debian 13 with Secure Boot and dracut, and an image that is made by the recipe in the manual.
BOOT_slots-secure-boot := secure-slots
BOOT_slots-secure-lvm := secure-slots --root lvm --story recipe --story hang
# A machine that a released lockkeeper has prepared for slots.
BOOT_slots-upgraded := upgraded-slots
# An image goes through the update cycle: on one machine, and on two with a lock in etcd.
BOOT_cycle := cycle --root pair
BOOT_fleet := fleet
# Twenty power cuts between an image's first byte and its confirmation.
BOOT_cuts := cuts
# A new kernel package is tried once: with Ubuntu's GRUB settings, Secure Boot and dracut, systemd-boot, and on btrfs.
BOOT_kernels := kernels
BOOT_kernels-secure-boot := kernels --machine secure-boot
BOOT_kernels-systemd := kernels --machine systemd-boot
BOOT_kernels-btrfs := kernels --machine btrfs
# A channel recalls the release that has brought a kernel: after its boot, and before it.
BOOT_kernels-recall := kernels --story recall --story recall-early
boot: $(addprefix boot-,$(or $(VM),btrfs))

.PHONY: $(VMS:%=boot-%)
$(VMS:%=boot-%): boot-%: needs-boot $(DEB)
	$(SUDO) tests/boot/$(BOOT_$*) --deb $(DEB)

boot-slots-upgraded: released-bd3603d

boot-%:
	$(error there is no machine $*; VM takes $(VMS))

## test-vm: `make boot` on all machines, one for each processor at a time; takes hours
test-vm: boot-prerequisites
	$(MAKE) --jobs $$(nproc) --keep-going --output-sync $(VMS:%=boot-%)

.PHONY: boot-prerequisites
boot-prerequisites: needs-boot $(DEB) released-bd3603d

## nights: a random fleet goes through NIGHTS nights of random events; takes SEED
nights: needs-cluster $(DEB)
	$(SUDO) tests/cluster/run-nights --deb $(DEB) $(SEED:%=--seed %) $(NIGHTS:%=--nights %)

## soak: hundreds of updates among harmless noise, beside Pacemaker, and with a released lockkeeper
soak: needs-cluster $(DEB) released-cf58113 released-bd3603d released-62f15bc released-2b11f97 released-43d63fe
	$(SUDO) tests/cluster/run --deb $(DEB) --soaks --jobs 2

## test-next: packages and some scenarios on Debian testing, which changes daily
test-next: needs-test-system $(DEB)
	$(SUDO_WITH_PATH) scripts/test-packages-on testing --skip interruptions --skip snapshots
	$(SUDO) LOCKKEEPER_LAB_SUITE=testing tests/cluster/run --deb $(DEB) $(NEXT)
NEXT := newest_docker ubuntu_cloud_image bad_input package_faults reboots_wait_for_dpkg hooks_run_in_order
# The cluster hooks rely on their products' internals.
NEXT += hooks_show_errors hooks_distrust_services patroni_in_strict_mode copy_is_not_interrupted
NEXT += cluster_of_galera cluster_of_patroni cluster_of_rabbitmq cluster_of_redis cluster_of_valkey

## test-oldest: some scenarios on Debian 11, which is older than the oldest supported Ubuntu
test-oldest: needs-lab $(DEB)
	$(SUDO) scripts/test-oldest $(DEB)

## test-look-alike: nodes from a local archive with Ubuntu's layout and Debian's packages, and scenarios on them
test-look-alike: needs-lab $(DEB)
	$(SUDO) tests/cluster/ubuntu-archive --deb $(DEB)

## test-arm64: builds the programs for arm64, and runs the unit tests with qemu-user; needs rustup
test-arm64: needs-arm64
	scripts/test-arm64

## lint-workflows: checks GitHub's workflows with actionlint; needs micromamba
lint-workflows:
	scripts/lint-workflows

## fuzz: libFuzzer tries the parsers of network input and of other untrusted input, FUZZ_SECONDS each
FUZZ_SECONDS ?= 60
fuzz: needs-build
	scripts/fuzz $(FUZZ_SECONDS)

## test-models: deeper searches of the core's and the lock's states, and simulations with new seeds
test-models: needs-build
	PROPTEST_CASES=5000 cargo test --locked --test models -- core_model:: lock_model:: core_properties::

## test-lock-faults: a thousand rounds of the lock while etcd members fail; needs an idle machine
test-lock-faults: needs-test-system
	$(TEST_AS_ROOT) --test lock_faults

## test-newer-etcd: the lock and the hub with the etcd of Debian 13
test-newer-etcd: needs-test-system
	etcd=$$($(SUDO) scripts/fetch-etcd trixie); LOCKKEEPER_ETCD=$$etcd \
		$(TEST_AS_ROOT) --test servers --test lock_faults -- --skip alerts:: --skip balancer:: --skip migrate::

## test-newer-apt: packages with the apt and dpkg of Debian 13
test-newer-apt: needs-test-system
	$(SUDO_WITH_PATH) scripts/test-packages-on trixie --skip interruptions --skip snapshots

## test-long: all of the above, or those in PARTS, before a release; takes hours, and continues where it stopped
LONG_PARTS = test-models test-lock-faults test-newer-etcd test-newer-apt cluster soak nights test-oldest test-next fuzz $(VMS:%=boot-%)
LONG_PARTS += doc test-look-alike test-arm64 lint-workflows demo
test-long:
	@scripts/test-long $(or $(PARTS),$(LONG_PARTS))

## vagrant-test: scenarios on three virtual machines
vagrant-test: needs-lab $(DEB)
	$(if $(LOCKKEEPER_BOX),$(SUDO) env "LOCKKEEPER_BOX=$(LOCKKEEPER_BOX)") vagrant/test --deb $(DEB)

## vagrant-box: a box of emulated machines, for `LOCKKEEPER_BOX=build/vagrant/lab.box make vagrant-test`
vagrant-box: needs-vagrant
	mkdir -p build/vagrant
	$(SUDO) vagrant/box build/vagrant/lab.box

## deps: only installs the Debian packages that `make test` needs
deps: needs-test

##@ Packages and releases

## apt-repository: adds the packages to a signed apt archive in DIR; RELEASE_KEY names the key
DIR = build/apt
apt-repository: needs-apt-repository $(DEB) $(HUB_DEB)
	scripts/apt-repository "$(DIR)" $(DEB) $(HUB_DEB) $(DBGSYM_DEBS)

## lint-deb: checks the packages with lintian, and the programs' glibc and debugging symbols
lint-deb: needs-lint-deb $(DEB) $(HUB_DEB)
	lintian --pedantic --fail-on error,warning,info,pedantic $(DEB) $(HUB_DEB) $(DBGSYM_DEBS)
	scripts/check-programs $(DEB) $(HUB_DEB) $(DBGSYM_DEBS)

## piuparts: installs, removes and purges the packages on a bare Debian; fails if they leave anything
piuparts: needs-piuparts $(DEB) $(HUB_DEB)
	$(SUDO) scripts/piuparts bookworm $(DEB) $(HUB_DEB)

## reproducible: builds the packages twice, in two places, and compares them; PROFILE=dev is faster
reproducible: needs-reproducible
	scripts/reproducible $(PROFILE)

## deny: checks the licences, sources and duplicates of all crates
deny:
	scripts/deny licenses bans sources

## deny-advisories: checks all crates for known vulnerabilities; fetches the database of rustsec.org
deny-advisories:
	scripts/deny advisories

## release: checks the committed tree, builds, signs and tags it; RELEASE=--dry-run only checks
RELEASE ?=
release:
	scripts/release $(RELEASE)

##@ Benchmarks

## bench: the idle agent
bench: needs-lab $(DEB)
	$(SUDO) benches/idle --deb $(DEB)

## bench-packages: a check, an update and a rollback, compared with apt-get and unattended-upgrade
bench-packages: needs-bench-packages
	$(SUDO_WITH_PATH) benches/packages
	$(SUDO_WITH_PATH) benches/rollback

## bench-outage: the time out of service for an update and for a failed one, compared with a script that runs apt-get
bench-outage: needs-lab $(DEB)
	$(SUDO) benches/outage --deb $(DEB)

## bench-lock: the lock in etcd, compared with the least that etcd can do
bench-lock: needs-bench-lock $(BINS) example-lock
	$(CARGO_TARGET_DIR)/release/examples/lock $(BIN_DIR)/rebootctl

## bench-page: the hub's page for 10,000 machines
bench-page: needs-bench-page $(HUB_DEB)
	benches/page --deb $(HUB_DEB)

## bench-hub: up to 10,000 machines that wait at one hub, with both stores
bench-hub: needs-lab $(HUB_DEB) example-hub-clients
	$(SUDO) benches/hub --deb $(DEB) --clients $(CARGO_TARGET_DIR)/release/examples/hub-clients

## bench-restore: how long containers are down for a reboot and for a new image, compared with Docker and Compose
bench-restore: needs-lab $(DEB)
	$(SUDO) benches/restore --deb $(DEB)
	$(SUDO) benches/recreate --deb $(DEB)

## bench-clusters: the pause that a database's client sees while its machines reboot, compared with a hand-over by hand
bench-clusters: needs-lab $(DEB)
	$(SUDO) benches/clusters --deb $(DEB)

## bench-stale: finding services on replaced files, compared with needrestart
bench-stale: needs-lab $(DEB)
	$(SUDO) benches/stale --deb $(DEB)

## bench-baseline: taking the baseline among 1,000 listening sockets and 100,000 connections, compared with ss
bench-baseline: needs-cluster $(DEB)
	$(SUDO) benches/baseline --deb $(DEB)

## bench-release: making a channel's release of 3,000 packages, compared with apt-get update and a simulated upgrade
bench-release: needs-lab $(DEB)
	$(SUDO) benches/release --deb $(DEB)

## bench-image: staging an image, compared with network, disk, decoder and other updaters
bench-image: needs-bench-image
	$(SUDO_WITH_PATH) benches/images
