---
- name: Find another node that is a manager
  ansible.builtin.include_role:
    name: common
    tasks_from: "{{ 'survey' if ansible_check_mode else 'manager' }}"
  vars:
    common_avoided: "{{ inventory_hostname }}"

- name: End check mode if there is no swarm
  ansible.builtin.meta: end_host
  when: ansible_check_mode and (common_node is undefined or not common_manager)

- name: Ensure swarm membership
  ansible.builtin.import_role:
    name: common
    tasks_from: member

- name: Apply a new configuration
  ansible.builtin.include_role:
    name: common
    tasks_from: restart
  when: common_newer.stdout | default('') | length > 0
