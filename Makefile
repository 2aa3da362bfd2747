# Everything a developer or the CI does. Debian packages are installed as needed, with sudo unless
# this runs as root; Rust must be there.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
.PHONY: build deps check test test-long cluster soak deb lint-deb piuparts reproducible demo boot boot-lvm boot-zfs boot-cycle boot-kexec boot-slots boot-cuts test-vm fuzz bench bench-image bench-lock bench-packages bench-restore bench-stale release deny deny-advisories vagrant-box vagrant-test boot-slots-13 boot-slots-uefi boot-slots-btrfs boot-slots-pair boot-slots-systemd boot-fleet test-next clean help

VERSION := $(shell sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)
ARCH := $(shell dpkg --print-architecture)
# cargo's, for the programs in the packages; `quick` takes half the time, and `dev` is that of `make test`.
PROFILE ?= release
PACKAGES := build$(if $(filter-out release,$(PROFILE)),/$(PROFILE))
DEB := $(PACKAGES)/lockkeeper_$(VERSION)_$(ARCH).deb
HUB_DEB := $(PACKAGES)/lockkeeper-hub_$(VERSION)_$(ARCH).deb
DEB_SOURCES := Cargo.toml Cargo.lock $(wildcard *.md docs/* docs/man/* docs/design/*) \
	$(shell find src units -type f) \
	$(filter-out %.debhelper %.log %.substvars,$(wildcard debian/lockkeeper.* debian/lockkeeper-hub.*)) \
	debian/changelog debian/control debian/copyright debian/rules debian/source/format scripts/crates
SUDO := $(if $(filter-out 0,$(shell id -u)),sudo)
CARGO_TARGET_DIR ?= target
# As the package has them.
PROGRAMS = CARGO_TARGET_DIR=$(CARGO_TARGET_DIR) LOCKKEEPER_PROFILE=$(PROFILE) debian/rules programs

## build: the programs, optimized, in target/release
build: deps
	$(PROGRAMS)

## deps: the Debian packages and the Rust that building and testing need
deps:
	@scripts/install-deps

## check: formatting and lints
check: deps
	cargo fmt --check
	scripts/lint-scripts
	cargo clippy --all-targets --locked -- -D warnings

## test: what every change must pass, from the lints to the cluster of real nodes
test:
	@mkdir -p build
	@scripts/test 2>&1 | tee build/test.log
	@scripts/slowest build/test.log

## test-long: what is run before a release, besides `make test`; takes hours
test-long: deps
	$(SUDO) env "PATH=$$PATH" cargo test --locked --test core_model --test lock_faults --test lock_model
	$(SUDO) env "PATH=$$PATH" "LOCKKEEPER_ETCD=$$($(SUDO) scripts/fetch-etcd trixie)" cargo test --locked --test lock_contract --test lock_faults
	$(SUDO) env "PATH=$$PATH" scripts/test-packages-on trixie --skip interruptions --skip snapshots
	$(MAKE) cluster soak test-oldest test-next fuzz test-vm

## deb: the packages, of the agent and of the hub; prints where they are
deb: deps $(DEB) $(HUB_DEB)
	@printf '%s\n' $(DEB) $(HUB_DEB)

$(DEB) $(HUB_DEB) &: $(DEB_SOURCES)
	$(PROGRAMS)
	mkdir -p $(PACKAGES)
	LOCKKEEPER_BIN_DIR=$(CARGO_TARGET_DIR)/$(PROFILE:dev=debug) LOCKKEEPER_DEB_DIR=$(PACKAGES) debian/rules binary

## apt-repository: adds the packages to a signed apt archive in DIR; RELEASE_KEY names the key
DIR = build/apt
.PHONY: apt-repository
apt-repository: deps $(DEB) $(HUB_DEB)
	scripts/apt-repository "$(DIR)" $(DEB) $(HUB_DEB)

## lint-deb: what Debian's checker of packages says of them; what is overridden has its reason
lint-deb: deps $(DEB) $(HUB_DEB)
	lintian --pedantic --fail-on error,warning,info,pedantic $(DEB) $(HUB_DEB)
	scripts/check-programs $(DEB) $(HUB_DEB)

## piuparts: installs, removes and purges the packages on a bare Debian; whatever they leave behind is a failure
piuparts: deps $(DEB) $(HUB_DEB)
	$(SUDO) scripts/piuparts bookworm $(DEB) $(HUB_DEB)

## reproducible: builds the packages twice, in two places, and compares them; PROFILE=dev takes less time
reproducible: deps
	scripts/reproducible $(PROFILE)

## demo: three nodes update themselves, one at a time, before your eyes
demo: deps $(DEB)
	$(SUDO) tests/cluster/demo --deb $(DEB)

## fuzz: libFuzzer tries every parser that reads what comes over a network, FUZZ_SECONDS each
FUZZ_SECONDS ?= 60
fuzz: deps
	scripts/fuzz $(FUZZ_SECONDS)

## bench: what the installed agent costs
bench: deps $(DEB)
	$(SUDO) benches/idle --deb $(DEB)

## bench-lock: what the lock in etcd costs, beside the least that etcd can do
bench-lock: deps
	cargo bench --locked --bench lock

## bench-page: what the hub's page costs for 10,000 machines, beside its limits
.PHONY: bench-page
bench-page: deps $(HUB_DEB)
	benches/page --deb $(HUB_DEB)

## bench-packages: what a check and an update cost, beside apt-get and unattended-upgrade; and a rollback of real packages
bench-packages: deps
	$(SUDO) env "PATH=$$PATH" benches/packages
	$(SUDO) env "PATH=$$PATH" benches/rollback

## bench-restore: how soon after a reboot all containers are healthy, beside Docker's own restart policy
bench-restore: deps $(DEB)
	$(SUDO) benches/restore --deb $(DEB)

## bench-stale: what it costs to find services on replaced files, beside needrestart
bench-stale: deps $(DEB)
	$(SUDO) benches/stale --deb $(DEB)

## bench-image: what staging an image costs, beside wire, disk and decoder, and other updaters
bench-image: deps
	@scripts/install-deps benches/packages.txt
	$(SUDO) env "PATH=$$PATH" benches/images

## cluster: all scenarios on real nodes, or those in SCENARIOS
cluster: deps $(DEB)
	$(SUDO) tests/cluster/run --deb $(DEB) --jobs 5 $(SCENARIOS)

## soak: hundreds of updates among harmless noise, beside Pacemaker, and with a released lockkeeper; not a part of `make test`
soak: deps $(DEB)
	scripts/released-package cf58113
	scripts/released-package bd3603d
	$(SUDO) tests/cluster/run --deb $(DEB) --soaks --jobs 2

## boot: an update is undone by a snapshot on a whole machine in QEMU; not a part of `make test`
boot: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/run --deb $(DEB)

## boot-lvm: the same where the root is a thin volume of LVM; not a part of `make test`
boot-lvm: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/run --deb $(DEB) --root lvm-thin

## boot-zfs: the same where the root is on ZFS, from Debian's section contrib; not a part of `make test`
boot-zfs: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/run --deb $(DEB) --root zfs

## boot-kexec: reboots by kexec on a whole machine, beside full ones; not a part of `make test`
boot-kexec: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/kexec --deb $(DEB)

## boot-cycle: an image through the update cycle on a whole machine; not a part of `make test`
boot-cycle: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/cycle --deb $(DEB) --root pair

## boot-slots: images in slots on a whole machine, good ones and bad ones; not a part of `make test`
boot-slots: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/slots --deb $(DEB)

## boot-slots-13: the same on Debian 13
boot-slots-13: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/slots --deb $(DEB) --suite trixie --story good --story own-kernel --story panic --story spoilt

## boot-slots-uefi: the same on a machine with UEFI, LVM and a /boot of its own; good, panic and hang
boot-slots-uefi: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/slots --deb $(DEB) --firmware uefi --root lvm --story good --story panic --story hang

## boot-slots-btrfs: the same with the root on btrfs, where slots are tried by kexec
boot-slots-btrfs: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/slots --deb $(DEB) --root btrfs --story good --story panic --story hang --story missing-init

## boot-slots-pair: the same with two partitions, one for each slot
boot-slots-pair: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/slots --deb $(DEB) --root pair --story lost --story good --story own-kernel --story panic --story missing-init

## boot-slots-systemd: the same where systemd-boot starts the machine, with a partition for both slots
boot-slots-systemd: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/slots --deb $(DEB) --firmware systemd-boot --root apart --story lost --story good --story panic --story hang --story missing-init

## boot-fleet: two whole machines with one lock in etcd take an image, one at a time
boot-fleet: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/fleet --deb $(DEB)

## boot-cuts: twenty power cuts between an image's first byte and its confirmation; not a part of `make test`
boot-cuts: deps $(DEB)
	@scripts/install-deps tests/boot/packages.txt
	$(SUDO) tests/boot/cuts --deb $(DEB)

## test-vm: all that is tried on whole machines in QEMU; takes hours without hardware virtualization
test-vm: boot boot-lvm boot-zfs boot-kexec boot-slots boot-slots-13 boot-slots-uefi boot-slots-btrfs boot-slots-pair boot-slots-systemd boot-cycle boot-fleet boot-cuts

## test-next: packages and some scenarios on Debian testing, which changes daily; not a part of `make test`
test-next: deps $(DEB)
	$(SUDO) env "PATH=$$PATH" scripts/test-packages-on testing --skip interruptions --skip snapshots
	$(SUDO) LOCKKEEPER_LAB_SUITE=testing tests/cluster/run --deb $(DEB) $(NEXT)
NEXT := ubuntu_cloud_image bad_input package_faults reboots_wait_for_dpkg hooks_run_in_order

## test-oldest: some scenarios on Debian 11, which is older than the oldest supported Ubuntu; not a part of `make test`
.PHONY: test-oldest
test-oldest: deps $(DEB)
	$(SUDO) scripts/test-oldest $(DEB)

## deny: licences, sources and duplicates of all crates; `make deny-advisories` asks for known holes
deny:
	scripts/deny licenses bans sources

## deny-advisories: known holes in our crates, by the database of rustsec.org, which is fetched
deny-advisories:
	scripts/deny advisories

## release: checks the committed tree, builds, signs and tags it; RELEASE=--dry-run only checks
RELEASE ?=
release:
	scripts/release $(RELEASE)

## vagrant-box: a box whose machines are emulated, for `LOCKKEEPER_BOX=build/vagrant/lab.box make vagrant-test`
vagrant-box: deps
	@scripts/install-deps vagrant/packages.txt
	mkdir -p build/vagrant
	$(SUDO) vagrant/box build/vagrant/lab.box

## vagrant-test: scenarios on three virtual machines; not a part of `make test`
vagrant-test: $(DEB)
	$(if $(LOCKKEEPER_BOX),$(SUDO) env "LOCKKEEPER_BOX=$(LOCKKEEPER_BOX)") vagrant/test --deb $(DEB)

clean:
	cargo clean
	debian/rules clean
	rm -rf build

## help: this list
help:
	@sed -n 's/^## //p' $(MAKEFILE_LIST)
