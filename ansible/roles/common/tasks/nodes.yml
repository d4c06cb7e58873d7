---
- name: Find a manager
  ansible.builtin.import_tasks: manager.yml

- name: List the nodes
  ansible.builtin.command: "{{ common_swarm }} node ls --format json"
  delegate_to: "{{ common_manager }}"
  register: common_nodes
  check_mode: false
  changed_when: false
