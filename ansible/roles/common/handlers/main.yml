---
- name: Reload systemd
  ansible.builtin.systemd_service:
    daemon_reload: true
  when: common_has_systemd

- name: Load the rules
  ansible.builtin.command: nft --file /etc/swarm/firewall.nft
  changed_when: true

- name: Reload firewalld
  ansible.builtin.command: firewall-cmd --reload
  changed_when: true
