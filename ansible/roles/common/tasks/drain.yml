---
- name: Drain the node
  block:
    - name: Move its tasks elsewhere
      ansible.builtin.import_tasks: change.yml
      vars:
        common_command: node drain --wait --start-first={{ common_drain_order == 'start-first' }} {{ common_node.NodeID }}
  rescue:
    - name: Report how to continue
      ansible.builtin.fail:
        msg: >-
          {{ inventory_hostname }} is not drained yet; swarm node ps shows the remaining tasks. If they
          cannot run elsewhere and may be stopped, run the playbook again with -e swarm_drain_order=stop-first.
