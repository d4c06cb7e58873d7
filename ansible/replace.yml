---
# Replaces the lost node whose host name or ID is swarm_lost. The inventory has the new machine in
# its place, under the same name or another.
- name: Remove the lost node
  hosts: managers[0]  # It need not answer: whichever manager does is asked.
  gather_facts: false
  any_errors_fatal: true
  vars:
    down: "{{ common_nodes.stdout_lines | map('from_json') | selectattr('Status', 'eq', 'Down') }}"
    lost: "{{ down | selectattr('Hostname', 'eq', swarm_lost) + down | selectattr('ID', 'eq', swarm_lost) }}"
  tasks:
    - name: List the nodes
      ansible.builtin.import_role:
        name: common
        tasks_from: nodes

    - name: Check that the node is lost
      ansible.builtin.assert:
        that: swarm_lost is defined and lost | length > 0
        fail_msg: >-
          Set swarm_lost to a node that is down ({{ down | map(attribute='Hostname') | join(', ') or 'none is' }}).
          remove.yml removes a running node, and site.yml adds machines.
        quiet: true

    - name: Remove it
      ansible.builtin.import_role:
        name: common
        tasks_from: forget
      vars:
        common_forgotten: "{{ lost | map(attribute='ID') }}"

- name: Join the new machine
  ansible.builtin.import_playbook: site.yml
