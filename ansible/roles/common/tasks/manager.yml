---
- name: Ask the hosts
  ansible.builtin.import_tasks: survey.yml

- name: Check that a manager answers
  ansible.builtin.assert:
    that: common_manager | length > 0
    fail_msg: >-
      No manager answers for the swarm: {{ common_standings | to_json }}. Bring a majority of them
      back, or use restore.yml. A new swarm is made only while every host answers that it is in none.
    quiet: true
