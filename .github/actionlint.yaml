self-hosted-runner:
  # GitHub hosts the last two, but actionlint does not know them yet.
  labels: [debian-12, ubuntu-26.04, ubuntu-26.04-arm]
