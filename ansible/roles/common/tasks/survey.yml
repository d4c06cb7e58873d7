---
# All hosts of the inventory count, also those outside of --limit. The first manager ends the search.
- name: Look for a manager
  ansible.builtin.command: "{{ common_info }}"
  delegate_to: "{{ item }}"
  loop: "{{ common_hosts | reject('eq', common_avoided | default('')) }}"
  loop_control:
    break_when: common_survey | swarm_standing == 'manager'
  register: common_survey
  ignore_unreachable: true
  check_mode: false
  changed_when: false
  failed_when: false

- name: Record the manager
  ansible.builtin.set_fact:
    common_standings: "{{ dict(common_survey.results | map(attribute='item') | zip(common_survey.results | map('swarm_standing'))) }}"
    common_manager: "{{ common_survey.results[-1].item if common_is_found else '' }}"
    common_cluster: "{{ common_survey.results[-1].stdout | from_json if common_is_found else {} }}"
  vars:
    common_is_found: "{{ 'manager' in common_survey.results | map('swarm_standing') }}"
