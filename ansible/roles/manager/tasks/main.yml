---
- name: Look for the swarm
  ansible.builtin.import_role:
    name: common
    tasks_from: survey

- name: Check the vault before anything depends on it
  ansible.builtin.import_role:
    name: common
    tasks_from: password
  when: common_autolock is truthy(convert_bool=true)

# What it prints has a join token.
- name: Create the swarm if no host is in one
  ansible.builtin.shell: "{{ 'echo' if ansible_check_mode else '' }} {{ common_swarm }} init --advertise-addr {{ common_address }} >/dev/null"
  when: common_standings.values() | unique == ['inactive']
  check_mode: false
  changed_when: true

- name: End check mode if there is no swarm
  ansible.builtin.meta: end_host
  when: ansible_check_mode and (common_node is undefined or not common_manager)

- name: Check again
  ansible.builtin.include_role:
    name: common
    tasks_from: "{{ manager_step }}"
  loop: [look, manager]
  loop_control:
    loop_var: manager_step
  when: not common_manager

- name: Set autolock
  ansible.builtin.command: "{{ 'echo' if ansible_check_mode else '' }} {{ common_swarm }} update --autolock={{ manager_wants_lock }}"
  delegate_to: "{{ common_manager }}"
  when: manager_wants_lock != manager_has_lock
  no_log: true  # It prints the key.
  check_mode: false
  changed_when: true

- name: Store the unlock key
  ansible.builtin.include_role:
    name: common
    tasks_from: vault
  when: manager_wants_lock and (manager_has_lock or not ansible_check_mode)

- name: Ensure swarm membership
  ansible.builtin.import_role:
    name: common
    tasks_from: member

- name: Apply a new configuration
  ansible.builtin.include_role:
    name: common
    tasks_from: restart
  when: common_newer.stdout | default('') | length > 0

- name: Schedule backups
  ansible.builtin.include_tasks: backups.yml
  when: common_backup_recipient | length > 0
