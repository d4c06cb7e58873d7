---
# Writes a backup to swarm_backup_file on the operator's machine. It is encrypted for
# swarm_backup_passphrase if that is set, and otherwise for swarm_backup_recipient.
- name: Back up the swarm
  hosts: managers[0]  # It need not answer: whichever manager does is asked.
  gather_facts: false
  tasks:
    - name: Check the variables
      ansible.builtin.assert:
        that: swarm_backup_file is defined and (swarm_backup_passphrase is defined or swarm_backup_recipient is defined)
        fail_msg: Set swarm_backup_file, and swarm_backup_recipient or swarm_backup_passphrase.
        quiet: true

    - name: Find a manager
      ansible.builtin.import_role:
        name: common
        tasks_from: manager

    - name: Take the backup
      delegate_to: "{{ common_manager }}"
      block:
        - name: Write it on the manager
          ansible.builtin.import_role:
            name: common
            tasks_from: secretly
          vars:
            common_command: backup /var/backups/swarm.outgoing --{{ 'passphrase-file' if swarm_backup_passphrase is defined else 'recipient' }} -
            common_input: >-
              {{ swarm_backup_passphrase if swarm_backup_passphrase is defined
                 else lookup('file', [inventory_dir, swarm_backup_recipient] | path_join) }}

        - name: Fetch it
          ansible.builtin.fetch:
            src: /var/backups/swarm.outgoing
            dest: "{{ [inventory_dir, swarm_backup_file] | path_join }}"
            flat: true
          when: not ansible_check_mode
      always:
        - name: Remove it from the manager
          ansible.builtin.file:
            path: /var/backups/swarm.outgoing
            state: absent
