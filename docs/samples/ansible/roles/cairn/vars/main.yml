cairn_first: "{{ groups['cairn'][0] }}"
cairn_runs_meta: "{{ inventory_hostname in groups['cairn'][:3 if groups['cairn'] | length >= 3 else 1] }}"

# On the first machine, until the cluster runs. It holds every machine's initial credential.
cairn_generated: /root/cairn-cluster
