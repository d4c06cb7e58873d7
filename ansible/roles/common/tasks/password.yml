---
- name: Check that the vault can be written
  ansible.builtin.assert:
    that: lookup('config', 'DEFAULT_VAULT_PASSWORD_FILE') is truthy
    fail_msg: The unlock key is kept in a vault. Name a file or a script with its password in ANSIBLE_VAULT_PASSWORD_FILE.
    quiet: true
