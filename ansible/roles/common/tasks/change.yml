---
# Has a manager run common_command. A check reports it as a change.
- name: Change the swarm
  ansible.builtin.command: "{{ 'echo' if ansible_check_mode else 'timeout --verbose ' ~ common_wait_seconds }} {{ common_swarm }} {{ common_command }}"
  delegate_to: "{{ common_manager }}"
  register: common_change
  # The leader may be changing, or a demoted manager still be leaving. 124 is the time-out.
  until: common_change.rc in [0, 124]
  retries: 8
  delay: 2
  check_mode: false
  changed_when: true
