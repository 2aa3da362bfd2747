# Needs a runner of your own: Debian 12, as root, with cargo in PATH. The tests mount file systems and boot machines.
# It is skipped unless the repository's variable SELF_HOSTED is `true`.
# No pull_request here: it would run a stranger's code as root.
name: self-hosted
on: [push, workflow_dispatch]
permissions:
  contents: read
jobs:
  test:
    if: vars.SELF_HOSTED == 'true'
    runs-on: [self-hosted, debian-12]
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .ci/run
