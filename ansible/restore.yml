---
# Brings a swarm back from swarm_backup_file after all managers were lost. The backup is opened with
# the private key in the file swarm_backup_identity, or with swarm_backup_passphrase.
- name: Prepare the machines
  hosts: managers:workers
  gather_facts: false
  any_errors_fatal: true
  pre_tasks:
    - name: Check the variables
      ansible.builtin.assert:
        that:
          - swarm_backup_file is defined and [inventory_dir, swarm_backup_file] | path_join is file
          - "([inventory_dir, swarm_backup_identity] | path_join is file) if swarm_backup_identity is defined else swarm_backup_passphrase is defined"
          - ansible_limit is undefined
        fail_msg: Set swarm_backup_file and swarm_backup_identity (or swarm_backup_passphrase), and do not use --limit.
        quiet: true
  roles: [common]
  post_tasks:
    # The backup does not know the address of a manager that has joined after it.
    - name: Check that no manager has survived
      ansible.builtin.assert:
        that: not common_node.ControlAvailable | default(false)
        fail_msg: >-
          {{ inventory_hostname }} is a manager, so no restore is needed: run
          swarm init --force-new-cluster on it if it has no quorum, and then site.yml.
        quiet: true

- name: Restore the state on the first manager
  hosts: managers[0]
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Restore the backup
      block:
        - name: Copy it to the machine
          ansible.builtin.copy:
            src: "{{ [inventory_dir, swarm_backup_file] | path_join }}"
            dest: /var/backups/swarm.incoming
            mode: "0600"
          when: not ansible_check_mode

        - name: Open it
          ansible.builtin.import_role:
            name: common
            tasks_from: secretly
          vars:
            common_command: >-
              restore /var/backups/swarm.incoming --advertise-addr {{ common_address }}
              --{{ 'identity' if swarm_backup_identity is defined else 'passphrase-file' }} -
            common_input: >-
              {{ lookup('file', [inventory_dir, swarm_backup_identity] | path_join)
                 if swarm_backup_identity is defined else swarm_backup_passphrase }}
      always:
        - name: Remove it from the machine
          ansible.builtin.file:
            path: /var/backups/swarm.incoming
            state: absent
          when: not ansible_check_mode

- name: Reconnect the surviving nodes
  hosts: managers[1:]:workers
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Point them to the new manager
      ansible.builtin.command: swarm --context default rejoin {{ groups.managers[:1] | swarm_addresses(hostvars) | first }}
      when: common_node.LocalNodeState | default('inactive') != 'inactive'
      register: rejoined
      changed_when: true
      failed_when: rejoined.rc | default(0) != 0 and 'run swarm leave on it' not in rejoined.stderr

    - name: Make nodes that are not in the backup leave, so that they can join again
      ansible.builtin.command: swarm --context default leave
      when: rejoined.rc | default(0) != 0
      changed_when: true

- name: Remove the nodes that no longer exist
  hosts: managers[0]
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: End check mode, in which nothing was restored
      ansible.builtin.meta: end_host
      when: ansible_check_mode

    - name: List the nodes
      ansible.builtin.import_role:
        name: common
        tasks_from: nodes

    - name: Remove nodes that are not in the inventory
      ansible.builtin.import_role:
        name: common
        tasks_from: forget
      vars:
        common_forgotten: >-
          {{ common_nodes.stdout_lines | map('from_json') | rejectattr('Self') | map(attribute='ID')
             | difference(common_hosts | map('extract', hostvars, ['common_node', 'NodeID'])) }}

- name: Join the new machines
  ansible.builtin.import_playbook: site.yml
