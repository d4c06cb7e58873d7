---
- name: Inspect the node
  ansible.builtin.import_tasks: look.yml

- name: Unlock the manager
  when: common_look | swarm_standing == 'locked'
  block:
    - name: Check that the vault has a key
      ansible.builtin.assert:
        that: common_key_file is file and lookup('file', common_key_file) | length > 0
        fail_msg: The manager is locked and {{ common_key_file }} is missing. Run swarm unlock on it.
        quiet: true

    - name: Send the unlock key to the manager
      ansible.builtin.include_tasks: secretly.yml
      vars:
        common_command: unlock
        common_input: "{{ lookup('file', common_key_file) }}"

    - name: Inspect the node again
      ansible.builtin.include_tasks: look.yml
