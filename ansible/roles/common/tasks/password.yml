---
- name: Check that the vault can be written
  ansible.builtin.assert:
    that: lookup('config', 'DEFAULT_VAULT_PASSWORD_FILE') is truthy
    fail_msg: The unlock key is kept in a vault. Set ANSIBLE_VAULT_PASSWORD_FILE to a file or script that provides its password.
    quiet: true
