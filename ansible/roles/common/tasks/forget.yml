---
- name: Demote the nodes, then remove them
  ansible.builtin.include_tasks: change.yml
  vars:
    common_command: node {{ item }} {{ common_forgotten | join(' ') }}
  loop: [demote, rm --force]
  when: common_forgotten | length > 0
