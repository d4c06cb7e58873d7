---
# Takes the hosts that swarm_remove names out of the swarm. With swarm_purge=true the package goes
# as well, with images and volumes. Take the hosts out of the inventory afterwards.
- name: Check the variables
  hosts: managers[0]
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Check that hosts are specified and that a manager remains
      ansible.builtin.assert:
        that:
          - swarm_remove is defined and query('inventory_hostnames', swarm_remove) | length > 0
          - groups.managers | difference(query('inventory_hostnames', swarm_remove)) | length > 0
        fail_msg: Set swarm_remove to hosts of the inventory. At least one manager must remain.
        quiet: true

- name: Remove one node at a time
  hosts: "{{ swarm_remove | default('!all') }}"
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Remove the node
      ansible.builtin.import_role:
        name: common
        tasks_from: remove
      vars:
        common_avoided: "{{ inventory_hostname }}"
