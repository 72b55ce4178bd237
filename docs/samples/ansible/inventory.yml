# The machines of the cluster, by address, and what it should have. Keep their order: the first three
# run the metadata nodes.
cairn:
  hosts:
    10.0.0.1:
    10.0.0.2:
    10.0.0.3:
  vars:
    ansible_user: root

    # The cluster's name, which the console and notifications show. It applies only to the installation.
    cairn_name: garage

    # Files on the machine that runs Ansible.
    cairn_package: cairn.deb
    cairn_image_file: debian-12.qcow2
    cairn_ssh_key: ~/.ssh/id_ed25519.pub

    # The size of the file that is each machine's first store. It applies only to the installation.
    cairn_store_size: 500G

    cairn_volumes:
      - {name: db, size: 100G, tier: gold}
      - {name: scratch, size: 20G, tier: none}
    cairn_policies:
      - {name: hourly, tier: gold, every: 1h, keep: "last=24,daily=7"}
    cairn_image: debian-12
    cairn_vms:
      - {name: web, size: 20G, cpus: 1, memory: 1G}
