# Builds the release packages, and tests them on Ubuntu's nodes. Each night it also runs the kernel trial.
# For a tag it attaches the packages to the release.
name: packages
on:
  push:
    branches: [main]
    tags: ['v*']
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        arch: [amd64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    # With the runner's glibc, the programs would not start on Ubuntu 22.04. `make lint-deb` checks that.
    container: rust:1.100.1-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Check that the tag is the packages' version
        if: github.ref_type == 'tag'
        run: test "$GITHUB_REF_NAME" = "v$(dpkg-parsechangelog --show-field Version | cut -d - -f 1)"
      - run: make deb lint-deb PACKAGES=build
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.arch }}
          path: build/*.deb
          if-no-files-found: error
          retention-days: 7

  scenarios:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        suite: [jammy, noble, resolute]
        arch: [amd64, arm64]
    # The host's journalctl and mmdebstrap should not be older than the nodes.
    runs-on: ubuntu-${{ matrix.suite == 'resolute' && '26.04' || '24.04' }}${{ matrix.arch == 'arm64' && '-arm' || '' }}
    timeout-minutes: 60
    env:
      SUITE: ${{ matrix.suite }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages-${{ matrix.arch }}
          path: build
      - run: scripts/install-deps lab
      - run: grep -v '^#' tests/cluster/ubuntu.txt | sudo env "LOCKKEEPER_LAB_SUITE=$SUITE" xargs tests/cluster/run --jobs 4
      - name: Pack the journals
        if: failure()
        run: sudo tar -czf failure.tar.gz -C build cluster
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failure-${{ matrix.suite }}-${{ matrix.arch }}
          path: failure.tar.gz
          retention-days: 7

  # The machines run Debian 12's kernels and boot loaders; `ubuntu` has Ubuntu's settings for GRUB.
  kernels:
    if: github.event_name != 'push'
    needs: build
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu, secure-boot, systemd-boot, btrfs]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      MACHINE: ${{ matrix.machine }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages-amd64
          path: build
      - name: Allow KVM
        run: |
          echo 'KERNEL=="kvm", MODE="0666"' | sudo tee /etc/udev/rules.d/99-kvm.rules
          sudo udevadm control --reload
          sudo udevadm trigger --settle --name-match=kvm
      - run: scripts/install-deps boot
      - run: sudo env LOCKKEEPER_LAB_ACCEL=kvm tests/boot/kernels --machine "$MACHINE"
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: consoles-${{ matrix.machine }}
          path: build/boot/*.console
          retention-days: 7

  # The only job that may write. It runs no code of the repository. A new release is a draft.
  release:
    if: github.event_name == 'push' && github.ref_type == 'tag'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: packages-*
          merge-multiple: true
      - name: Attach the packages
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes ''
          gh release upload "$GITHUB_REF_NAME" ./*.deb
