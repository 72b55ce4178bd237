- name: Look for the files of an interrupted installation
  ansible.builtin.stat:
    path: "{{ cairn_generated }}"
  delegate_to: "{{ cairn_first }}"
  register: cairn_interrupted

- name: Refuse to create a second cluster
  ansible.builtin.assert:
    that: cairn_interrupted.stat.exists or groups['cairn'] | map('extract', hostvars, 'cairn_new') | map('default', false) is all
    fail_msg: Another machine already runs cairn, or is not part of this run. Add this one with `cairn host join`.
    quiet: true

- name: Install QEMU
  ansible.builtin.apt:
    name: [qemu-system-x86, qemu-utils]

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ cairn_package }}"
    dest: /var/cache/cairn/
    mode: "0644"

- name: Install the package
  ansible.builtin.apt:
    deb: /var/cache/cairn/{{ cairn_package | basename }}

- name: Generate the configuration and the keys
  ansible.builtin.command: >-
    cairn config new --name {{ cairn_name | quote }} --machines {{ groups['cairn'] | join(',') }} --to {{ cairn_generated }} --if-not-exists -o json
  delegate_to: "{{ cairn_first }}"
  run_once: true
  register: cairn_config
  changed_when: cairn_config.rc == 0 and (cairn_config.stdout | from_json).changed

- name: Read this machine's files
  ansible.builtin.slurp:
    src: "{{ cairn_generated }}/{{ inventory_hostname }}/{{ item }}"
  delegate_to: "{{ cairn_first }}"
  loop: "{{ (['meta.toml'] if cairn_runs_meta else []) + ['host.toml', 'volume.key'] }}"
  register: cairn_files
  no_log: true

- name: Replace the package's single-machine configuration
  ansible.builtin.copy:
    content: "{{ item.content | b64decode }}"
    dest: /etc/cairn/{{ item.item }}
    mode: "0600"
  loop: "{{ cairn_files.results }}"
  no_log: true

- name: Remove the package's metadata node from the other machines
  ansible.builtin.file:
    path: /etc/cairn/meta.toml
    state: absent
  when: not cairn_runs_meta

- name: Set the size of the store
  ansible.builtin.replace:
    path: /etc/cairn/host.toml
    regexp: ^size = ".*"
    replace: size = "{{ cairn_store_size }}"
    validate: cairn config check --here %s
  diff: false
