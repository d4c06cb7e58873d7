---
- name: Check the inventory
  ansible.builtin.assert:
    that:
      - groups.managers | default([]) | length > 0
      - common_addresses | unique | length == common_hosts | length
      - common_firewall in ['nftables', 'firewalld', 'none']
    fail_msg: >-
      The inventory needs a managers group, each host in exactly one group with a unique address, and
      swarm_firewall set to nftables, firewalld or none.
    quiet: true

- name: Detect Python and the SSH port
  ansible.builtin.raw: 'echo "port=${SSH_CONNECTION##* }/tcp"; ls -d /usr/lib/python3/dist-packages/apt /usr/bin/swarmd 2>/dev/null; true'
  vars:
    ansible_become: false
  register: common_login
  check_mode: false
  changed_when: false

- name: End check mode on a machine that lacks the required packages
  when:
    - ansible_check_mode
    - "'/usr/bin/swarmd' not in common_login.stdout or 'dist-packages/apt' not in common_login.stdout"
  block:
    - name: Report the installation
      ansible.builtin.debug:
        msg: Missing packages would be installed, and the machine set up as a {{ common_role }}.
      changed_when: true

    - name: Skip the machine
      ansible.builtin.meta: end_host

- name: Install Python
  ansible.builtin.raw: >-
    apt-get -q update && DEBIAN_FRONTEND=noninteractive
    apt-get -qy -o DPkg::Lock::Timeout=300 --no-install-recommends install python3 python3-apt
  when: "'dist-packages/apt' not in common_login.stdout"
  changed_when: true

- name: Gather facts
  ansible.builtin.import_tasks: facts.yml

# Another version is left to upgrade.yml, which takes one node at a time.
- name: Install Swarm
  ansible.builtin.include_tasks: install.yml
  when: "'/usr/bin/swarmd' not in common_login.stdout"

- name: Grant users access to the daemon
  ansible.builtin.user:
    name: "{{ item }}"
    groups: swarm
    append: true
  loop: "{{ common_users }}"

- name: Configure the daemon
  ansible.builtin.template:
    src: swarmd.toml.j2
    dest: /etc/swarm/swarmd.toml
    mode: "0644"
    # The daemon knows the format by the name of the file.
    validate: sh -c 'cp "$0" "$0.toml" && swarmd --check --config-file "$0.toml"' %s

- name: Extend the daemon's systemd unit
  ansible.builtin.include_tasks: unit.yml
  vars:
    common_unit: swarmd.service
    common_lines: "{{ ['[Service]'] + common_unit_lines }}"
  when: common_has_systemd

- name: Set up the firewall
  ansible.builtin.include_tasks: "{{ common_firewall }}.yml"
  when: common_firewall != 'none'

- name: Start the daemon
  ansible.builtin.service:
    name: swarmd
    state: started
    enabled: true

- name: Unlock the node if it is locked
  ansible.builtin.import_tasks: unlock.yml
