# Each reboot ends `rebootctl wait`, and `until` does not repeat a task that has lost its connection.
- name: Wait for the machine
  ansible.builtin.wait_for_connection:
    delay: 3
    timeout: "{{ lockkeeper_timeout }}"
  when: lockkeeper_attempts | int > 0

- name: Wait for the end of the update
  ansible.builtin.command: rebootctl wait --json --timeout {{ lockkeeper_timeout }}s
  register: lockkeeper_wait
  changed_when: false
  failed_when: false
  ignore_unreachable: true
  # A machine that crashes does not close the connection.
  timeout: "{{ lockkeeper_timeout | int + 60 }}"
  vars:
    # Otherwise the task fails when it cannot remove its temporary files from a rebooting machine.
    ansible_pipelining: true

- name: Count the attempt
  ansible.builtin.set_fact:
    lockkeeper_attempts: "{{ lockkeeper_attempts | int + 1 }}"

- name: Wait again after a reboot
  ansible.builtin.include_tasks: wait.yml
  when: "'outcome' not in lockkeeper_wait.stdout | default('') and lockkeeper_attempts | int < 10"
