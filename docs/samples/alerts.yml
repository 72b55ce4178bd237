# Prometheus alert rules. Each says what it means; what to do stands in
# docs/troubleshooting.md, and `cairn status` has the particulars. What is gone gives no
# numbers: rules about that go by what was scraped within the last day, or by the job
# names of prometheus.yml.
groups:
  - name: cairn
    rules:
      - alert: CairnNoLeader
        expr: (sum(cairn_meta_leader) or vector(0)) != 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The metadata cluster has {{ $value }} leaders.
          description: Guests' writes go on, their reads wait after 8 s; nothing can be attached, allocated, excluded or changed.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#metadata
      - alert: CairnMetaNodeDown
        expr: up == 0 and on (job, instance) (last_over_time(cairn_meta_voter[1d]) or up{job="cairn-meta"})
          unless on () count(up == 0 and on (job, instance) (last_over_time(cairn_meta_voter[1d]) or up{job="cairn-meta"})) <= max(cairn_hosts{state="maintenance"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Metadata node {{ $labels.instance }} does not answer.
          description: Start it again, or replace it with `cairn meta add --replace`.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#metadata
      - alert: CairnMetaStatesDiffer
        expr: (max(cairn_meta_audit_index) == min(cairn_meta_audit_index)) and (max(cairn_meta_audit_hash) != min(cairn_meta_audit_hash))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Metadata nodes have different states after the same command.
          description: The one that is outvoted rebuilds its state by itself; if it does not, move its directory away.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#metadata
      - alert: CairnMetaDiskFull
        expr: cairn_meta_disk_free_bytes < 1e9
        labels: {severity: warning}
        annotations:
          summary: Metadata node {{ $labels.instance }} has {{ $value | humanize1024 }}B left.
          description: Below 64 MiB it refuses what is new, below 16 MiB everything; it goes on by itself when there is room.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#metadata
      - alert: CairnHostDown
        expr: max(cairn_hosts{state="down"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} hosts are down.'
          description: Their copies catch up when they are back. Those in maintenance are not counted.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#when-a-host-is-lost
      - alert: CairnHostNotScraped
        expr: up == 0 and on (job, instance) (last_over_time(cairn_store_ok[1d]) or up{job="cairn-host"})
          unless on () max(cairn_hosts{state="maintenance"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Host {{ $labels.instance }} does not answer.
          description: Its process has ended or hangs, or Prometheus does not reach it. `cairn status` knows which.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#when-a-host-is-lost
      - alert: CairnVolumesUnavailable
        expr: max(cairn_volumes_by_health{health="unavailable"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} volumes are unavailable.'
          description: Their reads or writes wait or fail. `cairn status` names them and says why.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#volume-health
      - alert: CairnVolumesDegraded
        expr: max(cairn_volumes{state="degraded"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} volumes are degraded.'
          description: They lack replicas, which resync when their stores are back. Announced maintenance is not counted.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#hosts-volumes-and-stores
      - alert: CairnVolumesLastCopy
        expr: max(cairn_volumes{state="last_copy"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} volumes may have one good copy left.'
          description: Losing it loses data. Bring their stores back.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#no-copy-is-in-sync
      - alert: CairnStoreFailed
        expr: cairn_store_ok == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} has failed or has no room.
          description: Replace the disk and retire the store.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#replace-a-failed-disk
      - alert: CairnStoreChecksumErrors
        expr: increase(cairn_store_checksum_errors_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} has read blocks that were damaged.
          description: They are repaired from other copies. A disk that does it again should go.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#verification
      - alert: CairnStoreBadBlocks
        expr: cairn_store_bad_blocks > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} has {{ $value }} blocks that cannot be read.
          description: They are written anew from other copies while their volumes are attached. `cairn status` names the volumes.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#verification
      - alert: CairnStoreNotVerified
        expr: cairn_store_scrub_age_seconds > 21 * 86400
        labels: {severity: notice}
        annotations:
          summary: 'Store {{ $labels.store }} on {{ $labels.instance }} has not been verified for three weeks.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#verification
      - alert: CairnPoolNotice
        expr: max(cairn_pool_used_bytes) / max(cairn_pool_capacity_bytes) > 0.75
        for: 5m
        labels: {severity: notice}
        annotations:
          summary: 'The pool is more than 75 % full.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#a-full-store
      - alert: CairnPoolWarning
        expr: max(cairn_pool_used_bytes) / max(cairn_pool_capacity_bytes) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The pool is more than 85 % full: add stores.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#a-full-store
      - alert: CairnPoolCritical
        expr: max(cairn_pool_used_bytes) / max(cairn_pool_capacity_bytes) > 0.95
        labels: {severity: critical}
        annotations:
          summary: 'The pool is more than 95 % full: writes to new places fail when nothing is left.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#a-full-store
      - alert: CairnStoreShortOfRoom
        expr: cairn_store_room_bytes <= 0.1 * (cairn_store_live_bytes + cairn_store_room_bytes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} takes only {{ $value | humanize1024 }}B of new data.
          description: With nothing left, writes to new places of its volumes fail with ENOSPC. Add stores, or remove data.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#a-full-store
      - alert: CairnPoolFullSoon
        expr: predict_linear(cairn_pool_used_bytes[6h], 3 * 86400) > cairn_pool_capacity_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'At the rate of the last six hours the pool is full in three days.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/disks.md#a-full-store
      - alert: CairnVolumeNotServing
        expr: cairn_volume_serving == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.volume }} on {{ $labels.instance }} does not serve.
          description: '`cairn volume show` says what it waits for.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#hosts-volumes-and-stores
      - alert: CairnVolumesUnserved
        expr: max(cairn_volumes{state="unserved"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} volumes are attached on hosts that do not serve them.'
          description: '`cairn status` names them; `cairn volume attach --takeover` serves one elsewhere.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#when-a-host-is-lost
      - alert: CairnRequestsFail
        expr: rate(cairn_nbd_requests_failed_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Requests on volume {{ $labels.volume }} are answered with errors.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#hosts-volumes-and-stores
      - alert: CairnSlowWrites
        expr: histogram_quantile(0.99, sum by (volume, le) (rate(cairn_nbd_latency_seconds_bucket{op="write"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One write in a hundred on volume {{ $labels.volume }} takes more than {{ $value | humanizeDuration }}.
          description: '`cairn why` says where the time goes.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#hosts-volumes-and-stores
      - alert: CairnVMCrashed
        expr: max(cairn_vms{state="crashed"}) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} VMs have crashed and are not started again.'
          description: '`cairn status` names them, `cairn vm show` has the last that they said.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#virtual-machines
      - alert: CairnVMsWait
        expr: max(cairn_vms{state="queued"}) > 0 or max(cairn_vms{state="starting"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} VMs should run and do not.'
          description: '`cairn status` says what they wait for.'
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#where-vms-run
      - alert: CairnVMStandsStill
        expr: cairn_vm_running == 0 and on (job, instance, vm) increase(cairn_vm_disk_stalls_total[1h]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: VM {{ $labels.vm }} on {{ $labels.instance }} waits for a disk.
          description: It goes on by itself when the disk serves. `cairn vm show` says which and why.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#virtual-machines
      - alert: CairnGuardWithoutLease
        expr: cairn_guard_lease_seconds == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: All VMs on {{ $labels.instance }} stand still.
          description: Its guard does not run, or reaches neither most metadata nodes nor most witnesses.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#when-a-host-is-lost
      - alert: CairnVMSendsForged
        expr: rate(cairn_vm_nic_dropped_packets_total{reason="forged"}[5m]) > 1
        for: 10m
        labels: {severity: notice}
        annotations:
          summary: VM {{ $labels.vm }} sends under addresses that are not its own.
          description: These packets are dropped. A router needs a card with `ip=none`.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/admin.md#network-cards
