# A package file on the control machine. Without it, lockkeeper comes from the machine's apt archives.
lockkeeper_deb: ""
# The join string of `lockkeeper-hub init`; keep it in a vault. Without it, the machine updates on its own.
lockkeeper_join: ""
# Options for `rebootctl init` or `rebootctl join`, such as [--window, "sun 03:00-05:00"].
lockkeeper_options: []
# Further settings, as TOML, for /etc/lockkeeper/conf.d/50-ansible.toml.
lockkeeper_config: ""
# Whether to install the pending updates now, without waiting for the window.
lockkeeper_patch: false
# With lockkeeper_patch: update only these packages.
lockkeeper_packages: []
# Seconds to wait for the update, and again after each reboot.
lockkeeper_timeout: 3600
