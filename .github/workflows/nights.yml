# Needs the runner of self-hosted.yml. Each job takes a fresh seed, and prints it.
name: nights
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  nights:
    if: vars.SELF_HOSTED == 'true'
    strategy:
      fail-fast: false
      matrix:
        run: [1, 2, 3, 4]
    runs-on: [self-hosted, debian-12]
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make nights NIGHTS=48
