# Runs the scenarios on hosted runners, with nodes of Debian: the short ones for a pull request, and all of them each night.
# A pull request's code runs as root, but on a runner that is thrown away, without secrets and with a token that only reads.
name: scenarios
on:
  pull_request:
  schedule:
    - cron: '47 1 * * *'
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: scenarios-${{ github.ref }}
  cancel-in-progress: true
defaults:
  run:
    shell: bash
jobs:
  build:
    runs-on: ubuntu-24.04
    # With the runner's glibc, the programs would not start on Debian 12.
    container: rust:1.100.1-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make deb PROFILE=dev
        env:
          CARGO_PROFILE_DEV_DEBUG: '0'
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: build/dev/lockkeeper*_*.deb
          if-no-files-found: error
          retention-days: 1

  scenarios:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(github.event_name == 'pull_request' && '[1, 2, 3]' || '[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'pull_request' && 45 || 150 }}
    env:
      PART: ${{ matrix.part }}/${{ strategy.job-total }}
      SHORT: ${{ github.event_name == 'pull_request' && '--short' || '' }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: build
      # For Kubernetes, and for the newest Compose.
      - if: github.event_name != 'pull_request'
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: scripts/install-deps cluster-long
      - run: sudo env "PATH=$PATH" tests/cluster/run --jobs 4 --part "$PART" ${SHORT:+"$SHORT"}
      - name: Pack the journals
        if: failure()
        run: sudo tar -czf failure.tar.gz -C build cluster
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failure-${{ matrix.part }}
          path: failure.tar.gz
          retention-days: 7
