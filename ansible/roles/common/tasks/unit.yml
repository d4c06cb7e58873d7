---
- name: Make the directory for additions to {{ common_unit }}
  ansible.builtin.file:
    path: /etc/systemd/system/{{ common_unit }}.d
    state: directory
    mode: "0755"

- name: Write the additions to {{ common_unit }}
  ansible.builtin.copy:
    content: "{{ common_lines | join('\n') }}\n"
    dest: /etc/systemd/system/{{ common_unit }}.d/ansible.conf
    mode: "0644"
  notify: Reload systemd

- name: Let systemd read them
  ansible.builtin.meta: flush_handlers
