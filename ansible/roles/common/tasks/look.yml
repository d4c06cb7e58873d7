---
- name: Query the daemon's swarm state
  ansible.builtin.command: "{{ common_info }}"
  register: common_look
  check_mode: false
  changed_when: false
  failed_when: common_look.rc != 0 and not ansible_check_mode

- name: Record the response
  ansible.builtin.set_fact:
    common_node: "{{ common_look.stdout | from_json }}"
  when: common_look.rc == 0
