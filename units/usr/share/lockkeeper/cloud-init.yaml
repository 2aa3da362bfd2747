#cloud-config
# Installs lockkeeper from your archive, joins a fleet, and installs the pending updates.
# Replace ARCHIVE_KEY, the archive's address and JOIN_STRING; see docs/automation.md.
write_files:
  - path: /etc/apt/keyrings/lockkeeper.asc
    content: |
      ARCHIVE_KEY
  - path: /etc/apt/sources.list.d/lockkeeper.list
    content: |
      deb [signed-by=/etc/apt/keyrings/lockkeeper.asc] https://apt.example.com stable main
  - path: /run/lockkeeper-join
    permissions: "0600"
    content: |
      JOIN_STRING
# No package_upgrade: apt does not know which versions the fleet has quarantined.
packages: [lockkeeper]
runcmd:
  - set -e
  # For a machine without a fleet: rebootctl init --yes
  # A --window here would override that of the fleet.
  - join() { rebootctl join --file /run/lockkeeper-join; }
  # The hub may be away for its own update.
  - tries=1; until join; do [ $((tries += 1)) -le 20 ]; sleep 30; done
  - rm /run/lockkeeper-join
  # A request would override a freeze.
  - if rebootctl windows --json | grep -Eq '"reason":.?"frozen"'; then exit 0; fi
  # Without --wait, the update begins when cloud-init has ended, so its reboot interrupts nothing.
  # It is refused while an urgent fix goes first. The other updates then come in the window.
  - rebootctl apply --json || true
