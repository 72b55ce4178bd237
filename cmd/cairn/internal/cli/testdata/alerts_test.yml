# What the sample rules say of a cluster that is well, and of one where something is
# gone: `promtool test rules`, which cmd/cairn/alerts_test.go runs.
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
        exp_alerts: [&noLeader {exp_labels: {severity: critical}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#metadata', 
          summary: The metadata cluster has 0 leaders.,
          description: "Guests' writes go on, their reads wait after 8 s; nothing can be attached, allocated, excluded or changed."}}]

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
        exp_alerts: [{exp_labels: {severity: warning, job: storage, instance: m1}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/troubleshooting.md#metadata', 
          summary: Metadata node m1 does not answer.,
          description: "Start it again, or replace it with `cairn meta add --replace`."}}]
      - eval_time: 10m
        alertname: CairnHostNotScraped
        exp_alerts: [{exp_labels: {severity: warning, job: storage, instance: h1}, exp_annotations: &host {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/admin.md#when-a-host-is-lost', 
          summary: Host h1 does not answer.,
          description: "Its process has ended or hangs, or Prometheus does not reach it. `cairn status` knows which."}}]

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
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/admin.md#when-a-host-is-lost', 
          summary: 2 volumes are attached on hosts that do not serve them.,
          description: "`cairn status` names them; `cairn volume attach --takeover` serves one elsewhere."}}]
      - eval_time: 10m
        alertname: CairnHostDown
        exp_alerts: [{exp_labels: {severity: warning}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/admin.md#when-a-host-is-lost', 
          summary: 1 hosts are down., description: Their copies catch up when they are back. Those in maintenance are not counted.}}]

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
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/admin.md#volume-health',
          summary: 3 volumes are unavailable.,
          description: "Their reads or writes wait or fail. `cairn status` names them and says why."}}]

  - name: a scrub finds damaged blocks
    interval: 15s
    input_series:
      - {series: 'cairn_store_checksum_errors_total{instance="h1", store="s"}', values: '0x10 40269x30'}
      - {series: 'cairn_store_bad_blocks{instance="h1", store="s"}', values: '0x10 40269x80'}
    alert_rule_test:
      - eval_time: 5m
        alertname: CairnStoreChecksumErrors
        exp_alerts: [{exp_labels: {severity: warning, instance: h1, store: s}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/disks.md#verification', 
          summary: Store s on h1 has read blocks that were damaged.,
          description: They are repaired from other copies. A disk that does it again should go.}}]
      - eval_time: 15m
        alertname: CairnStoreBadBlocks
        exp_alerts: [{exp_labels: {severity: warning, instance: h1, store: s}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/disks.md#verification', 
          summary: Store s on h1 has 40269 blocks that cannot be read.,
          description: They are written anew from other copies while their volumes are attached. `cairn status` names the volumes.}}]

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
    alert_rule_test:
      - {eval_time: 2m, alertname: CairnVMCrashed}
      - {eval_time: 2m, alertname: CairnVMStandsStill}
      - {eval_time: 2m, alertname: CairnGuardWithoutLease}
      - eval_time: 5m
        alertname: CairnVMCrashed
        exp_alerts: [{exp_labels: {severity: critical}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/admin.md#virtual-machines', 
          summary: 1 VMs have crashed and are not started again.,
          description: "`cairn status` names them, `cairn vm show` has the last that they said."}}]
      - eval_time: 10m
        alertname: CairnVMsWait
        exp_alerts: [{exp_labels: {severity: warning}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/admin.md#where-vms-run', 
          summary: 2 VMs should run and do not., description: "`cairn status` says what they wait for."}}]
      - eval_time: 5m
        alertname: CairnVMStandsStill
        exp_alerts: [{exp_labels: {severity: critical, instance: h1, vm: web}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/admin.md#virtual-machines', 
          summary: VM web on h1 waits for a disk.,
          description: "It goes on by itself when the disk serves. `cairn vm show` says which and why."}}]
      - eval_time: 5m
        alertname: CairnGuardWithoutLease
        exp_alerts: [{exp_labels: {severity: critical, instance: h1}, exp_annotations: {runbook_url: 'https://github.com/cairnstore/cairn/blob/main/docs/admin.md#when-a-host-is-lost', 
          summary: All VMs on h1 stand still.,
          description: "Its guard does not run, or reaches neither most metadata nodes nor most witnesses."}}]
