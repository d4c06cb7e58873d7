---
- name: Ask the daemon about its swarm
  ansible.builtin.command: "{{ common_info }}"
  register: common_look
  check_mode: false
  changed_when: false
  failed_when: common_look.rc != 0 and not ansible_check_mode

- name: Note the answer
  ansible.builtin.set_fact:
    common_node: "{{ common_look.stdout | from_json }}"
  when: common_look.rc == 0
