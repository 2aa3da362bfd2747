- name: Install lockkeeper from an archive
  ansible.builtin.apt:
    name: lockkeeper
    cache_valid_time: 3600
  when: lockkeeper_deb | length == 0

- name: Install lockkeeper from a file
  when: lockkeeper_deb | length > 0
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ lockkeeper_deb }}"
        dest: /var/cache/lockkeeper.deb
        mode: "0644"
    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/lockkeeper.deb

# Before the setup, which reloads the agent, so that no update begins without these settings.
- name: Write the settings
  ansible.builtin.copy:
    content: "{{ lockkeeper_config }}"
    dest: /etc/lockkeeper/conf.d/50-ansible.toml
    mode: "0644"
    validate: rebootctl config check --as 50-ansible.toml %s

- name: Set up the machine
  ansible.builtin.command:
    argv: "{{ ['rebootctl'] + (['join', '-'] if lockkeeper_join else ['init']) + ['--json'] + lockkeeper_options }}"
    stdin: "{{ lockkeeper_join }}"
  register: lockkeeper_setup
  changed_when: lockkeeper_setup.rc == 0 and (lockkeeper_setup.stdout | from_json).changed
  # no_log hides the join string, but also the error, so the next task reports that.
  no_log: true
  failed_when: false

- name: Check the setup
  ansible.builtin.fail:
    msg: "{{ lockkeeper_setup.stderr | default('rebootctl could not be run') }}"
  when: lockkeeper_setup is not skipped and lockkeeper_setup.rc | default(1) != 0

- name: Install the pending updates
  ansible.builtin.import_tasks: patch.yml
  when: lockkeeper_patch | bool and not ansible_check_mode
