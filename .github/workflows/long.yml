# Needs the runner of self-hosted.yml, with micromamba.
name: long
on:
  schedule:
    - cron: "17 5 * * 6"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  long:
    if: vars.SELF_HOSTED == 'true'
    runs-on: [self-hosted, debian-12]
    timeout-minutes: 2880
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make test-long
