# What the sample rules say of a cluster that is well, and of one where something is
# gone: `promtool test rules`, which ../alerts_test.go runs.
rule_files: [../../../../../docs/samples/alerts.yml]
evaluation_interval: 15s
tests:
  - name: all is well
    interval: 15s
    input_series: &well
      - {series: 'up{job="cairn-meta", instance="m1"}', values: '1x40'}
      - {series: 'up{job="cairn-meta", instance="m2"}', values: '1x40'}
      - {series: 'up{job="cairn-host", instance="h1"}', values: '1x40'}
      - {series: 'cairn_meta_leader{job="cairn-meta", instance="m1"}', values: '1x40'}
      - {series: 'cairn_meta_leader{job="cairn-meta", instance="m2"}', values: '0x40'}
      - {series: 'cairn_meta_voter{job="cairn-meta", instance="m1"}', values: '1x40'}
      - {series: 'cairn_meta_voter{job="cairn-meta", instance="m2"}', values: '1x40'}
      - {series: 'cairn_hosts{job="cairn-meta", instance="m1", state="down"}', values: '0x40'}
      - {series: 'cairn_volumes{job="cairn-meta", instance="m1", state="unserved"}', values: '0x40'}
      - {series: 'cairn_store_ok{job="cairn-host", instance="h1", store="s"}', values: '1x40'}
      - {series: 'cairn_store_bad_blocks{job="cairn-host", instance="h1", store="s"}', values: '0x40'}
      - {series: 'cairn_store_checksum_errors_total{job="cairn-host", instance="h1", store="s"}', values: '0x40'}
      - {series: 'cairn_volume_serving{job="cairn-host", instance="h1", volume="v"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 10m, alertname: CairnNoLeader}
      - {eval_time: 10m, alertname: CairnMetaNodeDown}
      - {eval_time: 10m, alertname: CairnHostDown}
      - {eval_time: 10m, alertname: CairnHostNotScraped}
      - {eval_time: 10m, alertname: CairnVolumeNotServing}
      - {eval_time: 10m, alertname: CairnVolumesUnserved}
      - {eval_time: 10m, alertname: CairnStoreChecksumErrors}
      - {eval_time: 10m, alertname: CairnStoreBadBlocks}

  - name: Prometheus reaches nothing, or scrapes nothing
    interval: 15s
    alert_rule_test:
      - eval_time: 1m
        alertname: CairnNoLeader
        exp_alerts: [&noLeader {exp_labels: {severity: critical}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnnoleader',
          summary: The metadata cluster has 0 leaders.,
          description: "Allocated chunks stay usable while all their replicas respond. Volumes cannot be attached, allocated or changed, and failed replicas cannot be excluded."}}]

  - name: all machines go, in jobs of any name
    interval: 15s
    input_series:
      - {series: 'up{job="storage", instance="m1"}', values: '1x10 0x30'}
      - {series: 'up{job="storage", instance="h1"}', values: '1x10 0x30'}
      - {series: 'up{job="storage", instance="web"}', values: '0x40'} # not of cairn
      - {series: 'cairn_meta_leader{job="storage", instance="m1"}', values: '1x10 stale'}
      - {series: 'cairn_meta_voter{job="storage", instance="m1"}', values: '1x10 stale'}
      - {series: 'cairn_store_ok{job="storage", instance="h1", store="s"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 10m, alertname: CairnNoLeader, exp_alerts: [*noLeader]}
      - eval_time: 10m
        alertname: CairnMetaNodeDown
        exp_alerts: [{exp_labels: {severity: warning, job: storage, instance: m1}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnmetanodedown',
          summary: Metadata node m1 is unreachable.,
          description: "Restart it, or replace it with `cairn meta add --replace`."}}]
      - eval_time: 10m
        alertname: CairnHostNotScraped
        exp_alerts: [{exp_labels: {severity: warning, job: storage, instance: h1}, exp_annotations: &host {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnhostnotscraped',
          summary: Host h1 is unreachable.,
          description: "Its process has exited or hangs, or Prometheus cannot reach it. Run `cairn status` to find out which."}}]

  - name: a host was never there
    interval: 15s
    input_series:
      - {series: 'up{job="cairn-host", instance="h1"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CairnHostNotScraped
        exp_alerts: [{exp_labels: {severity: warning, job: cairn-host, instance: h1}, exp_annotations: *host}]

  - name: the process of a host is gone, with its volumes
    interval: 15s
    input_series:
      - {series: 'cairn_meta_leader{instance="m1"}', values: '1x40'}
      - {series: 'cairn_hosts{instance="m1", state="down"}', values: '1x40'}
      - {series: 'cairn_volumes{instance="m1", state="unserved"}', values: '2x40'}
    alert_rule_test:
      - eval_time: 10m
        alertname: CairnVolumesUnserved
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvolumesunserved',
          summary: 2 volumes are attached on hosts that do not serve them.,
          description: "Run `cairn status` to list them, and `cairn volume attach --takeover` to move one to another host."}}]
      - eval_time: 10m
        alertname: CairnHostDown
        exp_alerts: [{exp_labels: {severity: warning}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnhostdown',
          summary: 1 hosts are down.,
          description: "Their replicas resync when they return. Hosts in maintenance are not counted."}}]

  - name: a host is in maintenance
    interval: 15s
    input_series:
      - {series: 'up{job="cairn-host", instance="h1"}', values: '1x10 0x30'}
      - {series: 'up{job="cairn-meta", instance="m2"}', values: '1x10 0x30'}
      - {series: 'cairn_hosts{instance="m1", state="maintenance"}', values: '1x40'}
    alert_rule_test:
      - {eval_time: 10m, alertname: CairnHostNotScraped}
      - {eval_time: 10m, alertname: CairnMetaNodeDown}

  - name: volumes become unavailable
    interval: 15s
    input_series:
      - {series: 'cairn_volumes_by_health{instance="m1", health="unavailable"}', values: '0x10 3x30'}
    alert_rule_test:
      - {eval_time: 2m, alertname: CairnVolumesUnavailable}
      - eval_time: 5m
        alertname: CairnVolumesUnavailable
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvolumesunavailable',
          summary: 3 volumes are unavailable.,
          description: "Their reads or writes wait or fail. Run `cairn status` for their names and the reason."}}]

  - name: a disk hangs, and is then slow
    interval: 15s
    input_series:
      - {series: 'cairn_store_ok{instance="h1", store="s"}', values: '0x10 1x40'}
      - {series: 'cairn_store_hung{instance="h1", store="s"}', values: '1x10 0x40'}
      - {series: 'cairn_store_slow{instance="h1", store="s"}', values: '0x10 1x40'}
      - {series: 'cairn_disk_info{instance="h1", store="s", path="/dev/sdb", model="M", serial="S1"}', values: '1x50'}
    alert_rule_test:
      - {eval_time: 2m, alertname: CairnStoreFailed}
      - eval_time: 2m
        alertname: CairnStoreHung
        exp_alerts: [{exp_labels: {severity: critical, instance: h1, store: s}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstorehung',
          summary: The disk of store s on h1 hangs., disk: '/dev/sdb, model M, serial S1'}}]
      - eval_time: 10m
        alertname: CairnStoreSlow
        exp_alerts: [{exp_labels: {severity: warning, instance: h1, store: s}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstoreslow',
          summary: The disk of store s on h1 is slow., disk: '/dev/sdb, model M, serial S1'}}]

  - name: flushes are slow, while writes end in memory
    interval: 15s
    input_series:
      - {series: 'cairn_nbd_latency_seconds_bucket{volume="v", op="flush", le="1"}', values: '0x80'}
      - {series: 'cairn_nbd_latency_seconds_bucket{volume="v", op="flush", le="+Inf"}', values: '0+10x80'}
    alert_rule_test:
      - eval_time: 15m
        alertname: CairnSlowWrites
        exp_alerts: [{exp_labels: {severity: warning, volume: v, op: flush}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnslowwrites',
          summary: The p99 flush latency of volume v is 1s., description: Run `cairn why` to find the slow disk or network path.}}]

  - name: a scrub finds damaged blocks
    interval: 15s
    input_series:
      - {series: 'cairn_store_checksum_errors_total{instance="h1", store="s"}', values: '0x10 40269x30'}
      - {series: 'cairn_store_bad_blocks{instance="h1", store="s"}', values: '0x10 40269x80'}
      - {series: 'cairn_disk_ok{instance="h1", store="s", device="/dev/sdb"}', values: '1x10 0x80'}
      - {series: 'cairn_disk_info{instance="h1", store="s", path="/dev/sdb", model="M", serial="S1"}', values: '1x90'}
      - {series: 'cairn_disk_info{instance="h1", store="t", path="/dev/sdc"}', values: '1x90'}
    alert_rule_test:
      - eval_time: 5m
        alertname: CairnDiskUnhealthy
        exp_alerts: [{exp_labels: {severity: warning, instance: h1, store: s, device: /dev/sdb}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairndiskunhealthy',
          summary: Drive /dev/sdb of store s on h1 may fail soon., disk: '/dev/sdb, model M, serial S1'}}]
      - eval_time: 5m
        alertname: CairnStoreChecksumErrors
        exp_alerts: [{exp_labels: {severity: warning, instance: h1, store: s}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstorechecksumerrors',
          summary: Store s on h1 has checksum errors., disk: '/dev/sdb, model M, serial S1',
          description: "Corrupt blocks are repaired from other replicas. Replace the disk if the errors recur."}}]
      - eval_time: 15m
        alertname: CairnStoreBadBlocks
        exp_alerts: [{exp_labels: {severity: warning, instance: h1, store: s}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnstorebadblocks',
          summary: Store s on h1 has 40269 unreadable blocks., disk: '/dev/sdb, model M, serial S1',
          description: "They are repaired from other replicas. Run `cairn status` to list the volumes."}}]

  - name: VMs do not run as they should
    interval: 15s
    input_series:
      - {series: 'cairn_vms{instance="m1", state="crashed"}', values: '0x10 1x40'}
      - {series: 'cairn_vms{instance="m1", state="queued"}', values: '0x10 2x40'}
      - {series: 'cairn_vms{instance="m1", state="starting"}', values: '0x50'}
      - {series: 'cairn_vm_running{instance="h1", vm="web"}', values: '1x10 0x40'}
      - {series: 'cairn_vm_running{instance="h1", vm="paused"}', values: '1x10 0x40'} # by a person
      - {series: 'cairn_vm_disk_stalls_total{instance="h1", vm="web"}', values: '0x10 1x40'}
      - {series: 'cairn_vm_disk_stalls_total{instance="h1", vm="paused"}', values: '0x50'}
      - {series: 'cairn_guard_lease_seconds{instance="h1"}', values: '5x10 0x40'}
      - {series: 'cairn_guard_lease_seconds{instance="h2"}', values: '5x50'}
      - {series: 'cairn_vm_stalled{vm="desk", state="suspended"}', values: '1x50'}
      - {series: 'cairn_vm_stalled{vm="web", state="io-error"}', values: '1x50'}
      - {series: 'cairn_vm_last_crash_timestamp_seconds{vm="db", reason="the guest panicked"}', values: '0x80'}
    alert_rule_test:
      - {eval_time: 16m, alertname: CairnGuestCrashed}
      - eval_time: 5m
        alertname: CairnGuestCrashed
        exp_alerts: [{exp_labels: {severity: warning, vm: db, reason: the guest panicked}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnguestcrashed',
          summary: VM db has crashed (the guest panicked).,
          description: "Run `cairn vm show` to see whether it runs again."}}]
      - eval_time: 5m
        alertname: CairnGuestStalled
        exp_alerts: [{exp_labels: {severity: critical, vm: desk, state: suspended}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairngueststalled',
          summary: "VM desk should run, but is suspended.",
          description: "Run `cairn status` for the reason and the remedy."}}]
      - {eval_time: 2m, alertname: CairnVMCrashed}
      - {eval_time: 2m, alertname: CairnVMStandsStill}
      - {eval_time: 2m, alertname: CairnGuardWithoutLease}
      - eval_time: 5m
        alertname: CairnVMCrashed
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvmcrashed',
          summary: 1 VMs have crashed and will not be restarted.,
          description: "Run `cairn status` to list them, and `cairn vm show` for their last console output."}}]
      - eval_time: 10m
        alertname: CairnVMsWait
        exp_alerts: [{exp_labels: {severity: warning}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvmswait',
          summary: 2 VMs are waiting to start.,
          description: "Run `cairn status` to see what they are waiting for."}}]
      - eval_time: 5m
        alertname: CairnVMStandsStill
        exp_alerts: [{exp_labels: {severity: critical, instance: h1, vm: web}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnvmstandsstill',
          summary: VM web on h1 is paused by a disk error.,
          description: "It resumes automatically when the disk is available. Run `cairn vm show` for the disk and the reason."}}]
      - eval_time: 5m
        alertname: CairnGuardWithoutLease
        exp_alerts: [{exp_labels: {severity: critical, instance: h1}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnguardwithoutlease',
          summary: All VMs on h1 are frozen.,
          description: "Its fencing agent is not running or cannot reach a majority of either the metadata nodes or the witnesses."}}]

  - name: standbys have a split brain, or no policy
    interval: 1m
    input_series:
      - {series: 'cairn_standbys{state="split-brain"}', values: '2x40'}
      - {series: 'cairn_standbys{state="unfollowed"}', values: '3x40'}
      - {series: 'cairn_standbys{state="following"}', values: '5x40'}
      - {series: 'cairn_standbys{state="unprotected"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 20m, alertname: CairnNoSecondSite}
      - eval_time: 1m
        alertname: CairnSplitBrain
        exp_alerts: [{exp_labels: {severity: critical, state: split-brain}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnsplitbrain',
          summary: Another cluster also writes to 2 of this cluster's volumes or VMs.,
          description: "Their data diverges. Run `cairn standby ls`, and demote them in one cluster."}}]
      - eval_time: 35m
        alertname: CairnNoSecondSite
        exp_alerts: [{exp_labels: {severity: warning, state: unfollowed}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnnosecondsite',
          summary: The changes of 3 volumes or VMs do not reach the other site (unfollowed).,
          description: "Run `cairn status` to see what is missing."}}]

  - name: a policy has every kind of trouble
    interval: 1m
    input_series:
      - {series: 'cairn_policy_subjects{policy="prod", state="overdue"}', values: '2x90'}
      - {series: 'cairn_policy_subjects{policy="prod", state="failed"}', values: '2x90'}
      - {series: 'cairn_policy_subjects{policy="prod", state="bad_backup"}', values: '2x90'}
      - {series: 'cairn_policy_subjects{policy="prod", state="drill_failed"}', values: '2x90'}
      - {series: 'cairn_policy_subjects{policy="prod", state="drill_overdue"}', values: '2x90'}
      - {series: 'cairn_policy_subjects{policy="well", state="overdue"}', values: '0x90'}
      - {series: 'cairn_volumes_without_policy', values: '2x90'}
    alert_rule_test:
      - {eval_time: 80m, alertname: CairnVolumesWithoutPolicy}
      - eval_time: 80m
        alertname: CairnRecoveryPointOverdue
        exp_alerts: [{exp_labels: {severity: warning, policy: prod, state: overdue}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnrecoverypointoverdue',
          summary: Policy prod has 2 volumes or VMs with an overdue snapshot or backup.,
          description: "A restore would lose more than two intervals of changes. Run `cairn protect show` for the policy."}}]
      - eval_time: 80m
        alertname: CairnPolicyRunFailed
        exp_alerts: [{exp_labels: {severity: warning, policy: prod, state: failed}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnpolicyrunfailed',
          summary: Policy prod is failing for 2 volumes or VMs.,
          description: "Run `cairn protect show` for the policy to see the reasons."}}]
      - eval_time: 80m
        alertname: CairnBackupWrong
        exp_alerts: [{exp_labels: {severity: critical, policy: prod, state: bad_backup}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairnbackupwrong',
          summary: A backup of policy prod is damaged or wrong.,
          description: "That backup and the later ones cannot be trusted. The next backup reads and writes everything."}}]
      - eval_time: 80m
        alertname: CairnDrillFailed
        exp_alerts: [{exp_labels: {severity: warning, policy: prod, state: drill_failed}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairndrillfailed',
          summary: The last restore drill of policy prod has failed for 2 volumes or VMs.,
          description: "Run `cairn protect show` for the policy to see the reasons."}}]
      - eval_time: 80m
        alertname: CairnDrillOverdue
        exp_alerts: [{exp_labels: {severity: warning, policy: prod, state: drill_overdue}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/how-to/alerts.md#cairndrilloverdue',
          summary: Policy prod has 2 volumes or VMs with an overdue restore drill.,
          description: "Drills run one at a time, and those that boot a VM need free space."}}]
  # The verdict of `cairn status` alerts only while nothing else does.
  - interval: 1m
    input_series:
      - {series: cairn_status, values: 1x20}
      - {series: cairn_meta_leader, values: 1x17 0x3}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="CairnStatusUnhealthy", alertstate="firing"})', eval_time: 17m, exp_samples: [{value: 1}]}
      - {expr: 'count(ALERTS{alertname="CairnStatusUnhealthy"})', eval_time: 20m, exp_samples: []}

  - name: of three compressing stores, one is overcommitted and 80 % full
    interval: 15s
    input_series:
      - {series: 'cairn_store_live_bytes{store="a"}', values: '1600x40'}
      - {series: 'cairn_store_occupied_bytes{store="a"}', values: '800x40'}
      - {series: 'cairn_store_room_bytes{store="a"}', values: '150x40'}
      - {series: 'cairn_store_compression_missing_bytes{store="a"}', values: '650x40'}
      - {series: 'cairn_store_occupied_bytes{store="half"}', values: '500x40'}
      - {series: 'cairn_store_room_bytes{store="half"}', values: '450x40'}
      - {series: 'cairn_store_compression_missing_bytes{store="half"}', values: '50x40'}
      - {series: 'cairn_store_occupied_bytes{store="plain"}', values: '800x40'}
      - {series: 'cairn_store_room_bytes{store="plain"}', values: '150x40'}
      - {series: 'cairn_store_compression_missing_bytes{store="plain"}', values: '0x40'}
    promql_expr_test:
      - expr: ALERTS{alertname=~"CairnStore(Overcommitted|ShortOfRoom)"}
        eval_time: 10m
        exp_samples: [{labels: 'ALERTS{alertname="CairnStoreOvercommitted", alertstate="firing", severity="warning", store="a"}', value: 1}]
