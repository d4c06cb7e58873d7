---
- name: Query the hosts
  ansible.builtin.import_tasks: survey.yml

- name: Check that a manager responds
  ansible.builtin.assert:
    that: common_manager | length > 0
    fail_msg: >-
      No manager of the swarm is responding: {{ common_standings | to_json }}. Restore the quorum,
      or use restore.yml. A new swarm is created only if every host reports that it is not in a swarm.
    quiet: true
