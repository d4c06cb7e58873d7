---
- name: Pass the health gate
  block:
    - name: Wait until all nodes are ready and all services have their tasks
      ansible.builtin.shell: "{{ common_swarm }} node ls --format json && {{ common_swarm }} service ls --format json"
      delegate_to: "{{ common_manager }}"
      register: common_health
      # A manager without a majority answers, too, but with a warning.
      until: common_health.rc == 0 and not common_health.stderr and not common_health.stdout_lines | swarm_problems
      retries: "{{ common_retries }}"
      delay: 1
      check_mode: false
      changed_when: false
  rescue:
    - name: Report the problems
      ansible.builtin.fail:
        msg: >-
          The swarm is not healthy: {{ (common_health.stdout_lines | swarm_problems + common_health.stderr_lines) | join('; ') }}.
          Fix this and run the playbook again.
