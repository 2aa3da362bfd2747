# Needs a runner of your own with the tag debian-12: Debian 12, shell executor, as root, with cargo in PATH.
# The tests mount file systems and boot machines.
test:
  tags: [debian-12]
  timeout: 3 hours
  script: .ci/run
  artifacts:
    when: on_failure
    paths: [build/cluster]
