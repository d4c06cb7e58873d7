---
# Runs common_command on the node with the secret common_input on its standard input.
- name: Check that no secret would be written to the node
  ansible.builtin.assert:
    that:
      - ansible_pipelining | default(false) | bool
      - not lookup('config', 'DEFAULT_KEEP_REMOTE_FILES')
      - ansible_become_method | default(lookup('config', 'DEFAULT_BECOME_METHOD')) is not search('(su|doas)$')
    fail_msg: Secrets are sent only with pipelining. Set ansible_pipelining, unset ANSIBLE_KEEP_REMOTE_FILES, and become root with sudo.
    quiet: true

- name: Run a command that reads a secret
  ansible.builtin.command:
    cmd: "{{ common_swarm }} {{ common_command }}"
    stdin: "{{ common_input }}"
  register: common_secretly
  no_log: true
  changed_when: true
  failed_when: false
  when: not ansible_check_mode

- name: Show the command's output
  ansible.builtin.debug:
    msg: "{{ ['swarm ' ~ common_command] + common_secretly.stdout_lines | default([]) + common_secretly.stderr_lines | default([]) }}"
  changed_when: ansible_check_mode
  failed_when: not ansible_check_mode and common_secretly.rc | default(1) != 0
