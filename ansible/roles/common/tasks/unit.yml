---
- name: Create the drop-in directory for {{ common_unit }}
  ansible.builtin.file:
    path: /etc/systemd/system/{{ common_unit }}.d
    state: directory
    mode: "0755"

- name: Write the drop-in for {{ common_unit }}
  ansible.builtin.copy:
    content: "{{ common_lines | join('\n') }}\n"
    dest: /etc/systemd/system/{{ common_unit }}.d/ansible.conf
    mode: "0644"
  notify: Reload systemd

- name: Reload the systemd units
  ansible.builtin.meta: flush_handlers
