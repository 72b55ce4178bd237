# Installs a cairn cluster on Debian 12, and creates the volumes, policies and VMs of the inventory:
#
#   ansible-playbook -i inventory.yml site.yml
#
# A second run changes nothing. See how-to/automation.md in the manual.
- name: Install the cluster
  hosts: cairn
  gather_facts: false
  any_errors_fatal: true
  roles: [cairn]

- name: Create volumes, policies and VMs
  hosts: cairn[0]
  gather_facts: false
  tasks:
    - name: Create the volumes
      ansible.builtin.command: cairn volume create {{ item.name }} --size {{ item.size }} --if-not-exists -o json
      loop: "{{ cairn_volumes }}"
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json)[0].changed

    - name: Tag the volumes
      ansible.builtin.command: cairn volume set {{ item.name }} --tag tier={{ item.tier | quote }} -o json
      loop: "{{ cairn_volumes }}"
      register: result
      changed_when: &changed result.rc == 0 and (result.stdout | from_json).changed

    - name: Set the protection policies
      ansible.builtin.command: >-
        cairn protect set {{ item.name }} --tag tier={{ item.tier | quote }} --every {{ item.every }} --keep {{ item.keep }} -o json
      loop: "{{ cairn_policies }}"
      register: result
      changed_when: *changed

    - name: Copy the image and the SSH key
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: /var/cache/cairn/
        mode: "0644"
      loop: ["{{ cairn_image_file }}", "{{ cairn_ssh_key }}"]

    # Without a checksum, a new copy of the same image would count as another image.
    - name: Compute the image's checksum
      ansible.builtin.stat:
        path: /var/cache/cairn/{{ cairn_image_file | basename }}
        checksum_algorithm: sha256
      register: image

    - name: Import the image
      ansible.builtin.command: >-
        cairn image import {{ cairn_image }} {{ image.stat.path | quote }} --sha256 {{ image.stat.checksum }} --if-not-exists -o json
      register: result
      changed_when: *changed

    - name: Create the VMs
      ansible.builtin.command: >-
        cairn vm create {{ item.name }} --image {{ cairn_image }} --size {{ item.size }} --cpus {{ item.cpus }} --memory {{ item.memory }}
        --ssh-key /var/cache/cairn/{{ cairn_ssh_key | basename | quote }} {{ item.options | default('') }} --if-not-exists -o json
      loop: "{{ cairn_vms }}"
      register: result
      changed_when: *changed

    - name: Start the VMs
      ansible.builtin.command: cairn vm start {{ item.name }} --no-queue --if-not-running -o json
      loop: "{{ cairn_vms }}"
      register: result
      changed_when: *changed
