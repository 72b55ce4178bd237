# Installs and starts a new cluster. It leaves the package, the configuration and the encryption key of a
# machine alone once cairn has run there.
- name: Look for cairn's data
  ansible.builtin.stat:
    path: /var/lib/cairn/{{ item }}
  loop: [identity, host, meta]
  register: cairn_data

- name: Note whether the machine is new
  ansible.builtin.set_fact:
    cairn_new: "{{ cairn_data.results | selectattr('stat.exists') | list == [] }}"

- name: Set up a new machine
  ansible.builtin.include_tasks: install.yml
  when: cairn_new

- name: Start the daemons
  ansible.builtin.systemd:
    name: "{{ item }}"
    enabled: true
    state: started
  loop: "{{ (['cairn-meta'] if cairn_runs_meta else []) + ['cairn-host'] }}"

- name: Wait until every host has a store
  ansible.builtin.command: cairn host ls -o json
  register: cairn_hosts
  until: cairn_hosts.rc == 0 and cairn_hosts.stdout | from_json | selectattr('stores') | list | length >= groups['cairn'] | length
  retries: 30
  delay: 2
  changed_when: false
  when: inventory_hostname == cairn_first

- name: Remove the initial credentials
  ansible.builtin.file:
    path: "{{ cairn_generated }}"
    state: absent
  when: inventory_hostname == cairn_first
