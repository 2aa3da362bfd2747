name: Something went wrong
description: An update did harm, nothing happens, or lockkeeper says something untrue.
body:
  - type: markdown
    attributes:
      value: |
        Report a vulnerability privately, under Security → Report a vulnerability.

        Run the commands as root, if possible before you repair anything. They change nothing. Their output has host
        names, addresses and your services' error messages, so remove what is private.
  - type: textarea
    id: story
    attributes:
      label: What happened?
      description: What the machine really did, what lockkeeper said, and what you had expected.
    validations:
      required: true
  - type: input
    id: versions
    attributes:
      label: Versions
      description: The output of `rebootctl --version`, and your distribution and its release.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: The output of `rebootctl doctor`
      render: text
    validations:
      required: true
  - type: textarea
    id: explain
    attributes:
      label: The output of `rebootctl explain`
      render: text
    validations:
      required: true
  - type: textarea
    id: journal
    attributes:
      label: The log
      description: If an update is involved, `journalctl -u 'lockkeeper*' --since yesterday`.
      render: text
