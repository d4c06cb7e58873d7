---
- name: Check that firewalld can be started
  ansible.builtin.assert:
    that: common_has_systemd
    fail_msg: Debian's firewalld needs systemd. Set swarm_firewall to nftables for this host.
    quiet: true

- name: Install firewalld
  ansible.builtin.apt:
    name: firewalld
    install_recommends: false
  register: common_firewalld

- name: Configure firewalld
  when: not (ansible_check_mode and common_firewalld is changed)
  block:
    # As whole files, so that the address of a former node leaves them.
    - name: Write the policy for nodes and the zone of containers
      ansible.builtin.template:
        src: firewalld-{{ item.key }}.xml.j2
        dest: /etc/firewalld/{{ item.key }}/{{ item.value }}.xml
        mode: "0644"
      loop: "{{ {'policies': 'swarm-nodes', 'zones': 'swarm'} | dict2items }}"
      notify: Reload firewalld

    - name: Start firewalld
      ansible.builtin.service:
        name: firewalld
        state: started
        enabled: true

    - name: Apply the changes
      ansible.builtin.meta: flush_handlers
