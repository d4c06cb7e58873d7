---
- name: Check the vault
  ansible.builtin.import_tasks: password.yml

- name: Fetch the unlock key
  ansible.builtin.command: "{{ common_swarm }} unlock-key --quiet"
  delegate_to: "{{ common_manager }}"
  register: common_key
  no_log: true
  check_mode: false
  changed_when: false

- name: Store the key in the vault
  when: common_key_file is not file or lookup('file', common_key_file) != common_key.stdout
  delegate_to: localhost
  vars:
    ansible_become: false
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
  block:
    - name: Encrypt the key
      ansible.builtin.command:
        argv: ["{{ ansible_playbook_python }}", -m, ansible, vault, encrypt, --output, "-"]
        stdin: "{{ common_key.stdout }}"
      environment:
        ANSIBLE_VAULT_PASSWORD_FILE: "{{ lookup('config', 'DEFAULT_VAULT_PASSWORD_FILE') }}"
      register: common_encrypted
      no_log: true
      check_mode: false
      changed_when: false

    - name: Write the vault
      ansible.builtin.copy:
        content: "{{ common_encrypted.stdout }}\n"
        dest: "{{ common_key_file }}"
        mode: "0600"
        decrypt: false
        backup: true  # A manager that was off during a rotation needs the former key.
      diff: false
