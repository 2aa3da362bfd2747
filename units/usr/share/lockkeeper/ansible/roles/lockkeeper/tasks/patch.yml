# The request is a task of its own: if it were lost with the connection, `wait` would report an earlier one.
- name: Request the update
  ansible.builtin.command:
    argv: "{{ ['rebootctl', 'apply', '--json'] + lockkeeper_packages }}"
  register: lockkeeper_request
  changed_when: lockkeeper_request.rc == 0 and (lockkeeper_request.stdout | from_json).changed

- name: Follow the update
  when: lockkeeper_request is changed
  block:
    - name: Count the attempts
      ansible.builtin.set_fact:
        lockkeeper_attempts: 0
    - name: Wait across reboots
      ansible.builtin.include_tasks: wait.yml
    - name: Check the outcome
      ansible.builtin.fail:
        msg: "{{ lockkeeper_wait.stdout | default('', true) or 'the outcome is unknown: run `rebootctl wait` on the machine' }}"
      when: lockkeeper_wait.rc | default(1) != 0
