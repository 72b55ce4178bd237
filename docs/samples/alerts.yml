# Prometheus alert rules for cairn. Each alert links to its runbook. A daemon that is down
# exports no metrics, so the rules for that case rely on what was scraped within the last
# day, or on the job names in prometheus.yml.
groups:
  - name: cairn
    rules:
      - alert: CairnNoLeader
        expr: (sum(cairn_meta_leader) or vector(0)) != 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: The metadata cluster has {{ $value }} leaders.
          description: Allocated chunks stay usable while all their replicas respond. Volumes cannot be attached, allocated or changed, and failed replicas cannot be excluded.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnnoleader
      - alert: CairnMetaNodeDown
        expr: up == 0 and on (job, instance) (last_over_time(cairn_meta_voter[1d]) or up{job="cairn-meta"})
          unless on () count(up == 0 and on (job, instance) (last_over_time(cairn_meta_voter[1d]) or up{job="cairn-meta"})) <= max(cairn_hosts{state="maintenance"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Metadata node {{ $labels.instance }} is unreachable.
          description: Restart it, or replace it with `cairn meta add --replace`.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnmetanodedown
      - alert: CairnMetaStatesDiffer
        expr: (max(cairn_meta_audit_index) == min(cairn_meta_audit_index)) and (max(cairn_meta_audit_hash) != min(cairn_meta_audit_hash))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Metadata nodes have different states after the same command.
          description: The node in the minority copies the majority's state automatically. If it does not, follow the advice of `cairn status`.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnmetastatesdiffer
      - alert: CairnMetaDiskFull
        expr: cairn_meta_disk_free_bytes < 1e9
        labels: {severity: warning}
        annotations:
          summary: Metadata node {{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space.
          description: Below 64 MiB it steps aside. If a majority is that full, nothing can be created, and below 16 MiB nothing changed. It resumes when space is freed.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnmetadiskfull
      - alert: CairnHostDown
        expr: max(cairn_hosts{state="down"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} hosts are down.'
          description: Their replicas resync when they return. Hosts in maintenance are not counted.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnhostdown
      - alert: CairnHostNotScraped
        expr: up == 0 and on (job, instance) (last_over_time(cairn_store_ok[1d]) or up{job="cairn-host"})
          unless on () max(cairn_hosts{state="maintenance"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Host {{ $labels.instance }} is unreachable.
          description: Its process has exited or hangs, or Prometheus cannot reach it. Run `cairn status` to find out which.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnhostnotscraped
      - alert: CairnVolumesUnavailable
        expr: max(cairn_volumes_by_health{health="unavailable"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} volumes are unavailable.'
          description: Their reads or writes wait or fail. Run `cairn status` for their names and the reason.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvolumesunavailable
      - alert: CairnVolumesDegraded
        expr: max(cairn_volumes{state="degraded"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} volumes are degraded.'
          description: Some of their replicas are offline, and resync when their stores return. Announced maintenance is not counted.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvolumesdegraded
      - alert: CairnVolumesLastCopy
        expr: max(cairn_volumes{state="last_copy"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} volumes may have only one in-sync replica.'
          description: Losing that replica loses data. Bring the other stores back.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvolumeslastcopy
      - alert: CairnStoreFailed
        expr: cairn_store_ok == 0 unless cairn_store_hung == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} has failed or is out of space.
          disk: &disk '{{ range printf "cairn_disk_info{store=%q}" $labels.store | query }}{{ .Labels.path }}, model {{ or .Labels.model "unknown" }}, serial {{ or .Labels.serial "unknown" }}{{ end }}'
          description: Free space, or replace the disk with `cairn store replace`.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstorefailed
      - alert: CairnStoreHung
        expr: cairn_store_hung == 1
        labels: {severity: critical}
        annotations:
          summary: The disk of store {{ $labels.store }} on {{ $labels.instance }} hangs.
          disk: *disk
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstorehung
      - alert: CairnStoreSlow
        expr: cairn_store_slow == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The disk of store {{ $labels.store }} on {{ $labels.instance }} is slow.
          disk: *disk
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstoreslow
      - alert: CairnDiskUnhealthy
        expr: cairn_disk_ok == 0
        labels: {severity: warning}
        annotations:
          summary: Drive {{ $labels.device }} of store {{ $labels.store }} on {{ $labels.instance }} may fail soon.
          disk: *disk
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairndiskunhealthy
      - alert: CairnStoreChecksumErrors
        expr: increase(cairn_store_checksum_errors_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} has checksum errors.
          disk: *disk
          description: Corrupt blocks are repaired from other replicas. Replace the disk if the errors recur.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstorechecksumerrors
      - alert: CairnStoreBadBlocks
        expr: cairn_store_bad_blocks > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} has {{ $value }} unreadable blocks.
          disk: *disk
          description: They are repaired from other replicas. Run `cairn status` to list the volumes.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstorebadblocks
      - alert: CairnStoreNotVerified
        expr: cairn_store_scrub_age_seconds > 21 * 86400
        labels: {severity: notice}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} has not been scrubbed for three weeks.
          disk: *disk
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstorenotverified
      - alert: CairnPoolNotice
        expr: max(cairn_pool_used_bytes) / max(cairn_pool_capacity_bytes) > 0.75
        for: 5m
        labels: {severity: notice}
        annotations:
          summary: The cluster is more than 75 % full.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnpoolnotice
      - alert: CairnPoolWarning
        expr: max(cairn_pool_used_bytes) / max(cairn_pool_capacity_bytes) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster is more than 85 % full. Add stores.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnpoolwarning
      - alert: CairnPoolCritical
        expr: max(cairn_pool_used_bytes) / max(cairn_pool_capacity_bytes) > 0.95
        labels: {severity: critical}
        annotations:
          summary: The cluster is more than 95 % full. Writes to unwritten blocks fail when no space is left.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnpoolcritical
      - alert: CairnStoreShortOfRoom
        expr: cairn_store_room_bytes <= 0.1 * ((cairn_store_occupied_bytes or cairn_store_live_bytes) + cairn_store_room_bytes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} has only {{ $value | humanize1024 }}B free.
          disk: *disk
          description: When it is full, writes to unwritten blocks of its volumes fail with ENOSPC. Add stores or delete data.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstoreshortofroom
      - alert: CairnStoreOvercommitted
        expr: cairn_store_compression_missing_bytes > 0 and cairn_store_occupied_bytes >= 3 * cairn_store_room_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Store {{ $labels.store }} on {{ $labels.instance }} is 75 % full, and would lack {{ $value | humanize1024 }}B if nothing compressed.
          disk: *disk
          description: When it is full, overwrites of compressed blocks can fail with ENOSPC. Add stores or delete data.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstoreovercommitted
      - alert: CairnPoolFullSoon
        expr: predict_linear(cairn_pool_used_bytes[6h], 3 * 86400) > cairn_pool_capacity_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: At the rate of the last six hours, the cluster will be full within three days.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnpoolfullsoon
      - alert: CairnVolumeNotServing
        expr: cairn_volume_serving == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.volume }} on {{ $labels.instance }} is not being served.
          description: Run `cairn volume show` to see what its gateway is waiting for.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvolumenotserving
      - alert: CairnVolumesUnserved
        expr: max(cairn_volumes{state="unserved"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} volumes are attached on hosts that do not serve them.'
          description: Run `cairn status` to list them, and `cairn volume attach --takeover` to move one to another host.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvolumesunserved
      - alert: CairnRequestsFail
        expr: rate(cairn_nbd_requests_failed_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: I/O requests on volume {{ $labels.volume }} are failing.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnrequestsfail
      - alert: CairnSlowWrites
        expr: histogram_quantile(0.99, sum by (volume, op, le) (rate(cairn_nbd_latency_seconds_bucket{op=~"write|flush"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 {{ $labels.op }} latency of volume {{ $labels.volume }} is {{ $value | humanizeDuration }}.
          description: Run `cairn why` to find the slow disk or network path.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnslowwrites
      - alert: CairnVMCrashed
        expr: max(cairn_vms{state="crashed"}) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} VMs have crashed and will not be restarted.'
          description: Run `cairn status` to list them, and `cairn vm show` for their last console output.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvmcrashed
      - alert: CairnVMsWait
        expr: max(cairn_vms{state="queued"}) > 0 or max(cairn_vms{state="starting"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} VMs are waiting to start.'
          description: Run `cairn status` to see what they are waiting for.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvmswait
      - alert: CairnVMStandsStill
        expr: cairn_vm_running == 0 and on (job, instance, vm) increase(cairn_vm_disk_stalls_total[1h]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: VM {{ $labels.vm }} on {{ $labels.instance }} is paused by a disk error.
          description: It resumes automatically when the disk is available. Run `cairn vm show` for the disk and the reason.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvmstandsstill
      - alert: CairnGuestCrashed
        expr: time() - cairn_vm_last_crash_timestamp_seconds < 900
        labels: {severity: warning}
        annotations:
          summary: VM {{ $labels.vm }} has crashed ({{ $labels.reason }}).
          description: Run `cairn vm show` to see whether it runs again.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnguestcrashed
      - alert: CairnGuestStalled
        expr: cairn_vm_stalled{state!="io-error"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: VM {{ $labels.vm }} should run, but is {{ $labels.state }}.
          description: Run `cairn status` for the reason and the remedy.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairngueststalled
      - alert: CairnGuardWithoutLease
        expr: cairn_guard_lease_seconds == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: All VMs on {{ $labels.instance }} are frozen.
          description: Its fencing agent is not running or cannot reach a majority of either the metadata nodes or the witnesses.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnguardwithoutlease
      - alert: CairnVMSendsForged
        expr: rate(cairn_vm_nic_dropped_packets_total{reason="forged"}[5m]) > 1
        for: 10m
        labels: {severity: notice}
        annotations:
          summary: VM {{ $labels.vm }} is sending packets with spoofed addresses.
          description: The packets are dropped. A router needs a NIC with `ip=none`.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvmsendsforged
      - alert: CairnRecoveryPointOverdue
        expr: cairn_policy_subjects{state="overdue"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Policy {{ $labels.policy }} has {{ $value }} volumes or VMs with an overdue snapshot or backup.
          description: A restore would lose more than two intervals of changes. Run `cairn protect show` for the policy.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnrecoverypointoverdue
      - alert: CairnPolicyRunFailed
        expr: cairn_policy_subjects{state="failed"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Policy {{ $labels.policy }} is failing for {{ $value }} volumes or VMs.
          description: Run `cairn protect show` for the policy to see the reasons.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnpolicyrunfailed
      - alert: CairnBackupWrong
        expr: cairn_policy_subjects{state="bad_backup"} > 0
        labels: {severity: critical}
        annotations:
          summary: A backup of policy {{ $labels.policy }} is damaged or wrong.
          description: That backup and the later ones cannot be trusted. The next backup reads and writes everything.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnbackupwrong
      - alert: CairnSplitBrain
        expr: cairn_standbys{state="split-brain"} > 0
        labels: {severity: critical}
        annotations:
          summary: Another cluster also writes to {{ $value }} of this cluster's volumes or VMs.
          description: Their data diverges. Run `cairn standby ls`, and demote them in one cluster.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnsplitbrain
      - alert: CairnNoSecondSite
        expr: cairn_standbys{state=~"unfollowed|unprotected|demoting"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The changes of {{ $value }} volumes or VMs do not reach the other site ({{ $labels.state }}).
          description: Run `cairn status` to see what is missing.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnnosecondsite
      - alert: CairnDrillFailed
        expr: cairn_policy_subjects{state="drill_failed"} > 0
        labels: {severity: warning}
        annotations:
          summary: The last restore drill of policy {{ $labels.policy }} has failed for {{ $value }} volumes or VMs.
          description: Run `cairn protect show` for the policy to see the reasons.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairndrillfailed
      - alert: CairnDrillOverdue
        expr: cairn_policy_subjects{state="drill_overdue"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Policy {{ $labels.policy }} has {{ $value }} volumes or VMs with an overdue restore drill.
          description: Drills run one at a time, and those that boot a VM need free space.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairndrilloverdue
      - alert: CairnVolumesWithoutPolicy
        expr: cairn_volumes_without_policy > 0
        for: 1d
        labels: {severity: notice}
        annotations:
          summary: '{{ $value }} volumes have no policy.'
          description: Run `cairn protect ls --volumes` to see which.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvolumeswithoutpolicy
      - alert: CairnStatusUnhealthy
        expr: max(cairn_status) > 0
          unless on () ALERTS{alertname=~"Cairn.+", alertname!="CairnStatusUnhealthy", alertstate="firing", severity!="notice"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster has a problem that no other alert reports.
          description: Run `cairn status`, and follow its advice.
          runbook_url: https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstatusunhealthy
