---
- name: Check that the key is a public key
  ansible.builtin.assert:
    that: "'PUBLIC KEY' in lookup('file', [inventory_dir, common_backup_recipient] | path_join)"
    fail_msg: swarm_backup_recipient must be the public key, the file that ends in .pub.
    quiet: true

- name: Copy the public key for backups
  ansible.builtin.copy:
    src: "{{ [inventory_dir, common_backup_recipient] | path_join }}"
    dest: /etc/swarm/backup.pub
    mode: "0644"

- name: Configure backup retention
  ansible.builtin.lineinfile:
    path: /etc/default/swarm-backup
    regexp: ^SWARM_BACKUP_KEEP=
    line: SWARM_BACKUP_KEEP={{ common_backup_keep }}

- name: Schedule daily backups with cron
  when: not common_has_systemd
  block:
    - name: Install cron
      ansible.builtin.apt:
        name: cron
        install_recommends: false
      register: manager_cron

    - name: Start cron
      ansible.builtin.service:
        name: cron
        state: started
        enabled: true
      when: not (ansible_check_mode and manager_cron is changed)

    - name: Install the cron job
      ansible.builtin.file:
        src: /usr/lib/swarm/bin/scheduled-backup
        dest: /etc/cron.daily/swarm-backup
        state: link
      when: not (ansible_check_mode and manager_cron is changed)

- name: Schedule backups with a systemd timer
  when: common_has_systemd
  block:
    - name: Set the schedule
      ansible.builtin.include_role:
        name: common
        tasks_from: unit
      vars:
        common_unit: swarm-backup.timer
        common_lines: ["[Timer]", OnCalendar=, "OnCalendar={{ common_backup_schedule }}"]

    - name: Start the timer
      ansible.builtin.systemd_service:
        name: swarm-backup.timer
        state: started
        enabled: true
