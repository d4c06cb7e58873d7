---
# Debian's nftables.service begins by deleting all tables, the daemon's too, so these have their own.
- name: Write the rules
  ansible.builtin.template:
    src: firewall.nft.j2
    dest: /etc/swarm/firewall.nft
    mode: "0644"
    validate: nft --check --file %s
  notify: Load the rules

- name: Install the service that loads them
  ansible.builtin.copy:
    src: swarm-firewall{{ '.service' if common_has_systemd else '' }}
    dest: "{{ '/etc/systemd/system/' if common_has_systemd else '/etc/init.d/' }}"
    mode: "{{ '0644' if common_has_systemd else '0755' }}"
  register: common_loader
  notify: Reload systemd

- name: Apply the changes
  ansible.builtin.meta: flush_handlers

- name: Start that service
  ansible.builtin.service:
    name: swarm-firewall
    state: started
    enabled: true
  when: not (ansible_check_mode and common_loader is changed)
